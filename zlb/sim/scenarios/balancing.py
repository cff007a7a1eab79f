"""Simulates peers that balance their tasks. Queues, gossip and policies are those of real peers.

Connections are always there, and there are no jobs, so that a thousand peers can be simulated on one core.
"""

import itertools
import random
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from heapq import heapify, heapreplace
from operator import itemgetter
from statistics import fmean, pvariance
from typing import NamedTuple

from zlb.core.config import BalancingConfig, GossipConfig
from zlb.core.effects import Effect, Link
from zlb.core.events import Event, TaskEnded
from zlb.core.ids import Address, Endpoint, NodeId, RunId
from zlb.core.limits import HEARSAY_MAX, MS, SECOND
from zlb.core.load import Load
from zlb.core.message import Message
from zlb.core.node import Core
from zlb.core.work import Checker, Outcome, Record, SearchRange, Task
from zlb.protocols.balancing.policy import Policy
from zlb.protocols.balancing.policy_names import find_policy
from zlb.protocols.balancing.task_queue import TaskQueue
from zlb.protocols.membership.load_gossip import Gossip
from zlb.sim.engine.cpu import Cpu
from zlb.sim.engine.faults import stream
from zlb.sim.engine.world import World, pause_garbage_collection
from zlb.sim.scenarios.topologies import build_graph
from zlb.wire.messages import LoadUpdate

CODED_EVERY = 1_000
"""One of this many messages is encoded and decoded."""
BALANCED = 0.25
"""Loads are balanced if their standard deviation is below this part of their mean."""
BUSY_TASKS = 4
"""If peers have fewer tasks than this on average, it is not measured whether loads are balanced: one task more or less
is too large a part of them."""
SPREAD_PEERS, SPREAD_SHARE = 0.8, 0.25
"""A burst has spread if this part of the peers has run at least this part of its fair share."""


class BalancingPeer(Core):
    """A peer with a queue of tasks, fixed neighbours, and gossip about loads. Implements `Node`.

    It is also linked with `others`: submitters, which have no `slots` and report no load. For a submitter, these are
    the peers.
    """

    def __init__(
        self,
        me: NodeId,
        incarnation: int,
        neighbours: Sequence[NodeId],
        policy: Policy,
        config: BalancingConfig,
        gossip: GossipConfig,
        rng: random.Random,
        slots: int = 1,
        others: Sequence[NodeId] = (),
        checker: Checker | None = None,
    ) -> None:
        super().__init__()
        self.queue = TaskQueue(me, slots, policy, config, itertools.count(1), rng, checker)
        self._neighbours, self._others = neighbours, others
        self._gossip = Gossip(me, incarnation, gossip)
        self._phase_ns = rng.randrange(gossip.period_ns)
        """The time of its first report, so that not all peers report at the same time."""

    def deadline(self) -> int:
        """ns; see `Node`."""
        return min(self.queue.deadline(), self._gossip.deadline())

    def on_start(self, now: int) -> list[Effect]:
        """See `Node`. All neighbours are known from the start."""
        for node in self._neighbours:
            self._out += self.queue.on_load(now, node, 0)
        for node in (*self._neighbours, *self._others):
            self._out.append(Link(node, _endpoint_of(node), ""))
        if self.queue.slots:
            self._out += self._gossip.on_start(now + self._phase_ns)
        return self.flush()

    def on_tick(self, now: int) -> list[Effect]:
        """See `Node`."""
        if now >= self._gossip.deadline():
            wait_ns = self.queue.estimate_wait_ns(now)
            load = Load(wait_ns, 1.0, self.queue.unfinished, self.queue.slots, wait_ns)
            self._out += self._gossip.on_tick(now, load)
        if now >= self.queue.deadline():
            self._out += self.queue.on_tick(now)
        return self.flush()

    def on_message(self, now: int, src: Address, message: Message) -> list[Effect]:
        """See `Node`."""
        node = NodeId(src)
        if type(message) is not LoadUpdate:
            return self.queue.on_message(now, node, message) or []
        hearsay = self._gossip.on_load_update(now, message)
        effects = self.queue.on_load(now, node, message.tasks_ns)
        self.queue.on_hearsay(node, hearsay)
        return effects

    def on_done(self, now: int, run_id: RunId, outcome: Outcome) -> list[Effect]:
        """See `Node`."""
        return self.queue.on_done(now, run_id, outcome) or []

    def submit(self, now: int, tasks: list[Task]) -> list[Effect]:
        """Take tasks from a user."""
        return self.queue.submit(now, tasks)

    def on_stop(self, now: int) -> list[Effect]:
        """See `Node`. Simulated peers are never told to stop."""
        return []


