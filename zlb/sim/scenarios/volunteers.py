"""Simulates one job on many volunteers' machines, to measure how well they are used.

Nodes are those of production. There are no random faults, only those that `Fleet` describes or methods cause.

`Topology.INVITATION` is the grid that users build, with production's timers, limits and CPU time per message.
`Topology.DIRECT` isolates the scheduler: hours of thousands of machines take minutes, because timers are longer
(`Fleet.scale`) and messages cost nothing. Its figures say nothing about how large a real grid can be.
"""

import random
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple

from msgspec.structs import replace

from zlb.core.config import (
    CoordinatorConfig,
    DeviceConfig,
    GossipConfig,
    Method,
    NeighboursConfig,
    PeerConfig,
    SubmitterConfig,
    WorkerConfig,
)
from zlb.core.effects import Effect
from zlb.core.events import Event, JobEnded, WorkerAccused
from zlb.core.ids import Endpoint, JobId, NodeId
from zlb.core.limits import MS, SECOND
from zlb.core.node import Node
from zlb.core.timers import NEVER
from zlb.core.work import Rate, Record, SearchJob, StopRule
from zlb.nodes.peer import Peer
from zlb.nodes.submitter import Submitter
from zlb.protocols.membership.permissions import GridRole
from zlb.sim.engine.cpu import Cpu
from zlb.sim.engine.cpu_speed import (
    DISTURBED_LOSS,
    SIGMA,
    CpuSpeed,
    DisturbedSpeed,
    SteadySpeed,
    draw_lognormal,
)
from zlb.sim.engine.faults import stream
from zlb.sim.engine.gpu import DEVICE, GpuMachine
from zlb.sim.engine.known_hits import KnownHits, SparseSamples
from zlb.sim.engine.protocol_thread import ProtocolThread
from zlb.sim.engine.world import SimulatedMachine, World
from zlb.sim.scenarios.cheaters import CheatingCpu, SimulatedCheat
from zlb.sim.scenarios.churn import Churn

HUB = Endpoint("tcp://127.0.0.1:7000")
"""The endpoint that all machines dial: the submitter's, or the invitation's."""
SUBMITTER = NodeId("s")
JOIN_NS = 1 * MS
"""Invited machines start this far apart on average. The submitter starts when all have had `SETTLE_NS` to link."""
SETTLE_NS = 3 * SECOND
KERNEL, PARAMS = "sha256", b"job"
CODED_EVERY = 100
"""One of this many messages is encoded and decoded."""
UNSCALED_PEERS = 100
"""Up to this many peers, periodic actions are as frequent as in production."""
LOOKS = 100
"""How often `run` calls `look`, evenly over its time."""


class Topology(StrEnum):
    """The shape of a grid: who dials whom."""

    DIRECT = "direct"
    """Every machine dials the submitter, which has no link limit."""
    INVITATION = "invitation"
    """Every machine and the submitter dial the first machine, the *hub*. All but `Fleet.reachable` are behind NAT, and
    have the default role, which may not sublease."""


