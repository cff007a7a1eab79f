"""`zlb-sim`: whole production nodes in virtual time, thousands of them, and studies of what they do."""

import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from zlb.cli.commands.sim_balance import balance
from zlb.cli.commands.sim_gateways import gateways
from zlb.cli.options import command as shared
from zlb.cli.options import types
from zlb.cli.options.command import option
from zlb.cli.output.figures import render_png
from zlb.cli.output.status_line import StatusLine
from zlb.cli.output.whole_files import prepare_directory, write_whole
from zlb.core import humanize
from zlb.core.config import Method
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.limits import INTEGERS_MAX, MS, RATE_MAX, SECOND, SLOTS_MAX, WORKERS_PER_JOB_MAX

if TYPE_CHECKING:
    from zlb.sim.scenarios.volunteers import Fleet, FleetRun, Volunteers
    from zlb.sim.studies.rows import Row, Study

FLEET, JOB, OUTPUT = "Nodes", "Job", "Output"
STUDIES = {
    "speedup": "How does the throughput of a search grow with the number of peers?",
    "loss": "How much work is lost when one worker fails?",
    "chunks": "How large should subjobs be?",
    "churn": "How much of the volunteers' capacity is used?",
    "cheats": "How soon are peers that skip work detected?",
    "tree": "How long does a feed update take to reach a leaf?",
    "replicas": "How soon does a feed fail over when a server dies?",
    "files": "What does file caching gain, and how stale are reads?",
    "gateways": "How well do gateways balance requests?",
    "balancer": "How well do peers balance tasks without a central scheduler?",
    "burst": "How does a burst of tasks spread over time?",
    "scaling": "How do message rate and convergence depend on the number of peers?",
    "queueing": "How much does load information help?",
    "thresholds": "How well do neighbours balance their loads?",
    "membership": "How soon do peers form a connected overlay?",
    "failures": "How soon is a dead peer detected, and with how many false positives?",
    "gossip": "How soon does gossip reach every peer?",
    "trust": "How much does avoiding untrusted peers help?",
    "experts": "How many tokens does a mixture of experts drop?",
}
"""Name of a module in `zlb.sim.studies`: the question that it answers."""
QUESTIONS = "\b\nQuestions:\n" + "\n".join(f"  {name:10}  {text}" for name, text in STUDIES.items())
PATIENCE = 3
"""A job ends unfinished after this many times the time that it should take."""
RATE_MIN = 1e-3
"""Slower machines would need over 15 minutes for one integer."""
HOURS_MIN = 1e-6
"""Some milliseconds: less than a message takes."""
REACHABLE_MAX = 1_000
FILE_COLUMNS = 120
"""Of a table that does not go to a terminal."""
FIGURE_INCHES = 9, 6
VARIABLES = "ZLB_SIM"
"""Of its own: `ZLB_PEERS` are endpoints, not a number."""

EPILOG = """\b
Examples:
  zlb-sim jobs --peers 10 --hours 0.1            a few seconds; time grows with peers and hours
  zlb-sim jobs --peers 100 --churn seti --disturbed --verify shares --json
  zlb-sim jobs --topology invitation --peers 100 --slots 8 --hours 0.01
  zlb-sim balance --burst 400 --duration 10s --policy random --policy two-choices+stealing
  zlb-sim study loss
  zlb-sim study chunks --out studies

The same seed gives the same digest, with the same Python and C library.
"""


@shared.group("sim", variables=VARIABLES, epilog=EPILOG)
def sim() -> None:
    """Run the real protocol code in a deterministic simulator, in virtual time."""