@dataclass(frozen=True, slots=True)
class BalancingSettings:
    """The parameters of a simulation. Times are in ns."""

    peers: int = 100
    topology: str = "complete"
    load: float = 0.8
    """The part of the capacity that tasks need."""
    seed: int = 1
    task_ns: int = 100 * MS
    """The mean length of a task. Lengths are exponential."""
    burst: int = 0
    """The number of tasks that are given to the first peer at the start."""
    duration_ns: int = 60 * SECOND
    latency_ns: int = MS
    period_ns: int = 500 * MS
    """The time between two reports of a peer's load."""
    look_ns: int = 100 * MS
    """The time between two checks whether waiting tasks should move."""
    hearsay: int = HEARSAY_MAX
    """How many reports of others a peer passes on with its own."""
    sigma: float = 0.0
    """The sigma of the peers' speeds, which are lognormal."""


@dataclass(frozen=True, slots=True)
class BalancingResult:
    """The results of a run. The load of a peer is the work that it has, in seconds. Times are in seconds."""

    setting: BalancingSettings
    policy: str
    submitted: int
    finished: int
    response: float
    """The mean time from submission to result."""
    response_p99: float
    ideal: float
    """The mean response of the same tasks if all peers shared one queue."""
    variance: float
    """The variance of all peers' loads at one time, averaged over time."""
    mean_load: float
    messages: float | None
    """The number of messages a second and peer; None if it is unknown, as for a run of real peers."""
    messages_per_task: float | None
    transfers: float | None
    """How often a task moved on average."""
    balanced_after: float | None
    """The convergence time, as `_find_balance` defines it; None if loads never were balanced."""
    last_result: float
    """When the last result came."""
    digest: str
    loads: tuple[tuple[float, ...], ...] = field(repr=False)
    """The loads of all peers, at equal steps of time."""


SAMPLES = 120
"""How often loads are recorded. A heat map has as many columns."""


class Host(NamedTuple):
    """A machine that does `slots` tasks at the same time, `speed` times as fast as an average one."""

    name: NodeId
    slots: int = 1
    speed: float = 1.0