@dataclass(frozen=True, slots=True)
class Fleet:
    """Volunteers' machines. Speeds are lognormal with median `rate` (integers a second and slot) and `sigma`."""

    peers: int
    seed: int = 1
    rate: float = 1000.0
    sigma: float = SIGMA
    slots: int = 1
    disturbed: bool = False
    """Whether their owners use them now and then, which slows them down: see `DisturbedSpeed`."""
    churn: Churn | None = None
    rtt_ns: int = 50 * MS
    """The median round trip to the submitter. Round trips are lognormal with sigma `rtt_sigma`."""
    rtt_sigma: float = 0.5
    verify: Method = Method.NONE
    """How results are checked; a quorum is two. Samples slow a simulation by some 5 ns for each integer."""
    report_ns: int | None = None
    """The time between a worker's reports; if None, that of production times `scale`."""
    topology: Topology = Topology.DIRECT
    reachable: int = 1
    """With an invitation: how many machines, the hub first, accept connections and may sublease."""
    cost_factor: float = 1.0
    """With an invitation: multiplies the CPU time that `ProtocolThread` charges."""
    settle_ns: int = SETTLE_NS
    """With an invitation: the time between the last machine's start and the submitter's."""
    gpus: int = 0
    """How many machines, the last ones, also hash on a device of `gpu_rate` integers a second."""
    gpu_rate: float = 20e9

    @property
    def is_invited(self) -> bool:
        return self.topology is Topology.INVITATION

    @property
    def job_at(self) -> int:
        """When the submitter starts."""
        return self.peers * JOIN_NS + self.settle_ns if self.is_invited else 0

    @property
    def scale(self) -> float:
        """The factor by which periods are longer than in production. So a coordinator gets no more messages than from
        `UNSCALED_PEERS` peers."""
        return 1.0 if self.is_invited else max(1.0, self.peers / UNSCALED_PEERS)

    @property
    def names(self) -> list[NodeId]:
        """The names of all machines."""
        return [NodeId(f"p{number}") for number in range(self.peers)]

    def rate_of(self, name: NodeId) -> float:
        """Return the speed of a machine that is not slowed down, in integers a second and slot."""
        return draw_lognormal(stream(self.seed, f"rate/{name}"), self.rate, self.sigma)

    def gpu_rate_of(self, name: NodeId) -> float:
        """Return the speed of a machine's device; 0 if it has none."""
        return self.gpu_rate if self.gpus and name in self.names[-self.gpus :] else 0.0

    def estimate_tests(self, hours: float) -> int:
        """Return how many integers all machines together should test in that many hours."""
        availability = 1.0 if self.churn is None else self.churn.availability
        undisturbed = 1 - DISTURBED_LOSS if self.disturbed else 1.0
        rate = sum(map(self.rate_of, self.names)) * self.slots + self.gpus * self.gpu_rate
        return max(1, int(rate * hours * 3600 * availability * undisturbed))


@dataclass(frozen=True, slots=True)
class FleetRun:
    """The results of a job. Times are in ns."""

    fleet: Fleet
    status: str
    size: int
    done: int
    hashed: int
    """The number of integers that were searched, reported or not."""
    capacity: int
    """The number of integers that the available machines could have searched by the end of the job."""
    elapsed_ns: int
    departures: int
    """How often a machine left."""
    messages: int
    steps: int
    digest: str
    hub_cores: float | None = None
    """The most CPU time per second that a reachable machine spent on messages; None if they cost nothing."""

    @property
    def efficiency(self) -> float:
        """The share of the available capacity that was used to search integers for the first time."""
        return self.done / self.capacity if self.capacity else 0.0

    @property
    def recomputed(self) -> int:
        """The number of integers that were searched more than once, or not reported."""
        return max(0, self.hashed - self.done)


@dataclass(slots=True)
class _Volunteer:
    """A machine, and the times when it was there."""

    name: NodeId
    speed: CpuSpeed
    machine: SimulatedMachine
    stays: list[tuple[int, int]] = field(default_factory=list)
    cpu: Cpu | None = None
    hashed: int = 0
    """The number of integers that it searched in earlier stays."""


