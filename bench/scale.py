"""What a large grid costs: its hub, its idle members, its trackers, an idle program, and a long queue of jobs.

Real peers run with keys, each in a network namespace of its own, and bytes are counted on its interface, TCP and IP
included. Larger grids are simulated with the topology of an invitation and production's timers and limits.

The volunteers take about two hours at their default size, so they run only with `--only volunteers`. So
does `--only certificate`.
"""

import os
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

import click
from support import common
from support.real_grid import PORT, RealGrid, count_sent_bytes
from support.tracked_grid import measure_tracked

from tests.sim_harness.tracked_volunteers import TRACKERS, TrackedVolunteers
from tests.support.grid_machines import Machine
from zlb.core.config import SearchOptions
from zlb.core.limits import SECOND
from zlb.nodes.tracker import Tracker
from zlb.protocols.membership.load_gossip import AWAKE_NS
from zlb.protocols.membership.permissions import GridRole
from zlb.sim.scenarios.churn import IN_MINUTES
from zlb.sim.scenarios.volunteers import Fleet, Topology, Volunteers

DATA_PEERS = 9
IDLE_AFTER_S = AWAKE_NS / SECOND + 5
SETTLED_AFTER_S = 60
"""A mesh that has just grown has surplus links, of which each peer drops one every ten seconds."""
REAL_COST_FACTOR = 1.6
"""`--only search` measures a real hub at this multiple of the simulator's constant costs. Charging constants keeps a
simulation independent of this machine and its load."""
LINKS_SETTLE_NS = 20 * SECOND
"""Volunteers that all join at once overload the inviting member, and take this long to shed their surplus links."""
HITS = 100
ENDLESS_SEARCH = "-a", "sleep", "--param", "seconds=json:0.02", "--range", ":1000000000", "--all"
"""The kernel sleeps, and wakes rarely, so that the CPU time of a process is that of its messages."""
IDLE_PROGRAM = "import time, zlb; grid = zlb.Grid(); print(grid.count_slots(), 'slots'); time.sleep(3600)"
QUEUE_JOBS = """
import sys, time
from zlb.core.work import StopRule
from zlb.protocols.tracker.commands import OPEN, Submit
from zlb.tracker.tracker_client import Trackers
from zlb.wire import values

with Trackers(("tcp://127.0.0.1:7101",)) as trackers:
    for number in range(int(sys.argv[1])):
        job = f"j-{sys.argv[1]}-{number}"
        trackers.tell(Submit(job, job, "", "sleep", values.pack({"seconds": 0.01}), ((0, 10),), StopRule.ALL, 0))
    while any(job.status in OPEN for job in trackers.list_jobs()):
        time.sleep(1)
"""
Rows = Iterator[tuple[str, str]]


# -- simulated


def simulate(fleet: Fleet, warm_up_s: float, seconds: float, measured: bool) -> tuple[float, float]:
    """Return the cores of the busiest reachable member, and the efficiency, during `seconds` of a long search."""
    grid = Volunteers(fleet, fleet.estimate_tests(hours=1))
    grid.world.stopwatch = time.thread_time_ns if measured else None
    before = grid.run(int(warm_up_s * SECOND))
    busy_before = grid.read_busy_ns()
    after = grid.run(int((warm_up_s + seconds) * SECOND))
    busy_ns = max(ns - busy_before[name] for name, ns in grid.read_busy_ns().items())
    return busy_ns / SECOND / seconds, (after.done - before.done) / max(1, after.capacity - before.capacity)


def invite(peers: int, slots: int = 1) -> Fleet:
    return Fleet(peers, slots=slots, topology=Topology.INVITATION)


# -- real


@contextmanager
def run_grid(
    count: int, role: GridRole, nat: bool
) -> Iterator[tuple[RealGrid, Machine, list[subprocess.Popen[bytes]]]]:
    """Yield a grid of `count` peers that know only the hub's address, a user's machine, and the peers, hub first."""
    with ExitStack() as stack:
        grid = RealGrid(stack)
        hub = grid.machines.add("hub")
        user = grid.machines.add("user", peers=(hub.endpoint(PORT),), nat=True)
        trust = ("--functions-from", user.fingerprint) if role >= GridRole.SUBMITTER else ()
        peers = [grid.start_peer(hub, "--listen", f"tcp://*:{PORT}", *trust)]
        listen = "tcp://127.0.0.1:*" if nat else f"tcp://*:{PORT}"
        for number in range(1, count):
            machine = grid.machines.add(f"peer{number}", role, (hub.endpoint(PORT),), nat=nat)
            peers.append(grid.start_peer(machine, "--listen", listen, *trust))
        yield grid, user, peers


