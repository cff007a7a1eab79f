"""Measures real peers that register with three trackers: idle, with requests, after a pause, and after crashes."""

import json
import shutil
import signal
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import takewhile
from typing import NamedTuple

from support import common
from support.real_grid import PEER, PORT, RealGrid, count_sent_bytes
from support.slow_clock import SLOWDOWN
from tests.support.grid_machines import Machine
from zlb.protocols.membership.permissions import GridRole
from zlb.tracker import known_clusters

TRACKER_PORT = 7101
FEW_PEERS = 5
"""The cost of a peer is the difference from a grid of this size, whose trackers mostly talk to each other."""
SETTLE_S = 30
"""Gossip stays at its full rate for ten seconds after a start, and a new mesh drops its surplus links slowly."""
PAUSE_S = 60
RECOVERY_S = 25
"""The roster is watched for this long after a pause."""
SEARCH_SIZE, SEARCH_EVERY, SEARCH_ITEM_S = 10_000, 33, 0.4
"""The kernel sleeps, as if each peer had a core of its own."""
SEARCH_S = REQUESTS_S = 240
REQUEST_MEAN_S = 1.0
Process = subprocess.Popen[bytes]
Rows = Iterator[tuple[str, str]]


class Cost(NamedTuple):
    """The mean over some processes: their cores, and the bytes a second that their machines send."""

    cores: float
    sent: float

    def __str__(self) -> str:
        return f"{100 * self.cores:.3f} % of a core, {self.sent:,.0f} B/s"


class Sighting(NamedTuple):
    """A line of `scale_roster.py`."""

    at: float
    leader: str
    peers: int


class TrackedGrid:
    """Three trackers, a user's machine, and listening peers that serve requests. The first peer is the hub."""

    def __init__(self, stack: ExitStack, is_slow: bool = False) -> None:
        self.slowdown = SLOWDOWN if is_slow else 1
        """How much slower the clocks of its nodes are."""
        self.runner = ("-m", "slow_clock") if is_slow else ("-m",)
        """Python's arguments before the name of a module."""
        self.real = RealGrid(stack)
        self._hub = self.real.machines.add("hub")
        self._invited = (self._hub.endpoint(PORT),)
        self.user = self.real.machines.add("user", peers=self._invited)
        machines = {name: self.real.machines.add(name, GridRole.TRACKER) for name in ("t1", "t2", "t3")}
        endpoints = {name: machine.endpoint(TRACKER_PORT) for name, machine in machines.items()}
        self.endpoints = tuple(endpoints.values())
        cluster = ",".join(f"{name}={endpoint}" for name, endpoint in endpoints.items())
        self.trackers: dict[str, Process] = {}
        for name, machine in machines.items():
            options = "--data", str(machine.state_dir / "log"), "--listen", f"tcp://*:{TRACKER_PORT}"
            words = *self.runner, "zlb", "tracker", *options, "--id", name, "--cluster", cluster
            self.trackers[name] = self.real.wait_for(self.real.start(machine, *words), "listening")
        self.peers: list[Process] = []
        self.user.run("-m", "zlb", "jobs", *(f"--tracker={endpoint}" for endpoint in self.endpoints))
        self._start_peer(self._hub)
        self.real.wait_for(self.peers[0], "integers a second")
        time.sleep(1)  # it saves the rate in the background

    def grow(self, size: int) -> None:
        """Start further peers. Each knows the hub and the trackers, as after an invitation."""
        while len(self.peers) < size:
            machine = self.real.machines.add(f"peer{len(self.peers)}", peers=self._invited)
            shutil.copy(
                self._hub.state_dir / "rates.json", machine.state_dir
            )  # measuring would take a process
            self._start_peer(machine)
        for peer in self.peers:
            self.real.wait_for(peer, "enrolled")

    def _start_peer(self, machine: Machine) -> None:
        shutil.copy(self.user.state_dir / known_clusters.FILE, machine.state_dir)
        options = "--listen", f"tcp://*:{PORT}", "--tasks", "scale_requests"
        self.peers.append(self.real.start(machine, *self.runner, *PEER[1:], *options))
        self.real.wait_for(self.peers[-2:][0], "listening")  # two start at a time

    @contextmanager
    def watch_roster(self) -> Iterator[Callable[[], list[Sighting]]]:
        """Yield a function that returns what the trackers have said so far."""
        watcher = self.real.start(self.user, *self.runner, "scale_roster", *self.endpoints)
        self.real.wait_for(watcher, f" {len(self.peers)}\n")

        def read() -> list[Sighting]:
            lines = map(str.split, self.real.read_log(watcher).split("\n")[:-1])
            return [Sighting(float(at), leader, int(peers)) for at, leader, peers in lines]

        yield read
        watcher.terminate()


def measure_costs(groups: Sequence[Sequence[Process]], seconds: float) -> list[Cost]:
    def read(group: Sequence[Process]) -> tuple[float, float]:
        cpu_s = statistics.mean(common.read_cpu_s(process.pid) for process in group)
        return cpu_s, statistics.mean(count_sent_bytes(process.pid, "eth0") for process in group)

    before = list(map(read, groups))
    time.sleep(seconds)
    pairs = zip(before, map(read, groups), strict=True)
    return [Cost((new[0] - old[0]) / seconds, (new[1] - old[1]) / seconds) for old, new in pairs]