def scale_configuration(fleet: Fleet) -> tuple[PeerConfig, SubmitterConfig]:
    """Return the configuration of peers and submitter: that of production, with all periods times `fleet.scale`."""

    def longer(ns: int) -> int:
        return int(ns * fleet.scale)

    links = NeighboursConfig()
    gossip = GossipConfig()
    work = WorkerConfig()
    lead = CoordinatorConfig()
    if not fleet.is_invited:
        links = replace(links, neighbours_max=max(links.neighbours_max, fleet.peers))
    links = replace(links, hello_ns_max=longer(links.hello_ns_max), silence_ns=longer(links.silence_ns))
    report_ns = longer(work.report_ns) if fleet.report_ns is None else fleet.report_ns
    lead = replace(
        lead,
        verify=fleet.verify,
        copies=2 if fleet.verify is Method.QUORUM else lead.copies,
        chunk_ns=longer(lead.chunk_ns),
        first_ns=longer(lead.first_ns),
        tail_ns=longer(lead.tail_ns),
        split_ns=longer(lead.split_ns),
        silence_ns=max(3 * report_ns, longer(lead.silence_ns)),
        period_ns=longer(lead.period_ns),
        progress_ns=NEVER // 2,  # these events are not used
    )
    work = replace(
        work,
        slots=fleet.slots,
        report_ns=report_ns,
        slice_ns=longer(work.slice_ns),
        offer_period_ns=longer(work.offer_period_ns),
        silence_ns=longer(work.silence_ns),
    )
    gossip = replace(gossip, period_ns=longer(gossip.period_ns), forget_ns=longer(gossip.forget_ns))
    peer = PeerConfig(neighbours=links, gossip=gossip, worker=work)
    return peer, SubmitterConfig(neighbours=links, coordinator=lead, connect_ns=NEVER)


class _InvitedRoles(NamedTuple):
    """The `Roles` that the machine `me` sees in an invited grid."""

    me: NodeId
    get_role: Callable[[NodeId], GridRole]

    def role_of(self, node: NodeId) -> GridRole:
        return self.get_role(node)

    def find_own_role(self) -> GridRole:
        return self.role_of(self.me)


