"""Simulates balancing among hundreds of thousands of peers: a compiled model that advances in rounds.

Tasks, queues and what peers know of their neighbours are as in `scenarios.balancing`, and a test compares the results.
But there are no messages: reports and tasks arrive immediately. Peers do not fail, nor pass on reports of others.
"""

import hashlib
from collections.abc import Callable
from math import exp, log
from statistics import fmean
from typing import Any, NamedTuple

import numpy as np
from numba import njit

from zlb.core.limits import SECOND
from zlb.sim.engine.faults import stream
from zlb.sim.scenarios.balancing import SAMPLES, BalancingResult, BalancingSettings, draw_hosts
from zlb.sim.scenarios.topologies import build_edges

RANDOM, TWO_CHOICES, LEAST_LOADED, KEEP = range(4)
ROUTES = {"random": RANDOM, "two-choices": TWO_CHOICES, "least-loaded": LEAST_LOADED}
STEALING = "stealing"
ROUNDS_PER_TASK = 10
"""The number of rounds in the length of a mean task. With more, results change by less than from seed to seed."""
SHOWN_MAX = 500
"""The most peers whose loads are kept for a figure."""
BINS, BIN_WIDTH, SHORTEST_S = 2_000, 0.02, 1e-6
"""The histogram of responses: the number of bins, their width of 2 %, and where the first begins."""


LINK = [("to", "i8"), ("back", "i8"), ("told", "f8"), ("told_at", "f8")]
"""A neighbour, the number of the same link in its own list, its last reported load, and when it was reported."""
PEER = [
    ("links", "i8"),  # the first of its links, and how many there are
    ("degree", "i8"),
    ("speed", "f8"),
    ("ends", "f8"),  # when its current task ends, or when it became idle
    ("source", "i8"),  # the link over which the result is returned; -1 for none
    ("look_at", "f8"),
    ("waiting", "f8"),  # of its waiting tasks: the total cost, the number, the first, the last
    ("length", "i8"),
    ("head", "i8"),
    ("tail", "i8"),
]
TASK = [("cost", "f8"), ("came", "f8"), ("source", "i8"), ("after", "i8")]
"""`after` is the next task in its queue, or for a free place the next free one."""
TOTAL = [("free", "i8"), *((name, "f8") for name in ("finished", "moved", "messages", "response", "last"))]
"""`free` is the first free place for a task, `response` the sum over all tasks."""


class GridArrays(NamedTuple):
    """The state of the grid. Times are in s. There are few arrays, as each makes calls of compiled functions slower."""

    links: Any
    peers: Any
    tasks: Any
    total: Any
    histogram: Any


@njit(cache=True)
def wait_of(grid: Any, peer: int, now: float) -> float:
    """Return how long a new task would wait at a peer."""
    return max(0.0, grid.peers[peer].ends - now + grid.peers[peer].waiting / grid.peers[peer].speed)


@njit(cache=True)
def tell(grid: Any, link: int, now: float) -> None:
    """Report the load of the peer at the end of `link` to the one at its beginning."""
    grid.links[link].told = wait_of(grid, grid.links[link].to, now)
    grid.links[link].told_at = now


@njit(cache=True)
def start(grid: Any, peer: int, now: float, latency: float, until: float) -> None:
    """Start the first waiting task of a peer. Its result counts if it arrives by `until`."""
    task = grid.peers[peer].head
    grid.peers[peer].head = grid.tasks[task].after
    grid.peers[peer].length -= 1
    grid.peers[peer].waiting = (
        grid.peers[peer].waiting - grid.tasks[task].cost if grid.peers[peer].length else 0.0
    )
    end = max(now, grid.peers[peer].ends) + grid.tasks[task].cost / grid.peers[peer].speed
    grid.peers[peer].ends, grid.peers[peer].source = end, grid.tasks[task].source
    there = end + latency * (grid.tasks[task].source >= 0)
    if there <= until:
        response = there - grid.tasks[task].came
        grid.total[0].finished += 1
        grid.total[0].response += response
        grid.total[0].last = max(grid.total[0].last, there)
        grid.histogram[min(BINS - 1, max(0, int(log(response / SHORTEST_S) / BIN_WIDTH)))] += 1
    if not grid.peers[peer].length:
        grid.peers[peer].look_at = now  # it was the last one: steal before the peer is idle
    grid.tasks[task].after, grid.total[0].free = grid.total[0].free, task


