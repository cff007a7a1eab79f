"""`zlb-sim balance`: how well do peers without a centre share their tasks?"""

import sys
from collections.abc import Mapping, Sequence
from itertools import chain
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from zlb.cli.options import command as shared
from zlb.cli.options import types
from zlb.cli.options.command import option
from zlb.cli.output.status_line import StatusLine
from zlb.cli.output.whole_files import prepare_directory, write_whole
from zlb.core.limits import MS, RECORDED_RUN_BYTES_MAX, SECOND
from zlb.core.text_input import InputError, decode_lines
from zlb.drivers.input_files import name_input, read_chunks
from zlb.drivers.process_setup import remove_empty_numba_files
from zlb.sim import scenarios

if TYPE_CHECKING:
    from zlb.protocols.balancing.policy import Policy
    from zlb.sim.scenarios.balancing import BalancingResult, BalancingSettings, BalancingSimulation
    from zlb.sim.scenarios.balancing_rounds import RoundsModel

PEERS, TASKS, OUTPUT = "Nodes", "Tasks", "Output"
PEERS_MAX = 1_000_000
"""Some 1 GB in all; a second of virtual time then takes half a minute."""
WHOLE_PEERS_MAX = 10_000
"""Some 10 kB each; a second of virtual time then takes a minute. More are modelled by rounds."""
LOAD_MAX = 10.0
DIALLED_MAX = 512
"""Neighbours of one peer (`limits.SOCKETS_MAX`)."""
RECORDED = "peers", "speed_sigma", "load", "burst", "task", "duration"
"""What a recorded run decides."""


@shared.command("balance", variables="ZLB_SIM")
@option(
    "--peers",
    heading=PEERS,
    type=click.IntRange(2, PEERS_MAX),
    metavar="N",
    default=20,
    help="Number of peers; above 10,000 a round-based model is used.",
)
@option(
    "--topology",
    metavar="NAME",
    default="complete",
    help="pair, path, ring, grid, torus, hypercube, complete, regular (5 random neighbours) or hubs (2 hubs).",
)
@option(
    "--speed-sigma",
    type=types.FiniteRange(0, 3),
    metavar="SIGMA",
    default=0.0,
    help="Sigma of the lognormal speed distribution; 0 makes all peers equal.",
)
@option("--latency", type=types.DurationType(), default="1ms", help="One-way message latency.")
@shared.seed_option(PEERS)
@option(
    "--policy",
    "policies",
    heading=TASKS,
    metavar="NAME",
    multiple=True,
    default=("two-choices+stealing",),
    help="Load balancing policy, as for zlb peer; repeat it to compare several.",
)
@option(
    "--load",
    type=types.FiniteRange(0, LOAD_MAX),
    metavar="PART",
    default=0.8,
    help="Offered load as a fraction of capacity; above 1 queues grow without bound.",
)
@option(
    "--burst",
    type=click.IntRange(0, 1_000_000),
    metavar="N",
    default=0,
    help="Tasks that the first peer is given at the start.",
)
@option("--task", type=types.DurationType(), default="100ms", help="Mean task duration (exponential).")
@option("--duration", type=types.DurationType(), default="60s", help="Virtual time that is simulated.")
@option(
    "--replay",
    type=click.File("rb"),
    metavar="FILE",
    help="Replay the peers and tasks recorded by zlb tasks --record, and compare the results.",
)
@option("--json", "as_json", heading=OUTPUT, is_flag=True, help="One JSON object per policy.")
@option(
    "--out",
    type=types.DIRECTORY,
    metavar="DIR",
    help="Write balance.csv, and balance.html: a report with parameters, tables and, with matplotlib, figures.",
)
@option("-q", "--quiet", is_flag=True, help="Show no progress and no legend.")
@click.pass_context
def balance(
    ctx: click.Context,
    /,
    policies: tuple[str, ...],
    replay: IO[bytes] | None,
    as_json: bool,
    out: Path | None,
    quiet: bool,
    **given: Any,
) -> None:
    """Simulate decentralised load balancing of tasks among peers.

    The queues, the gossip and the policies are those that real peers use. The same seed gives the same result.

    The round-based model supports random, two-choices, least-loaded and +stealing. It has no message loss, failures,
    hop limit or second-hand load reports, and so rejects --burst. At 1,000 peers it agrees with the full simulation
    within 8 % on response time.
    """
    from zlb.tasks.balancing_policies import load_policy

    known: list[BalancingResult] = []
    try:
        chosen = {name: load_policy(name) for name in policies}
        if replay is None:
            rooms = _set_up(chosen, given)
        else:
            recorded, rooms = _set_up_replay(ctx, replay, chosen, given)
            known.append(recorded)
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    if out is not None:
        prepare_directory(out, ("balance.csv", "balance.html"))
    results = []
    for result in chain(known, (_run(room, quiet) for room in rooms)):
        results.append(result)
        if as_json:
            click.echo(shared.as_json(_as_fields(result)))
    if not as_json:
        _show(results, quiet)
    if out is not None:
        _keep(results, out)