class Volunteers:
    """A submitter, its job of `size` integers, and the machines of `fleet`, of which those in `cheats` cheat."""

    def __init__(
        self,
        fleet: Fleet,
        size: int,
        hits: list[int] | None = None,
        rule: StopRule = StopRule.ALL,
        cheats: dict[int, SimulatedCheat] | None = None,
        configure: Callable[[SubmitterConfig], SubmitterConfig] = lambda config: config,
    ) -> None:
        self.fleet = fleet
        self.known_hits = (SparseSamples if fleet.gpus else KnownHits)(hits or [])
        self.world = World(fleet.seed, None, self._on_event, CODED_EVERY)
        self.job = SearchJob(
            JobId("job"), KERNEL, PARAMS, ((0, size),), rule, 0 if rule is StopRule.ALL else 1
        )
        self.ended: JobEnded | None = None
        self.ended_at = 0
        self.accused: list[NodeId] = []
        """Machines that were accused of wrong results, in that order."""
        self.watchers: list[Callable[[NodeId, Event], None]] = []
        """Each is told of every event of every node."""
        self.volunteers: dict[NodeId, _Volunteer] = {}
        self.submitter: Submitter
        """The node that owns the job. It is set when the simulation starts."""
        self.peer_config, config = scale_configuration(fleet)
        """The configuration of machines that start from now on."""
        self._delays: dict[NodeId, int] = {}
        self._listens: dict[NodeId, Endpoint] = {}
        """The endpoints of the reachable machines."""
        if fleet.is_invited:
            for number, name in enumerate(fleet.names[: fleet.reachable]):
                self._listens[name] = Endpoint(f"tcp://127.0.0.1:{7000 + number}")
        self._busy_before: dict[NodeId, int] = {}
        """Their CPU time when the job began."""
        self.world.network.get_latency_ns = self._get_latency_ns
        self._rng = stream(fleet.seed, "volunteers")
        self._add_submitter(configure(config))
        for number, name in enumerate(fleet.names):
            self.add(name, (cheats or {}).get(number))

    def add(self, name: NodeId, cheat: SimulatedCheat | None = None) -> None:
        """Add a machine, which comes as `Fleet.churn` says, or at once."""
        fleet = self.fleet
        rng = stream(self.fleet.seed, f"volunteer/{name}")
        rate = fleet.rate_of(name)
        listen = self._listens.get(name)
        speed: CpuSpeed = DisturbedSpeed(rate, rng) if fleet.disturbed else SteadySpeed(rate)
        self._delays[name] = int(draw_lognormal(self._rng, fleet.rtt_ns, fleet.rtt_sigma) / 2)

        def boot(incarnation: int, disk: list[Record], rng: random.Random) -> Node:
            rates = {record.kernel: record.per_s for record in disk if isinstance(record, Rate)}
            peer = self._make_peer(name, incarnation, rng, rates)
            if fleet.is_invited:
                peer.attach(_InvitedRoles(name, self._get_role))
            return peer

        def make_cpu() -> Cpu:
            known_hits = {PARAMS: self.known_hits}
            one = self.volunteers[name]
            if cheat is not None:
                one.cpu = CheatingCpu(fleet.slots, speed, known_hits, cheat, fleet.seed, name)
            elif gpu_rate := fleet.gpu_rate_of(name):
                one.cpu = GpuMachine(fleet.slots, speed, known_hits, gpu_rate)
            else:
                one.cpu = Cpu(fleet.slots, speed, known_hits)
            return one.cpu

        machine = self.world.add(name, boot, make_cpu, listen, starts=False)
        machine.thread = ProtocolThread(fleet.cost_factor) if listen else None
        one = self.volunteers[name] = _Volunteer(name, speed, machine)
        now = self.world.now
        spread_ns = fleet.peers * JOIN_NS if fleet.is_invited else SECOND
        joins_at = now if listen else now + rng.randrange(spread_ns)
        stays = iter([(joins_at, NEVER)])
        if fleet.churn is not None and not listen:
            drawn = fleet.churn.stays(stream(fleet.seed, f"churn/{name}"))
            origin = joins_at if fleet.is_invited else now
            stays = ((origin + since, origin + to) for since, to in drawn)
        self._plan_stay(one, stays)

    def kill(self, at: int, name: NodeId) -> None:
        """Switch a machine off at `at`. It does not return."""
        one = self.volunteers[name]

        def end(_node: object, now: int) -> list[Effect]:
            self._remove(one, now)
            return []

        self.world.call(at, name, end)

    def run(self, until: int, look: Callable[[Volunteers], None] = lambda _scenario: None) -> FleetRun:
        """Simulate until the job has ended, or is `until` old. `look` is called regularly. Return the results."""
        step = max(1, until // LOOKS)
        job_at = self.fleet.job_at
        if self.world.now < job_at:
            self.world.run(job_at)
            self._busy_before = self.read_busy_ns()
        until += job_at
        while self.ended is None and self.world.now < until:
            self.world.run(min(until, self.world.now + step))
            look(self)
        return self.outcome()

    def outcome(self) -> FleetRun:
        """Return the results by now."""
        at = self.ended_at if self.ended is not None else self.world.now
        elapsed_ns = at - self.fleet.job_at
        busy = [ns - self._busy_before.get(name, 0) for name, ns in self.read_busy_ns().items()]
        return FleetRun(
            fleet=self.fleet,
            status=self.ended.status if self.ended is not None else "open",
            size=self.job.size,
            done=self.count_done(),
            hashed=sum(self.count_hashed(name) for name in self.volunteers),
            capacity=sum(self.capacity(name, at) for name in self.volunteers),
            elapsed_ns=elapsed_ns,
            departures=self.world.counts["crashes"],
            messages=self.world.network.sent,
            steps=self.world.steps,
            digest=self.world.transcript.digest,
            hub_cores=max(busy) / max(elapsed_ns, 1) if busy else None,
        )

    def count_done(self) -> int:
        """Return how many integers are done, as the submitter knows."""
        return self.submitter.coordinator.ledger.done.measure

    def capacity(self, name: NodeId, until: int) -> int:
        """Return how many integers a machine could have searched by then, while it was there."""
        one = self.volunteers[name]
        there = [(max(since, self.fleet.job_at), min(to, until)) for since, to in one.stays]
        there = [(since, to) for since, to in there if since < to]
        gpu = SteadySpeed(self.fleet.gpu_rate_of(name))
        return sum(one.speed.count_tests(*stay) * self.fleet.slots + gpu.count_tests(*stay) for stay in there)

    def count_hashed(self, name: NodeId) -> int:
        """Return how many integers a machine has searched."""
        one = self.volunteers[name]
        return one.hashed + (one.cpu.count_hashed(self.world.now) if one.cpu is not None else 0)

    def count_reported(self, name: NodeId) -> int:
        """Return how many integers a machine has searched, as the coordinator believes."""
        worker = self.submitter.coordinator.supervisor.workers.find_author(name)
        return worker.tested - worker.passed_on if worker is not None else 0

    def read_busy_ns(self) -> dict[NodeId, int]:
        """Return the CPU time that each reachable machine has spent on messages."""
        threads = {name: self.world.machines[name].thread for name in self._listens}
        return {name: thread.busy_ns for name, thread in threads.items() if thread is not None}

    # -- machines

    def _make_peer(self, name: NodeId, incarnation: int, rng: random.Random, rates: dict[str, float]) -> Peer:
        listen = self._listens.get(name, "")
        dialled = [] if listen == HUB else [HUB]
        config = self.peer_config
        if self.fleet.gpu_rate_of(name):
            devices = DeviceConfig(((DEVICE, "simulated"),), frozenset({KERNEL}))
            config = replace(config, worker=replace(config.worker, devices=devices))
        return Peer(name, incarnation, listen, "", dialled, config, rng, rates)

    def _get_latency_ns(self, src: NodeId, to: NodeId) -> int:
        """Return the latency of the farther end: the submitter and the reachable machines are near the backbone."""
        is_from_hub = src in self._listens and to != SUBMITTER
        farther = to if src == SUBMITTER or is_from_hub else src
        return self._delays[farther]

    def _get_role(self, node: NodeId) -> GridRole:
        return GridRole.SUBMITTER if node == SUBMITTER or node in self._listens else GridRole.WORKER

    def _plan_stay(self, one: _Volunteer, stays: Iterator[tuple[int, int]]) -> None:
        """Schedule the next stay of a machine, which leaves without a message, and then the stays after it."""
        since, to = next(stays)
        one.stays.append((since, to))
        self.world.start(since, one.name)

        def leave(_node: object, now: int) -> list[Effect]:
            self._remove(one, now)
            self._plan_stay(one, stays)
            return []

        if to < NEVER:
            self.world.call(to, one.name, leave)

    def _remove(self, one: _Volunteer, now: int) -> None:
        since, _ = one.stays[-1]
        one.stays[-1] = since, now
        if one.cpu is not None:
            one.hashed += one.cpu.count_hashed(now)
            one.cpu = None
        self.world.crash(one.machine)

    def _add_submitter(self, config: SubmitterConfig) -> None:
        is_invited = self.fleet.is_invited

        def boot(incarnation: int, _disk: list[Record], rng: random.Random) -> Node:
            about = self.job, self.known_hits.oracle, config, rng
            self.submitter = Submitter(SUBMITTER, incarnation, "", [HUB] if is_invited else [], *about)
            return self.submitter

        machine = self.world.add(
            SUBMITTER, boot, lambda: Cpu(0, 1.0, {}), None if is_invited else HUB, starts=False
        )
        machine.thread = ProtocolThread(self.fleet.cost_factor) if is_invited else None
        self.world.start(self.fleet.job_at, SUBMITTER)

    def _on_event(self, node: NodeId, event: Event) -> None:
        if isinstance(event, JobEnded):
            self.ended = event
            self.ended_at = self.world.now
            self.world.halt()
        if isinstance(event, WorkerAccused):
            self.accused.append(event.node)
        for watch in self.watchers:
            watch(node, event)