class BalancingSimulation:
    """A simulated grid of `hosts`; without them, of as many as `setting` says.

    `submitters` are further nodes, which only give tasks away. With a `checker`, all nodes verify results.
    """

    def __init__(
        self,
        setting: BalancingSettings,
        name: str,
        policy: Policy,
        hosts: Sequence[Host] = (),
        submitters: Sequence[NodeId] = (),
        checker: Checker | None = None,
    ) -> None:
        self.setting, self.name = setting, name
        self.world = World(setting.seed, None, self._on_event, CODED_EVERY)
        self.world.network.has_links = False
        self.world.network.get_latency_ns = lambda _src, _to: setting.latency_ns
        self.hosts = hosts or draw_hosts(setting)
        self.names = [host.name for host in self.hosts]
        graph = build_graph(setting.topology, setting.peers, stream(setting.seed, "topology"))
        config = BalancingConfig(period_ns=setting.look_ns, suspect_ns=3 * setting.period_ns)
        gossip = GossipConfig(setting.period_ns, 8 * setting.period_ns, setting.hearsay)

        def add(host: Host, near: Sequence[NodeId], policy: Policy, others: Sequence[NodeId]) -> None:
            def boot(incarnation: int, _kept: list[Record], rng: random.Random) -> BalancingPeer:
                me, slots, _ = host
                kind = self._choose_kind(me)
                return kind(me, incarnation, near, policy, config, gossip, rng, slots, others, checker)

            cpu = partial(Cpu, host.slots, SECOND * host.speed, {})
            self.world.add(host.name, boot, cpu, _endpoint_of(host.name))

        for host, near in zip(self.hosts, graph, strict=True):
            add(host, [self.names[other] for other in near], policy, submitters)
        for submitter in submitters:
            add(Host(submitter, 0), (), find_policy("two-choices"), self.names)
        self.submitters = submitters or self.names
        """The nodes to which new tasks come."""
        self._arrivals = stream(setting.seed, "arrivals")
        self._submitted: dict[str, int] = {}
        self._tasks: list[tuple[int, int]] = []
        """For each task, when it was submitted, and how long it takes on an average machine."""
        self._ended: list[tuple[int, int]] = []
        """For each result, when it came, and the time since the task was submitted."""
        self._burst_done: Counter[str] = Counter()
        """How many tasks of the burst each peer has run."""

    def run(self, tell: Callable[[float], None] = lambda _part: None) -> BalancingResult:
        """Simulate for as long as the setting says, and return the results. `tell` gets the progress, up to 1."""
        setting, world = self.setting, self.world
        if setting.burst:
            tasks = [self.make_task(0) for _ in range(setting.burst)]
            world.call(0, self.names[0], partial(BalancingPeer.submit, tasks=tasks))
        loads = []
        with pause_garbage_collection():
            for step in range(1, SAMPLES + 1):
                until = setting.duration_ns * step // SAMPLES
                self._submit_until(until)
                world.run(until)
                loads.append(self._read_loads())
                tell(step / SAMPLES)
        return self._measure(tuple(loads))

    def _choose_kind(self, _name: NodeId) -> type[BalancingPeer]:
        """Return the class of a node. Studies override this."""
        return BalancingPeer

    def _submit_until(self, until: int) -> None:
        """Schedule the tasks that come until then. They are a Poisson process over all submitters."""
        setting, rng = self.setting, self._arrivals
        if setting.load <= 0:
            return
        mean_ns = setting.task_ns / (setting.load * sum(find_speeds(self.hosts)))
        at = self.world.now + rng.expovariate(1 / mean_ns)
        while at < until:
            name = rng.choice(self.submitters)
            self.world.call(int(at), name, partial(BalancingPeer.submit, tasks=[self.make_task(int(at))]))
            at += rng.expovariate(1 / mean_ns)

    def count_unfinished(self) -> int:
        """Return the number of tasks without a result."""
        return len(self._submitted)

    def make_task(self, at: int) -> Task:
        """Add a task of random length that is submitted at `at`."""
        cost_ns = max(1, int(self._arrivals.expovariate(1 / self.setting.task_ns)))
        return self.add_task(at, cost_ns, cost_ns)

    def add_task(self, at: int, cost_ns: int, takes_ns: int) -> Task:
        """Add a task that is submitted at `at` with the cost `cost_ns`, and really takes `takes_ns`."""
        task = Task(f"t{len(self._tasks)}", SearchRange("sleep", b"", 0, takes_ns, 1), cost_ns)
        self._tasks.append((at, takes_ns))
        self._submitted[task.id] = at
        return task

    def _read_loads(self) -> tuple[float, ...]:
        """Return the load of each peer; 0 for one that is stopped."""
        now, loads = self.world.now, []
        for name in self.names:
            machine = self.world.machines[name]
            assert isinstance(machine.node, BalancingPeer)
            loads.append(machine.node.queue.estimate_wait_ns(now) / SECOND * (machine.paused_until <= now))
        return tuple(loads)

    def _on_event(self, _node: NodeId, event: Event) -> None:
        if isinstance(event, TaskEnded):
            at = self._submitted.pop(event.task)  # KeyError if it ends twice
            self._ended.append((self.world.now, self.world.now - at))
            if at == 0:
                self._burst_done[event.worker] += 1

    def _has_burst_spread(self) -> bool:
        """Return whether most peers have taken part in the burst. Fair shares are proportional to speed."""
        tasks_per_speed = self._burst_done.total() / sum(find_speeds(self.hosts))
        helpers = sum(
            self._burst_done[host.name] >= SPREAD_SHARE * tasks_per_speed * host.slots * host.speed
            for host in self.hosts
        )
        return helpers >= SPREAD_PEERS * len(self.hosts)

    def _measure(self, loads: tuple[tuple[float, ...], ...]) -> BalancingResult:
        nodes = [self.world.machines[name].node for name in self.names]
        moved = sum(node.queue.moved for node in nodes if isinstance(node, BalancingPeer))
        found = measure(self.setting, self.name, self.hosts, self._tasks, self._ended, loads)
        sent = self.world.network.sent
        return replace(
            found,
            messages=sent / (self.setting.duration_ns / SECOND) / self.setting.peers,
            messages_per_task=sent / max(1, found.finished),
            transfers=moved / max(1, found.submitted),
            balanced_after=_find_balance(loads, self.setting, self._has_burst_spread()),
            digest=self.world.transcript.digest,
        )