def measure(processes: list[subprocess.Popen[bytes]], seconds: float) -> tuple[float, float]:
    """Return the median of the processes' cores, and of the kB/s that their machines send."""
    before = [(one.pid, common.read_cpu_s(one.pid), count_sent_bytes(one.pid, "eth0")) for one in processes]
    time.sleep(seconds)
    cpu_s = statistics.median(common.read_cpu_s(pid) - cpu_s for pid, cpu_s, _ in before)
    sent = statistics.median(count_sent_bytes(pid, "eth0") - sent for pid, _, sent in before)
    return cpu_s / seconds, sent / seconds / 1000


def measure_search(count: int, seconds: float) -> Rows:
    with run_grid(count, GridRole.WORKER, nat=True) as (grid, user, peers):
        search = grid.start(user, "-m", "zlb", "submit", *ENDLESS_SEARCH)
        time.sleep(seconds)
        cores, sent = measure(peers[:1], seconds)
        if search.poll() is not None:
            raise RuntimeError(f"the search has ended with exit code {search.returncode}")
    yield f"hub, search on {count - 1} real workers behind NAT", f"{cores:.3f} cores, {sent:.0f} kB/s"
    yield (
        "the same, simulated with constant costs",
        f"{simulate(invite(count), seconds, seconds, False)[0]:.3f} cores",
    )


def measure_mesh(count: int, seconds: float) -> Rows:
    with run_grid(count, GridRole.SUBMITTER, nat=False) as (_, _, peers):
        time.sleep(SETTLED_AFTER_S)
        cores, sent = measure(peers[1:], seconds)
    yield f"idle peer in a mesh of {count}", f"{sent:.1f} kB/s, {100 * cores:.2f} % of a core"


def measure_program(count: int, seconds: float) -> Rows:
    with run_grid(count, GridRole.SUBMITTER, nat=True) as (grid, user, _):
        program = grid.wait_for(grid.start(user, "-c", IDLE_PROGRAM), " slots")
        time.sleep(IDLE_AFTER_S)
        cores, _ = measure([program], seconds)
        slots, files = grid.read_log(program).strip(), len(os.listdir(f"/proc/{program.pid}/fd"))
    yield (
        f"idle program with {count} peers behind NAT",
        f"{100 * cores:.1f} % of a core, {slots}, {files} fds",
    )


def measure_queue(jobs: int) -> Rows:
    """A tracker and three peers share one machine without keys, so its loopback carries all traffic."""
    with ExitStack() as stack:
        grid = RealGrid(stack)
        machine = grid.machines.add("host")
        state = machine.state_dir / "without-keys"
        words = "-m", "zlb", "tracker", "--data", str(state / "log"), "--bootstrap"
        tracker = grid.wait_for(grid.start(machine, *words, state_dir=state), "listening")
        for port in range(7001, 7004):
            options = "--listen", f"127.0.0.1:{port}", "--tracker", "127.0.0.1:7101"
            grid.wait_for(grid.start_peer(machine, *options, state_dir=state / str(port)), "enrolled")
        totals = []
        for count in (jobs, 10 * jobs):
            before = count_sent_bytes(tracker.pid, "lo")
            if code := grid.start(machine, "-c", QUEUE_JOBS, str(count), state_dir=state).wait():
                raise RuntimeError(f"submitting {count} jobs failed with exit code {code}")
            totals.append((count_sent_bytes(tracker.pid, "lo") - before) / 1e6)
    few, many = totals
    yield (
        f"traffic for {jobs} and {10 * jobs} queued jobs",
        f"{few:.1f} and {many:.1f} MB: {many / few:.1f} ×",
    )


def measure_uploads(nat: bool) -> Rows:
    with run_grid(DATA_PEERS, GridRole.SUBMITTER, nat) as (_, user, _):
        program = user.python(str(common.HERE / "support/scale_data.py"), str(DATA_PEERS))
        output = subprocess.check_output(program, env=user.environment, text=True, timeout=600)
    for name, result in (line.split("\t") for line in output.splitlines()):
        yield f"submitter's link, {DATA_PEERS} peers{' behind NAT' * nat}: {name}", result


def measure_hub(workers: int, seconds: float) -> Rows:
    cores, efficiency = simulate(invite(workers + 1, slots=8), seconds, seconds, True)
    yield (
        f"hub, search on {workers} workers × 8 slots (simulated, measured CPU)",
        (f"{cores:.2f} cores, efficiency {efficiency:.3f}"),
    )