@sim.command("jobs", variables=VARIABLES)
@option("--peers", heading=FLEET, type=types.CountType(), default=100, help="Number of simulated peers.")
@option(
    "--topology",
    type=click.Choice(["direct", "invitation"]),
    default="direct",
    help="invitation: a real grid, with peers behind NAT. direct: an ideal one.",
)
@option(
    "--reachable",
    type=types.NumberType(1, REACHABLE_MAX),
    show_default="1",
    help="With --topology invitation: number of hubs, which accept connections and sublease.",
)
@option(
    "--measure-cpu",
    is_flag=True,
    help="With --topology invitation: use real CPU times, so runs are not reproducible.",
)
@shared.seed_option(FLEET)
@option(
    "--rate",
    type=types.FiniteRange(RATE_MIN, RATE_MAX),
    metavar="PER_S",
    default=1000.0,
    help="Median speed, in integers per second per slot.",
)
@option(
    "--speed-sigma",
    type=types.FiniteRange(0, 3),
    metavar="SIGMA",
    default=0.8,
    help="Sigma of the lognormal speed distribution; 0 makes all peers equal.",
)
@option("--slots", type=types.NumberType(1, SLOTS_MAX), default=1, help="Slots per peer.")
@option(
    "--rtt",
    type=types.DurationType(),
    default="50ms",
    help="Median round-trip time to the submitter (lognormal).",
)
@option(
    "--disturbed", is_flag=True, help="Slow each peer to a quarter of its speed for 10 s, about every 200 s."
)
@option(
    "--churn",
    type=click.Choice(["none", "seti"]),
    default="none",
    help="Churn model: none, or that of SETI@home hosts.",
)
@option(
    "--hours",
    heading=JOB,
    type=types.FiniteRange(HOURS_MIN, 1000),
    metavar="H",
    default=1.0,
    help="Job size, in hours of virtual time.",
)
@option(
    "--verify",
    type=click.Choice([str(method) for method in Method if method is not Method.QUORUM]),
    default=str(Method.NONE),
    help="How results are checked; samples are computed exactly, at about 5 ns per modelled integer.",
)
@option(
    "--report",
    type=types.DurationType(),
    show_default="1s, and above 100 peers N/100 times as long",
    help="Interval between a worker's reports.",
)
@option(
    "--json",
    heading=OUTPUT,
    is_flag=True,
    help="Print the result as one JSON object.",
)
@option("-q", "--quiet", is_flag=True, help="Show no progress.")
def jobs(churn: str, verify: str, hours: float, rtt: int, report: int | None, **given: Any) -> None:
    """Simulate one job on many volunteer machines.

    The default topology is idealised. Use --topology invitation to see how large a real grid can be.

    Round-trip times have a sigma of 0.5, and no messages are lost. The slowdowns of --disturbed cost 3.6 % of capacity.
    With --churn seti, sessions last Weibull(0.393, 2.964 h) and absences lognormal(-0.586, 2.444) h, and departures are
    unannounced. A job that is unfinished after three times --hours gives exit code 6.
    """
    if given["topology"] == "direct" and (given["reachable"] or given["measure_cpu"]):
        raise click.UsageError("--reachable and --measure-cpu need --topology invitation")
    if (given["reachable"] or 1) > given["peers"]:
        raise click.UsageError(f"--reachable {given['reachable']} is more than --peers {given['peers']}")
    if given["peers"] > WORKERS_PER_JOB_MAX:
        raise click.UsageError(f"--peers must be at most {WORKERS_PER_JOB_MAX}, not {given['peers']}")
    from zlb.sim.scenarios.churn import SETI
    from zlb.sim.scenarios.volunteers import Fleet, Topology, Volunteers

    fleet = Fleet(
        peers=given["peers"],
        seed=given["seed"],
        rate=given["rate"],
        sigma=given["speed_sigma"],
        slots=given["slots"],
        disturbed=given["disturbed"],
        churn=SETI if churn == "seti" else None,
        rtt_ns=max(rtt, MS // 1000),
        verify=Method(verify),
        report_ns=report,
        topology=Topology(given["topology"]),
        reachable=given["reachable"] or 1,
    )
    _check(fleet, hours)
    began = time.perf_counter()
    line, limit_ns = StatusLine(given["quiet"]), int(PATIENCE * hours * 3600 * SECOND)
    scenario = Volunteers(fleet, fleet.estimate_tests(hours))
    scenario.world.stopwatch = time.thread_time_ns if given["measure_cpu"] else None
    run = scenario.run(limit_ns, lambda room: line.show(lambda: _describe_progress(room)))
    line.clear()
    wall_s = time.perf_counter() - began
    click.echo(_as_json(run, wall_s) if given["json"] else "\n".join(_describe_run(run, wall_s)))
    if run.status != "complete":
        raise ZlbError(f"the job is not complete after {PATIENCE} times {hours:g} h", ExitCode.FAILED)


@sim.command("study", variables=VARIABLES, epilog=QUESTIONS)
@click.argument("name", metavar="QUESTION", type=click.Choice(list(STUDIES)))
@option(
    "--out",
    heading=OUTPUT,
    type=types.DIRECTORY,
    metavar="DIR",
    help="Directory for NAME.csv and, with matplotlib, NAME.png.",
)
@option("-q", "--quiet", is_flag=True, help="Show no progress.")
def study(name: str, out: Path | None, quiet: bool) -> None:
    """Run a study, and compare its results with published or calculated ones. Most take minutes."""
    from importlib import import_module

    asked: Study = import_module(f"zlb.sim.studies.{name}").STUDY
    if out is not None:
        prepare_directory(out, (f"{name}.csv", f"{name}.png"))
    if not quiet:
        click.echo(f"{STUDIES[name]} This can take minutes.", err=True)
    rows = asked.run((lambda _line: None) if quiet else lambda line: click.echo(line, err=True))
    _show(name, asked, rows)
    if out is not None:
        _keep(name, asked, rows, out)


def _check(fleet: Fleet, hours: float) -> None:
    """Refuse what no job can be, or no peer may say."""
    fastest = max(map(fleet.rate_of, fleet.names))
    if fastest > RATE_MAX:
        raise click.UsageError(
            f"the fastest peer would test {fastest:.2g} integers per second; the limit is {RATE_MAX:.0e}"
        )
    if (size := fleet.estimate_tests(hours)) >= INTEGERS_MAX:
        raise click.UsageError(f"the job would have {size:.2g} integers; the limit is 2**64: lower --hours")


def _describe_progress(room: Volunteers) -> str:
    done = humanize.share(room.submitter.coordinator.ledger.done.measure, room.job.size)
    return f"{done} done after {humanize.seconds(room.world.now / SECOND)} of virtual time"


def _as_json(run: FleetRun, wall_s: float) -> str:
    fields = {
        "event": "simulated",
        "peers": run.fleet.peers,
        "seed": run.fleet.seed,
        "status": run.status,
        "size": str(run.size),
        "done": str(run.done),
        "efficiency": run.efficiency,
        "recomputed": str(run.recomputed),
        "departures": run.departures,
        "messages": run.messages,
        "events": run.steps,
        "virtual_s": run.elapsed_ns / SECOND,
        "wall_s": wall_s,
        "digest": run.digest,
        "topology": run.fleet.topology,
        "timer_scale": run.fleet.scale,
        "hub_cores": run.hub_cores,
    }
    return shared.as_json(fields)


def _describe_run(run: FleetRun, wall_s: float) -> list[str]:
    fleet = run.fleet
    reachable = f"{fleet.reachable} reachable, {fleet.peers - fleet.reachable} behind NAT"
    rows = [
        ("job", f"{run.status} after {humanize.seconds(run.elapsed_ns / SECOND)}"),
        ("done", f"{humanize.number(run.done)} of {humanize.number(run.size)}"),
        ("efficiency", f"{100 * run.efficiency:.2f} % of the available capacity"),
        ("recomputed", f"{humanize.number(run.recomputed)} ({humanize.share(run.recomputed, run.size)})"),
        ("topology", f"invitation: {reachable}" if fleet.is_invited else "direct: all dial the submitter"),
        ("timers", "as in production" if fleet.scale == 1 else f"{fleet.scale:g} times those of production"),
        ("hub CPU", "not modelled" if run.hub_cores is None else f"{run.hub_cores:.2f} cores"),
        ("departures", humanize.number(run.departures)),
        ("messages", humanize.number(run.messages)),
        ("events", f"{humanize.number(run.steps)}, {humanize.rate(run.steps / wall_s)}"),
        ("wall time", humanize.seconds(wall_s)),
        ("digest", run.digest),
    ]
    return [f"{name:<12}{value}" for name, value in rows]


def _show(name: str, asked: Study, rows: Sequence[Row]) -> None:
    from rich.table import Table

    from zlb.cli.output.console import SafeConsole

    table = Table(title=STUDIES[name], caption=f"This study runs {asked.basis}.")
    for shown in asked.columns.values():
        table.add_column(shown.heading, overflow="fold")
    for row in rows:
        table.add_row(*asked.cells(row))
    SafeConsole(width=None if sys.stdout.isatty() else FILE_COLUMNS).print(table)


def _keep(name: str, asked: Study, rows: Sequence[Row], out: Path) -> None:
    """Write the rows as CSV, and the figure if there is something to draw it with."""
    from zlb.sim.studies.rows import as_csv

    def draw(figure: Any) -> None:
        asked.draw(rows, figure.add_subplot(title=STUDIES[name]))

    write_whole(out / f"{name}.csv", as_csv(rows).encode())
    picture = render_png(draw, FIGURE_INCHES)
    if picture is not None:
        write_whole(out / f"{name}.png", picture)


sim.add_command(balance)
sim.add_command(gateways)


def main() -> None:
    """The command `zlb-sim`."""
    sim(prog_name="zlb-sim")


if __name__ == "__main__":
    main()