def draw_hosts(setting: BalancingSettings) -> list[Host]:
    """Draw hosts with lognormal speeds."""
    speeds, digits = stream(setting.seed, "speeds"), len(str(setting.peers - 1))
    return [
        Host(NodeId(f"p{n:0{digits}}"), speed=speeds.lognormvariate(0, setting.sigma))
        for n in range(setting.peers)
    ]


def find_speeds(hosts: Sequence[Host]) -> list[float]:
    """Return the speed of each slot."""
    return [host.speed for host in hosts for _ in range(host.slots)]


def measure(
    setting: BalancingSettings,
    name: str,
    hosts: Sequence[Host],
    tasks: Sequence[tuple[int, int]],
    ended: Sequence[tuple[int, int]],
    loads: tuple[tuple[float, ...], ...],
) -> BalancingResult:
    """Return the results of a run. `tasks` are (submitted at, length), `ended` are (at, response), all in ns."""
    responses = sorted(response for _, response in ended) or [0]
    steady = loads[len(loads) // 4 :] if setting.load and not setting.burst else loads
    return BalancingResult(
        setting=setting,
        policy=name,
        submitted=len(tasks),
        finished=len(ended),
        response=fmean(responses) / SECOND,
        response_p99=responses[len(responses) * 99 // 100] / SECOND,
        ideal=find_ideal(tasks, find_speeds(hosts), setting.duration_ns) / SECOND,
        variance=fmean(pvariance(row) for row in steady),
        mean_load=fmean(fmean(row) for row in steady),
        messages=None,
        messages_per_task=None,
        transfers=None,
        balanced_after=_find_balance(loads, setting, has_spread=False),
        last_result=max((at for at, _ in ended), default=0) / SECOND,
        digest="",
        loads=loads,
    )


def find_ideal(
    tasks: Sequence[tuple[int, int]], speeds: Sequence[float], until: int, since: int = 0
) -> float:
    """Return the mean response in ns if all peers shared one queue, of the tasks between `since` and `until`."""
    free_at = [(0.0, speed) for speed in sorted(speeds, reverse=True)]
    heapify(free_at)
    times = []
    for at, cost_ns in sorted(tasks, key=itemgetter(0)):
        free, speed = free_at[0]
        done = max(free, at) + cost_ns / speed
        heapreplace(free_at, (done, speed))
        if at >= since and done <= until:
            times.append(done - at)
    return fmean(times) if times else 0.0


def _find_balance(
    loads: tuple[tuple[float, ...], ...], setting: BalancingSettings, has_spread: bool
) -> float | None:
    """Return when the standard deviation of the loads first fell below `BALANCED` of their mean; None if never.

    Only times with long queues count. A burst may be worked off while it spreads, so if it `has_spread`, the scale
    is at least each peer's fair share of it. Otherwise that would only measure when a few peers had finished it.
    """
    busy, fair_share = (
        tasks * setting.task_ns / SECOND for tasks in (BUSY_TASKS, setting.burst / setting.peers)
    )
    for step, row in enumerate(loads, 1):
        scale = max(fmean(row), busy, fair_share) if setting.burst and has_spread else fmean(row)
        if scale >= busy and pvariance(row) <= (BALANCED * scale) ** 2:
            return setting.duration_ns / SECOND * step / len(loads)
    return None


def _endpoint_of(name: NodeId) -> Endpoint:
    return Endpoint(f"sim://{name}")
