"""The commands of `bench/history.py`, and their deprecated aliases `zlb tracker exercise` and `judge`."""

from __future__ import annotations

from copy import copy
from pathlib import Path

import click

from zlb.cli.options import command as shared
from zlb.cli.options import types
from zlb.cli.options.command import option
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
    from zlb.sim.history.operations import dump
    from zlb.tracker.history_clients import HistoryClients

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
    from zlb.sim.history import linearizability
    from zlb.sim.history.operations import HistoryOperation, load
    from zlb.tracker.history_clients import LIST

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


def _deprecated_alias(command: click.Command, name: str) -> click.Command:
    alias = copy(command)
    alias.name, alias.hidden, alias.deprecated = name, True, f"Use bench/history.py {command.name}."
    return alias


ALIASES = (_deprecated_alias(record, "exercise"), _deprecated_alias(check, "judge"))