def _set_up(
    policies: Mapping[str, Policy], given: Mapping[str, Any]
) -> Sequence[BalancingSimulation | RoundsModel]:
    """Return a grid for each policy. Raise ValueError if there can be none."""
    from zlb.sim.scenarios.balancing import BalancingSettings, BalancingSimulation

    setting = BalancingSettings(
        peers=given["peers"],
        topology=given["topology"],
        load=given["load"],
        seed=given["seed"],
        task_ns=max(given["task"], MS // 1000),
        burst=given["burst"],
        duration_ns=max(given["duration"], MS),
        latency_ns=given["latency"],
        sigma=given["speed_sigma"],
    )
    _check_neighbours(setting)
    if setting.peers > WHOLE_PEERS_MAX:
        remove_empty_numba_files(Path(scenarios.__file__).parent)
        from zlb.sim.scenarios.balancing_rounds import RoundsModel

        return [RoundsModel(setting, name) for name in policies]
    return [BalancingSimulation(setting, name, policy) for name, policy in policies.items()]


def _set_up_replay(
    ctx: click.Context, file: IO[bytes], policies: Mapping[str, Policy], given: Mapping[str, Any]
) -> tuple[BalancingResult, Sequence[BalancingSimulation]]:
    """Return what the recorded run came to, and a grid like that for each policy. Raise ValueError if it is none."""
    from zlb.sim.scenarios.recorded_run import RunReplay, make_settings, measure_recorded, read_run

    for name in RECORDED:
        if ctx.get_parameter_source(name) is ParameterSource.COMMANDLINE:
            raise ValueError(
                f"--{name.replace('_', '-')} cannot be combined with --replay: the recording sets it"
            )
    source = name_input(file)
    try:
        run = read_run(decode_lines(read_chunks(file, RECORDED_RUN_BYTES_MAX), source))
    except InputError:
        raise
    except ValueError as error:
        raise InputError(source, str(error)) from None
    setting = make_settings(run, given["topology"], given["seed"], given["latency"])
    _check_neighbours(setting)
    rooms = [RunReplay(run, setting, name, policy) for name, policy in policies.items()]
    return measure_recorded(run, setting), rooms


def _check_neighbours(setting: BalancingSettings) -> None:
    if setting.topology == "complete" and setting.peers > DIALLED_MAX:
        raise ValueError(f"a peer has at most {DIALLED_MAX} neighbours: use --topology regular")


def _run(room: BalancingSimulation | RoundsModel, quiet: bool) -> BalancingResult:
    """Run a simulation, and say on a terminal how far it is."""
    line = StatusLine(quiet)
    result = room.run(lambda part: line.show(lambda: f"{room.name}: {100 * part:.0f} %"))
    line.clear()
    return result


def _as_fields(result: BalancingResult) -> dict[str, object]:
    """Return what a run came to, without the load of every peer."""
    setting = result.setting
    return {
        "event": "balanced",
        "policy": result.policy,
        "peers": setting.peers,
        "topology": setting.topology,
        "load": setting.load,
        "seed": setting.seed,
        "submitted": result.submitted,
        "finished": result.finished,
        "response_s": result.response,
        "response_p99_s": result.response_p99,
        "ideal_response_s": result.ideal,
        "load_variance": result.variance,
        "mean_load_s": result.mean_load,
        "messages_per_s": result.messages,
        "messages_per_task": result.messages_per_task,
        "transfers_per_task": result.transfers,
        "balanced_after_s": result.balanced_after,
        "last_result_s": result.last_result,
        "virtual_s": setting.duration_ns / SECOND,
        "digest": result.digest,
    }


def _show(results: list[BalancingResult], quiet: bool) -> None:
    from rich.table import Table

    from zlb.cli.output.balance_report import COLUMNS, as_cells
    from zlb.cli.output.console import SafeConsole

    table = Table()
    for heading in COLUMNS:
        table.add_column(heading, justify="left" if heading == "policy" else "right")
    for result in results:
        table.add_row(*as_cells(result))
    SafeConsole(width=None if sys.stdout.isatty() else 120).print(table)
    if not quiet:
        for heading in ("ideal", "moves", "balanced", "last"):
            click.echo(f"{heading:<9} {COLUMNS[heading]}", err=True)


def _keep(results: list[BalancingResult], out: Path) -> None:
    """Write the table as CSV, and the report."""
    import csv
    import io

    from zlb.cli.output.balance_report import write_report

    rows = [_as_fields(result) for result in results]
    text = io.StringIO()
    writer = csv.DictWriter(text, list(rows[0]), lineterminator="\n")
    writer.writeheader()
    writer.writerows(rows)
    write_whole(out / "balance.csv", text.getvalue().encode())
    write_whole(out / "balance.html", write_report(results).encode())
    click.echo(f"wrote {out / 'balance.html'}", err=True)