@njit(cache=True)
def work(grid: Any, peer: int, now: float, latency: float, until: float) -> None:
    """Perform the tasks that a peer has done by now. Each result reports its load to the sender of the task."""
    while grid.peers[peer].ends <= now:
        if grid.peers[peer].source >= 0:
            tell(grid, grid.peers[peer].source, now)
            grid.peers[peer].source = -1
        if not grid.peers[peer].length:
            return
        start(grid, peer, grid.peers[peer].ends, latency, until)


@njit(cache=True)
def append(grid: Any, peer: int, first: int, last: int, count: int, cost: float) -> None:
    """Append linked tasks to a queue."""
    if grid.peers[peer].length:
        grid.tasks[grid.peers[peer].tail].after = first
    else:
        grid.peers[peer].head = first
    grid.peers[peer].tail = last
    grid.peers[peer].length += count
    grid.peers[peer].waiting += cost


@njit(cache=True)
def guess_wait(grid: Any, peer: int, place: int, now: float) -> float:
    """Return how long a task would wait at the neighbour at `place`, as `peer` estimates, or at `peer` itself (-1)."""
    if place < 0:
        return wait_of(grid, peer, now)
    link = grid.peers[peer].links + place
    return max(0.0, grid.links[link].told - (now - grid.links[link].told_at))


@njit(cache=True)
def choose(grid: Any, peer: int, route: int, now: float, rng: Any) -> int:
    """Return the place of the neighbour that gets a new task; -1 if it stays."""
    degree = grid.peers[peer].degree
    if route == KEEP:
        return -1
    first = int(rng.random() * (degree + 1)) - 1
    if route == RANDOM:
        return first
    if route == TWO_CHOICES:
        second = int(rng.random() * degree) - 1
        second += second >= first
        return second if guess_wait(grid, peer, second, now) < guess_wait(grid, peer, first, now) else first
    best, shortest, ties = -1, wait_of(grid, peer, now), 1
    for place in range(degree):
        wait = guess_wait(grid, peer, place, now)
        ties = 1 if wait < shortest else ties + (wait == shortest)
        if wait < shortest or (wait == shortest and rng.random() * ties < 1):
            best, shortest = place, wait
    return best


@njit(cache=True)
def submit(
    grid: Any, peer: int, route: int, cost: float, now: float, latency: float, until: float, rng: Any
) -> None:
    """Give a new task to the peer that the policy chooses."""
    task = grid.total[0].free
    grid.total[0].free = grid.tasks[task].after
    grid.tasks[task].cost, grid.tasks[task].came, grid.tasks[task].source = cost, now, -1
    place, taker = choose(grid, peer, route, now, rng), peer
    if place >= 0:
        link = grid.peers[peer].links + place
        taker, grid.tasks[task].source = grid.links[link].to, link
        grid.total[0].moved += 1
        grid.total[0].messages += 4  # the task, its result, and an answer to each
    work(grid, taker, now, latency, until)
    append(grid, taker, task, task, 1, cost)
    if grid.peers[taker].length == 1 and grid.peers[taker].ends <= now:
        start(grid, taker, now + latency * (place >= 0), latency, until)
    if place >= 0:
        tell(grid, grid.tasks[task].source, now)