def measure_volunteers(count: int, members: int, slots: int, job_s: float, seed: int) -> Rows:
    """Simulate a whole job with the product's defaults. About `count` volunteers are present at any time."""
    fleet = Fleet(
        round(count / IN_MINUTES.availability) + members,
        seed,
        slots=slots,
        churn=IN_MINUTES,
        verify=SearchOptions().verify,
        topology=Topology.INVITATION,
        reachable=members,
        cost_factor=REAL_COST_FACTOR,
        settle_ns=LINKS_SETTLE_NS,
    )
    size = max(HITS, fleet.estimate_tests(hours=job_s / 3600))
    hits = list(range(0, size, size // HITS))
    grid = TrackedVolunteers(fleet, size, hits)
    run = grid.run(int((3 * job_s + 60) * SECOND))
    if run.status != "complete" or sorted(grid.found) != hits or grid.accused:
        found = f"{len(grid.found)} of {len(hits)} hits"
        raise RuntimeError(f"seed {seed}: the job is {run.status} with {found}; accused: {grid.accused}")
    elapsed_s = run.elapsed_ns / SECOND
    lost = f"{(1 - run.efficiency) * elapsed_s:.1f} of {elapsed_s:.1f} s lost"
    yield (
        f"{count} volunteers × {slots}, {members} reachable members, 3 trackers, seed {seed} (simulated)",
        f"efficiency {run.efficiency:.3f} ({lost}), busiest member {run.hub_cores:.2f} cores, "
        f"{run.departures} departures",
    )


def measure_certificate(count: int, members: int, slots: int, job_s: float, seed: int) -> Rows:
    """Simulate a certified job on `count` volunteers behind hubs, and count the rows that a tracker keeps of it."""
    fleet = Fleet(
        count + members,
        seed,
        slots=slots,
        verify=SearchOptions().verify,
        topology=Topology.INVITATION,
        reachable=members,
        settle_ns=LINKS_SETTLE_NS,
    )
    grid = TrackedVolunteers(fleet, max(HITS, fleet.estimate_tests(hours=job_s / 3600)), [])
    grid.is_certified = True
    run = grid.run(int((3 * job_s + 60) * SECOND))
    tracker = grid.world.machines[next(iter(TRACKERS))].node
    assert isinstance(tracker, Tracker)
    (evidence,) = tracker.registry.evidence.values()
    rows = evidence.rows()
    yield (
        f"certificate of {job_s} s on {count} volunteers, seed {seed} (simulated)",
        f"{run.status}: {len(rows)} rows, {len({row.worker for row in rows})} names, {evidence.size / 1e6:.2f} MB",
    )


PARTS = "hub", "volunteers", "certificate", "search", "mesh", "trackers", "program", "queue", "data"


@click.command(help=__doc__)
@common.options(1, 20.0, "Length of a measurement, and of the warm-up of a search.")
@click.option("--only", type=click.Choice(PARTS), multiple=True, help="Measure only this; repeatable.")
@click.option("--peers", type=click.IntRange(2, 200), default=64, show_default=True, help="Real peers.")
@click.option(
    "--registered",
    type=click.IntRange(12, 200),
    default=100,
    show_default=True,
    help="Real peers of three trackers. They are also measured at a quarter of that.",
)
@click.option("--workers", default=250, show_default=True, help="Simulated workers of one hub.")
@click.option("--volunteers", default=5000, show_default=True, help="Simulated volunteers.")
@click.option("--members", default=8, show_default=True, help="The volunteers' reachable members.")
@click.option(
    "--job-seconds", default=140, show_default=True, help="The ideal length of the volunteers' job."
)
@click.option(
    "--seed", "seeds", type=int, multiple=True, default=(1, 2, 3), show_default=True, help="Repeatable."
)
@click.option("--slots", default=1, show_default=True, help="Slots of each volunteer.")
@click.option(
    "--jobs", type=click.IntRange(1, 100), default=100, show_default=True, help="The shorter queue."
)
def main(
    rounds: int, seconds: float, save: bool, only: tuple[str, ...], seeds: tuple[int, ...], **sizes: int
) -> None:
    fleet = sizes["volunteers"], sizes["members"], sizes["slots"], sizes["job_seconds"]
    parts: dict[str, Callable[[], Rows]] = {
        "hub": lambda: measure_hub(sizes["workers"], seconds),
        "volunteers": lambda: (row for seed in seeds for row in measure_volunteers(*fleet, seed)),
        "certificate": lambda: (row for seed in seeds for row in measure_certificate(*fleet, seed)),
        "search": lambda: measure_search(sizes["peers"], seconds),
        "mesh": lambda: measure_mesh(sizes["peers"], seconds),
        "trackers": lambda: measure_tracked(sizes["registered"], seconds),
        "program": lambda: measure_program(sizes["peers"], seconds),
        "data": lambda: (row for nat in (False, True) for row in measure_uploads(nat)),
        "queue": lambda: measure_queue(sizes["jobs"]),
    }
    names = only or [name for name in PARTS if name not in ("volunteers", "certificate")]
    rows = [row for name in names for _ in range(rounds) for row in parts[name]()]
    common.print_table(("Measurement", "Result"), rows)
    if save:
        common.record("scale", {"seconds": seconds, **sizes}, {"rows": rows})


if __name__ == "__main__":
    main()
