#!/usr/bin/env python3
"""Tests a real tracker cluster for linearizability: `record` what its clients see, then `check` the history.

A history has one JSON line for each operation, in any order, timed by one clock. The first argument is the key.

    {"client": "c1", "operation": "write", "arguments": ["x", 1], "result": null, "invoke_ns": 5, "return_ns": 20}
    {"client": "c2", "operation": "read", "arguments": ["x"], "result": 1, "invoke_ns": 8, "return_ns": 30}

Values are JSON scalars or arrays of them. A null `return_ns` means that the outcome is unknown: the operation may take
effect at any later time, or never. Refused operations are omitted; if in doubt, record an unknown outcome. Retries
within a session count as one operation. Equal timestamps count as overlapping, which can hide a violation, so a client
should start its next operation at least 1 ns later.

    Register     a job's priority, initially 5    read(key), write(key, value), compare_and_set(key, old, new)
    AppendLog    the jobs with one name           read(key), append(key, value) -> length, submit(key, value) -> value

To use another checker, partition by key. For Porcupine, give unknown outcomes a final `Return` time and an output that
the model always accepts. For Knossos, emit `:invoke` and `:ok` or `:info` events, with a new process number after each
`:info`.
"""

from pathlib import Path

import click

from tests.support import linearizability
from tests.support.history_clients import LIST, HistoryClients
from tests.support.history_operations import HistoryOperation, dump, load
from zlb.cli.options import command as shared
from zlb.cli.options import types
from zlb.cli.options.command import group, option
from zlb.cli.options.types import ExistingPath
from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import Endpoint
from zlb.core.limits import PRIORITY_DEFAULT, RECORDED_RUN_BYTES_MAX
from zlb.core.text_input import InputError, decode_lines
from zlb.drivers.input_files import read_chunks


@shared.command("record")
@shared.tracker_option("Where", "A tracker of the cluster; repeatable.")
@shared.keys_option("Where")
@option(
    "--clients",
    heading="Workload",
    type=types.CountType(),
    metavar="N",
    default=4,
    help="Number of concurrent clients.",
)
@option(
    "--duration",
    heading="Workload",
    type=types.DurationType(),
    metavar="DUR",
    default="10s",
    help="How long the clients run.",
)
@option(
    "--history",
    heading="Output",
    type=click.Path(dir_okay=False, path_type=Path),
    required=True,
    metavar="FILE",
    help="File for the history, as JSON lines.",
)
def record(tracker: tuple[Endpoint, ...], clients: int, duration: int, history: Path) -> None:
    """Record what concurrent clients see of an otherwise unused cluster.

    Kill some of its trackers meanwhile, then check the history for linearizability.
    """

    try:
        file = history.open("a", encoding="utf-8")  # an earlier history survives a failed run
    except OSError as error:
        raise ZlbError(f"file {history}: {error.strerror}", ExitCode.USAGE) from None
    with file:
        found = HistoryClients(
            tracker or (Endpoint(types.DEFAULT_TRACKER),), shared.chosen_state_dir(), clients, duration
        ).run()
        if history.is_file():
            file.truncate(0)
        file.writelines(dump(found))
    unknown = sum(operation.returned_at is None for operation in found)
    click.echo(f"{humanize.count(len(found), 'operation')}, {unknown} of them with an unknown outcome")


@shared.command("check")
@click.argument("path", metavar="FILE", type=ExistingPath())
def check(path: Path) -> None:
    """Check that a recorded history is linearizable."""

    try:
        found = load(decode_lines(read_chunks(path, RECORDED_RUN_BYTES_MAX), str(path)))
        if any(not operation.arguments for operation in found):
            raise ValueError("an operation has no key as its first argument")
        # `HistoryClients` records two kinds of keys. One that starts with `LIST` is the list of jobs submitted
        # under a name. Any other is a register with one job's priority, initially the default.
        parts: dict[bool, list[HistoryOperation]] = {True: [], False: []}
        for operation in found:
            parts[str(operation.arguments[0]).startswith(LIST)].append(operation)
        verdicts = (
            linearizability.check(parts[True], linearizability.AppendLog()),
            linearizability.check(parts[False], linearizability.Register(PRIORITY_DEFAULT)),
        )
    except InputError:
        raise
    except ValueError as error:
        raise ZlbError(f"{path}: {error}", ExitCode.USAGE) from None
    for verdict in verdicts:
        if not verdict.ok:
            raise ZlbError(str(verdict.violation), ExitCode.FAILED)
    click.echo(f"{humanize.count(len(found), 'operation')}: linearizable")


@group("history", commands=[record, check])
def main() -> None:
    """Use a dedicated cluster without peers, because the clients submit jobs."""


if __name__ == "__main__":
    main()