@njit(cache=True)
def steal(grid: Any, peer: int, now: float, latency: float, until: float, rng: Any) -> None:
    """Let an idle peer take the later half of the waiting tasks of a random neighbour that seems busy."""
    victim_link, busy = -1, 0
    for link in range(grid.peers[peer].links, grid.peers[peer].links + grid.peers[peer].degree):
        if grid.links[link].told > 0:
            busy += 1
            if rng.random() * busy < 1:
                victim_link = link
    if victim_link < 0:
        return
    victim, to_me = grid.links[victim_link].to, grid.links[victim_link].back
    grid.total[0].messages += 1
    work(grid, victim, now, latency, until)
    tell(grid, to_me, now)
    waiting = grid.peers[victim].length
    if not waiting or grid.links[to_me].told >= wait_of(grid, victim, now):
        return
    stays, last, cost = waiting - (waiting + 1) // 2, grid.peers[victim].tail, 0.0
    first = grid.peers[victim].head
    for _ in range(stays):
        grid.peers[victim].tail, first = first, grid.tasks[first].after
    task = first
    for _ in range(waiting - stays):
        cost += grid.tasks[task].cost
        grid.tasks[task].source = to_me
        task = grid.tasks[task].after
    grid.peers[victim].length = stays
    grid.peers[victim].waiting = grid.peers[victim].waiting - cost if stays else 0.0
    grid.total[0].moved += waiting - stays
    grid.total[0].messages += 2 + 2 * (waiting - stays)
    append(grid, peer, first, last, waiting - stays, cost)
    if grid.peers[peer].ends <= now:
        start(grid, peer, now + 2 * latency, latency, until)
    tell(grid, to_me, now)


@njit(cache=True)
def run_rounds(grid: Any, begin: int, arrivals: Any, times: Any, route: int, steals: bool, rng: Any) -> None:
    """Simulate one round for each element of `arrivals`, the number of new tasks in it.

    `times` are the length of a round, between two reports, between two attempts to steal, of a task, of a message, and
    of the whole run.
    """
    length, period, look, task, latency, until = times
    peers, links = grid.peers, grid.links
    every = max(1, int(period / length + 0.5))
    for number, count in enumerate(arrivals, begin):
        now = number * length
        for peer in range(len(peers)):
            if peers[peer].ends <= now and (peers[peer].length or peers[peer].source >= 0):
                work(grid, peer, now, latency, until)
            if steals and now >= peers[peer].look_at:
                peers[peer].look_at = now + look * (0.9 + 0.2 * rng.random())
                if not peers[peer].length:
                    steal(grid, peer, now, latency, until, rng)
        for peer in range(number % every, len(peers), every):
            for link in range(peers[peer].links, peers[peer].links + peers[peer].degree):
                tell(grid, links[link].back, now)
            grid.total[0].messages += peers[peer].degree
        for one in range(count):
            peer = int(rng.random() * len(peers))
            cost, at = -task * log(1 - rng.random()), now + length * one / count
            submit(grid, peer, route, cost, at, latency, until, rng)