def measure_base(grid: TrackedGrid, seconds: float) -> Cost:
    grid.grow(FEW_PEERS)
    time.sleep(SETTLE_S / 2)
    (base,) = measure_costs([list(grid.trackers.values())], seconds)
    return base


def measure_idle(grid: TrackedGrid, size: int, base: Cost, seconds: float) -> Rows:
    grid.grow(size)
    time.sleep(SETTLE_S)
    tracker, hub, peer = measure_costs(
        [list(grid.trackers.values()), grid.peers[:1], grid.peers[1:]], seconds
    )
    added = size - FEW_PEERS
    each = Cost((tracker.cores - base.cores) / added, (tracker.sent - base.sent) / added)
    yield f"tracker of {size} idle peers", str(tracker)
    yield "  for each further peer", str(each)
    yield f"idle peer among {size}", str(peer)
    yield "  the hub", str(hub)


def measure_requests(grid: TrackedGrid, seconds: float) -> Rows:
    replicas = len(grid.peers)
    arguments = replicas, grid.slowdown * seconds, grid.slowdown * REQUEST_MEAN_S
    client = grid.real.start(grid.user, *grid.runner, "scale_requests", *map(str, arguments))
    code = client.wait(REQUESTS_S)
    output = grid.real.read_log(client)
    if code:
        raise RuntimeError(f"the client has ended with exit code {code}: {output[-2000:]}")
    mean_s, ideal_s = map(float, output.split()[-2:])
    yield (
        f"{replicas} replicas at 70 % load: mean response",
        f"{1000 * mean_s / grid.slowdown:.0f} ms, {mean_s / ideal_s:.2f} times a central queue's",
    )


def measure_pause(grid: TrackedGrid) -> Rows:
    """Stop the trackers and half of the peers, so that most links are lost. If all were stopped, none would be.

    The roster looks whole at first, because it is old. So the recovery ends with the last sign of trouble.
    """
    paused = [*grid.trackers.values(), *grid.peers[::2]]
    with grid.watch_roster() as read:
        for process in paused:
            process.send_signal(signal.SIGSTOP)
        time.sleep(PAUSE_S)
        resumed_at = time.monotonic()
        for process in paused:
            process.send_signal(signal.SIGCONT)
        time.sleep(RECOVERY_S)
        seen = [sighting for sighting in read() if sighting.at > resumed_at]
    whole = list(takewhile(lambda sighting: sighting.peers == len(grid.peers), reversed(seen)))
    result = f"{whole[-1].at - resumed_at:.1f} s" if whole else f"over {RECOVERY_S} s"
    yield f"leader and whole roster, after {len(paused)} nodes had no CPU for {PAUSE_S} s", result


def measure_crashes(grid: TrackedGrid) -> Rows:
    """Kill a third of the peers and the leader once a search has its first hit."""
    with grid.watch_roster() as read:
        leader = read()[-1].leader
    params = f"--param=seconds=json:{SEARCH_ITEM_S}", f"--param=every=json:{SEARCH_EVERY}"
    options = "-a", "sleep", *params, "--range", f":{SEARCH_SIZE}", "--all", "--verify", "none", "--json"
    search = grid.real.wait_for(grid.real.start(grid.user, *grid.runner, "zlb", "submit", *options), '"hit"')
    victims = [*grid.peers[1::3], grid.trackers[leader]]
    for process in victims:
        process.kill()
    if search.poll() is not None:
        raise RuntimeError("the search has ended before the crashes")
    killed_at = time.monotonic()
    code = search.wait(SEARCH_S)
    took_s = (time.monotonic() - killed_at) / grid.slowdown
    output = grid.real.read_log(search)
    events = [json.loads(line) for line in output.splitlines() if line.startswith("{")]
    hits = sorted(int(event["n"]) for event in events if event["event"] == "hit")
    if code or hits != list(range(0, SEARCH_SIZE, SEARCH_EVERY)):
        raise RuntimeError(
            f"the search has ended with exit code {code} and {len(hits)} hits: {output[-2000:]}"
        )
    yield (
        f"search during which {len(victims) - 1} peers and the leader are killed",
        f"all {len(hits)} hits, {took_s:.0f} s later",
    )


def measure_tracked(size: int, seconds: float) -> Rows:
    with ExitStack() as stack:
        grid = TrackedGrid(stack)
        base = measure_base(grid, seconds)
        yield f"tracker of {FEW_PEERS} idle peers", str(base)
        yield from measure_idle(grid, max(size // 4, FEW_PEERS + 1), base, seconds)
        yield from measure_requests(grid, seconds)
        yield from measure_idle(grid, size, base, seconds)
        yield from measure_pause(grid)
    with ExitStack() as stack:  # any work on a hundred peers would saturate two cores
        grid = TrackedGrid(stack, is_slow=True)
        grid.grow(size)
        time.sleep(SETTLE_S / 2)
        yield from measure_requests(grid, seconds)
        yield from measure_crashes(grid)