class RoundsModel:
    """A grid with the peers of `setting`. Raise ValueError if the model lacks the policy `name`, or for a burst."""

    def __init__(self, setting: BalancingSettings, name: str) -> None:
        self.setting, self.name = setting, name
        routes = [part for part in name.split("+") if part != STEALING]
        if len(routes) > 1 or any(part not in ROUTES for part in routes):
            raise ValueError(
                f"at this peer count, the supported policies are {', '.join(ROUTES)} and +{STEALING}, not {name!r}"
            )
        if setting.burst:
            raise ValueError("--burst is not supported at this peer count: use fewer --peers")
        self._route, self._steals = ROUTES[routes[0]] if routes else KEEP, STEALING in name.split("+")
        self._rng = np.random.default_rng(setting.seed)
        self.grid = build_grid(setting)

    def run(self, tell: Callable[[float], None] = lambda _part: None) -> BalancingResult:
        """See `BalancingSimulation.run`."""
        setting = self.setting
        until, task = setting.duration_ns / SECOND, setting.task_ns / SECOND
        rounds = max(SAMPLES, round(until / task * ROUNDS_PER_TASK))
        length = until / rounds
        times = (
            length,
            setting.period_ns / SECOND,
            setting.look_ns / SECOND,
            task,
            setting.latency_ns / SECOND,
            until,
        )
        per_round = setting.load * self.grid.peers["speed"].sum() * length / task
        submitted, done, shown, variances, means = 0, 0, [], [], []
        for step in range(1, SAMPLES + 1):
            arrivals = self._rng.poisson(per_round, rounds * step // SAMPLES - done)
            self._make_room(int(arrivals.sum()))
            run_rounds(self.grid, done, arrivals, times, self._route, self._steals, self._rng)
            submitted, done = submitted + int(arrivals.sum()), done + len(arrivals)
            peers = self.grid.peers
            loads = np.maximum(0, peers["ends"] - done * length + peers["waiting"] / peers["speed"])
            shown.append(tuple(loads[:SHOWN_MAX].tolist()))
            variances.append(float(loads.var()))
            means.append(float(loads.mean()))
            tell(step / SAMPLES)
        return self._measure(submitted, shown, variances[SAMPLES // 4 :], means[SAMPLES // 4 :])

    def _make_room(self, arriving: int) -> None:
        """Make sure that there are free places for `arriving` tasks."""
        grid = self.grid
        places = len(grid.tasks)
        missing = int(grid.peers["length"].sum()) + arriving + 1 - places
        if missing > 0:
            more = np.zeros(max(missing, places // 2), TASK)
            more["after"] = np.arange(places + 1, places + 1 + len(more))
            more["after"][-1], grid.total["free"] = grid.total["free"][0], places
            self.grid = grid._replace(tasks=np.concatenate([grid.tasks, more]))

    def _measure(
        self, submitted: int, shown: list[tuple[float, ...]], variances: list[float], means: list[float]
    ) -> BalancingResult:
        setting, total = self.setting, self.grid.total[0]
        finished = max(1.0, total["finished"])
        seconds, task = setting.duration_ns / SECOND, setting.task_ns / SECOND
        slowest = int(np.searchsorted(self.grid.histogram.cumsum(), 0.99 * finished))
        return BalancingResult(
            setting=setting,
            policy=self.name,
            submitted=submitted,
            finished=int(total["finished"]),
            response=float(total["response"] / finished),
            response_p99=SHORTEST_S * exp((slowest + 0.5) * BIN_WIDTH),
            ideal=task + max(0.0, setting.load - 1) / max(1.0, setting.load) / 2 * seconds,
            variance=fmean(variances),
            mean_load=fmean(means),
            messages=float(total["messages"] / seconds / setting.peers),
            messages_per_task=float(total["messages"] / finished),
            transfers=float(total["moved"] / max(1, submitted)),
            balanced_after=None,
            last_result=float(total["last"]),
            digest=hashlib.sha256(self.grid.peers["ends"].tobytes()).hexdigest()[:16],
            loads=tuple(shown),
        )


def build_grid(setting: BalancingSettings) -> GridArrays:
    """Return a grid of idle peers, linked as the setting says."""
    edges = np.array(build_edges(setting.topology, setting.peers, stream(setting.seed, "topology")))
    one, other = np.concatenate([edges, edges[:, ::-1]]).T
    order = np.argsort(one, kind="stable")
    number = np.empty(len(one), np.int64)
    number[order] = np.arange(len(one))
    links, peers = np.zeros(len(one), LINK), np.zeros(setting.peers, PEER)
    links["to"][number], links["back"][number] = other, np.roll(number, len(edges))
    peers["degree"] = np.bincount(one, minlength=setting.peers)
    peers["links"] = peers["degree"].cumsum() - peers["degree"]
    peers["speed"] = [host.speed for host in draw_hosts(setting)]
    peers["source"] = -1
    return GridArrays(links, peers, np.zeros(1, TASK), np.zeros(1, TOTAL), np.zeros(BINS, np.int64))
