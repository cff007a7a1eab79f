"""Simulates peers, and submitters with a job each, with faults.

The seed also decides which peers each node knows. If submitters reach only some peers, these pass the jobs on to
others. First, while there are faults, results are checked for safety. Then, without faults, all jobs must finish.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum

from tests.sim_harness.fault_mixes import (
    FAULT_MIX,
    draw_faults,
    need_no_recovery,
)
from tests.sim_harness.grid_checks import GridChecks, JobChecker, RecoveryChecks
from tests.sim_harness.lease_faults import LeaseFaults
from tests.sim_harness.lending import FULLY, draw_lendings
from tests.sim_harness.scenario import ScenarioOutcome, report_failure
from zlb.core.config import CoordinatorConfig, Method, PeerConfig, SubmitterConfig, WorkerConfig
from zlb.core.effects import Effect
from zlb.core.events import Event
from zlb.core.ids import Endpoint, JobId, NodeId, Span
from zlb.core.limits import MS, SECOND
from zlb.core.message import Message
from zlb.core.node import Node
from zlb.core.timers import NEVER
from zlb.core.work import Rate, Record, SearchJob, StopRule
from zlb.nodes.peer import Peer
from zlb.nodes.submitter import Submitter
from zlb.sim.engine.cpu import Cpu
from zlb.sim.engine.faults import Faults, stream
from zlb.sim.engine.known_hits import KnownHits
from zlb.sim.engine.network import SimulatedConnection
from zlb.sim.engine.world import SimulatedMachine, World, WorldObserver

RECOVERY_NS = 120 * SECOND
"""How long jobs may take after the last fault, in addition to their work: longer than any timeout."""
CHECK_NS = 250 * MS
"""The time between two checks of every ledger."""

STEP_NS = 2 * SECOND
"""How long it may take until the next peer of a chain has work, not counting the time until it is offered, ..."""
STEP_DELAYS = 10
"""... and to this many times the greatest latency."""

Tamper = Callable[[Node], None]
"""Changes a node that was just made. Tests plant bugs with it, to see that checks find them."""
RULES = StopRule.FIRST, StopRule.LOWEST, StopRule.COUNT, StopRule.ALL
"""Tests of the ranked rules replace these, so that other seeds keep their jobs."""


class Topology(StrEnum):
    """Which nodes know which others, and dial them."""

    FULL = "full"
    """Each peer knows all before it; submitters know all."""
    CHAIN = "chain"
    """Each peer knows the one before it; submitters know the first."""
    STAR = "star"
    """Each peer knows the first, or one that knows the first; submitters know the first."""
    RANDOM = "random"
    """Each peer knows one or two before it; submitters know the first, and perhaps another."""


@dataclass(frozen=True, slots=True)
class KnownNodes:
    """The numbers of the peers that each peer and the submitters know, and after how long peers pass a job on."""

    topology: Topology
    peers: tuple[tuple[int, ...], ...]
    submitters: tuple[int, ...]
    offer_ns: int
    sublease_ns: int


def draw_known_nodes(seed: int, count: int, topology: Topology | None = None) -> KnownNodes:
    """Draw which of `count` peers know each other. Half of all grids are `FULL`."""
    rng = stream(seed, "topology")
    others = [Topology.CHAIN, Topology.STAR, Topology.RANDOM]
    drawn = rng.choice([Topology.FULL] * len(others) + others)
    topology = topology or drawn
    offer_ns, sublease_ns = rng.choice([0, 200 * MS, 2 * SECOND]), rng.choice([200 * MS, 2 * SECOND])
    reached: tuple[int, ...] = (0,)
    match topology:
        case Topology.FULL:
            known = [tuple(range(i)) for i in range(count)]
            reached, offer_ns, sublease_ns = tuple(range(count)), 2 * SECOND, 2 * SECOND
        case Topology.CHAIN:
            known = [(i - 1,) if i else () for i in range(count)]
        case Topology.STAR:
            inner = -(-count // 2)
            known = [
                () if not i else (0,) if i < max(inner, 2) else (1 + i % (inner - 1),) for i in range(count)
            ]
        case Topology.RANDOM:
            known = [tuple(sorted(rng.sample(range(i), min(i, rng.choice([1, 2]))))) for i in range(count)]
            reached = tuple(sorted({0, rng.randrange(count)}))
    return KnownNodes(topology, tuple(known), reached, offer_ns, sublease_ns)


@dataclass(frozen=True, slots=True)
class Checking:
    """How results are checked. The first `copies` peers never leave, so that there is always a quorum."""

    verify: Method = Method.SHARES
    copies: int = 1


def draw_checking(seed: int, known_nodes: KnownNodes) -> Checking:
    """Draw how results are checked: by a quorum only if submitters reach enough peers, else by spot checks."""
    rng = stream(seed, "checking")
    method, copies = rng.choice([Method.SPOT, Method.QUORUM, Method.QUORUM]), rng.choice([2, 2, 3])
    if method is Method.SPOT or known_nodes.topology is not Topology.FULL or len(known_nodes.peers) < copies:
        return Checking(Method.SPOT)
    return Checking(method, copies)


class ReorderingWorld(World):
    """A world in which some messages are late, so that others, which were sent later, arrive before them."""

    def _deliver(
        self,
        delay: int,
        src: NodeId,
        receiver: NodeId,
        message: Message,
        connection: SimulatedConnection | None,
    ) -> None:
        faults, rng = self.faults, self._fault_rng
        if faults is not None and rng.random() < faults.late:
            self.counts["late"] += 1
            delay += rng.randint(MS, faults.late_ns_max)
        super()._deliver(delay, src, receiver, message, connection)


@dataclass(frozen=True, slots=True)
class Outcome(ScenarioOutcome):
    faults: Faults
    ended: dict[JobId, str]
    recomputed: int
    topology: Topology
    tested: dict[NodeId, int] = field(default_factory=dict)
    """The number of integers that each peer has searched since its last start. Those that are down are missing."""
    sent: int = 0
    """The number of messages, of which some were `lost`, and some `late`."""
    lost: int = 0
    late: int = 0
    kept: int = 0
    """The number of reports whose senders were told that they are kept."""
    subjobs: int = 0
    checking: Checking = Checking()

    def details(self) -> list[str]:
        ended = [f"{job}={status}" for job, status in self.ended.items()]
        messages = f"{self.topology} {self.sent} sent {self.lost} lost {self.late} late"
        return [*ended, messages, f"{self.recomputed} again, {self.subjobs} subjobs"]


def run(
    seed: int,
    tamper: Tamper | None = None,
    faults: Faults | None = None,
    topology: Topology | None = None,
    honest: bool = True,
    checked: bool = False,
    lent_fully: bool = False,
) -> Outcome:
    """Simulate the grid of `seed` until all jobs have ended. Raises `ScenarioFailure` if a check fails.

    The seed decides about `faults` and `topology` if they are not given. Without `honest`, `tamper` makes some peers
    cheat. If `checked`, some of the work is searched again, see `draw_checking`. With cheats, or if `lent_fully`, no
    peer rests or is throttled.
    """
    grid = _Grid(
        seed, tamper, faults or draw_faults(seed), topology, honest, checked, lent_fully or not honest
    )
    with report_failure(grid.world, grid.known_nodes, grid.checking, grid.lendings):
        return grid.run()


class _Observers(WorldObserver):
    """Passes messages and steps to several observers."""

    def __init__(self, *observers: WorldObserver) -> None:
        self._observers = observers

    def on_message(self, machine: SimulatedMachine, src: NodeId, message: Message) -> None:
        for observer in self._observers:
            observer.on_message(machine, src, message)

    def on_step(self, machine: SimulatedMachine, effects: list[Effect]) -> None:
        for observer in self._observers:
            observer.on_step(machine, effects)


class _Grid:
    def __init__(
        self,
        seed: int,
        tamper: Tamper | None,
        faults: Faults,
        topology: Topology | None,
        honest: bool,
        checked: bool,
        lent_fully: bool,
    ) -> None:
        self.seed, self.faults, self.tamper = seed, faults, tamper
        self.lasts = faults is FAULT_MIX
        """Whether there are faults until all jobs have ended."""
        kind = ReorderingWorld if faults.late else World
        self.world = kind(seed, faults, self._on_event)
        self.checks = GridChecks(self.world, faults, honest)
        self.known_hits: dict[bytes, KnownHits] = {}
        rng = stream(seed, "grid")
        self.endpoints = [Endpoint(f"tcp://127.0.0.1:{7001 + i}") for i in range(rng.choice([1, 2, 3, 5]))]
        self.known_nodes = draw_known_nodes(seed, len(self.endpoints), topology)
        self.checking = draw_checking(seed, self.known_nodes) if checked else Checking()
        peers = len(self.endpoints)
        self.lendings = draw_lendings(seed, peers, peers if lent_fully else self.checking.copies)
        self._is_lent_fully = set(self.lendings) == {FULLY}
        self._lasting = self.checking.copies if self._is_lent_fully else peers
        """So many peers never leave. Otherwise the last ones are needed, and the hubs that lead to them."""
        permanent = [NodeId(f"p{i}") for i in range(self._lasting)]
        self.world.observer = _Observers(self.checks, RecoveryChecks(), LeaseFaults(self.world, permanent))
        self._lasting_rate = 0.0
        for i, endpoint in enumerate(self.endpoints):
            known = [self.endpoints[other] for other in self.known_nodes.peers[i]]
            self._add_peer(NodeId(f"p{i}"), endpoint, known, rng)
        for i in range(rng.choice([1, 1, 2])):
            self._add_submitter(NodeId(f"s{i}"), rng, mortal=i == 0)

    def _on_event(self, node: NodeId, event: Event) -> None:
        self.checks.on_event(node, event)

    def run(self) -> Outcome:
        faults_end_ns, world = self.faults.end_ns, self.world
        while world.now < faults_end_ns + self._recovery_ns and not self._is_over():
            world.run(world.now + CHECK_NS)
            for machine in world.machines.values():
                if isinstance(machine.node, Submitter):
                    machine.node.coordinator.ledger.check()
            done = self.lasts and not self._list_pending()
            if world.faults is not None and (done or world.now >= faults_end_ns):
                world.end_faults()
        self._check_progress()
        if need_no_recovery(self.faults) and self._is_lent_fully:
            self._check_efficiency()
        ended = {job: checker.ended for job, checker in self.checks.jobs.items()}
        return Outcome.from_world(
            world,
            faults=self.faults,
            ended={job: end.status if end else "orphaned" for job, end in ended.items()},
            recomputed=sum(end.recomputed for end in ended.values() if end),
            topology=self.known_nodes.topology,
            tested={peer.me: peer.worker.tested for peer in self._peers()},
            sent=world.network.sent,
            lost=world.network.lost,
            late=world.counts["late"],
            kept=self.checks.kept,
            subjobs=len(self.checks.subjobs),
            checking=self.checking,
        )

    @property
    def _recovery_ns(self) -> int:
        """How long jobs may take after the last fault. One peer may have to do everything alone."""
        size = sum(checker.job.size for checker in self.checks.jobs.values())
        return RECOVERY_NS + int(size / self._lasting_rate * SECOND)

    def _peers(self) -> list[Peer]:
        return [at.node for at in self.world.machines.values() if isinstance(at.node, Peer)]

    def _check_efficiency(self) -> None:
        """Check that nothing was searched twice, except on purpose, and that every peer had work if jobs took long."""
        ends = [checker.ended for checker in self.checks.jobs.values()]
        once = self.checking.verify is Method.SHARES
        for end in ends if once else ():
            recomputed = end.recomputed if end else 0
            assert recomputed == 0, (
                f"{recomputed} integers of {end.job if end else ''} leased twice without a need"
            )
        if once and all(end is not None and end.status in ("complete", "exhausted") for end in ends):
            tested = sum(peer.worker.tested for peer in self._peers())
            size = sum(checker.job.size for checker in self.checks.jobs.values())
            assert tested == size, f"{tested} integers were searched without a need for recovery, of {size}"
        step_ns = self.known_nodes.offer_ns + STEP_NS + STEP_DELAYS * self.faults.delay_ns_max
        enough_ns = len(self.endpoints) * step_ns
        if any(end is not None and end.elapsed_ns > enough_ns for end in ends):
            idle = [peer.me for peer in self._peers() if not peer.worker.tested]
            assert not idle, (
                f"{idle} had no work in {enough_ns / SECOND} s, though no peer failed: {self.known_nodes}"
            )

    def _is_over(self) -> bool:
        """Return whether faults are over, and all jobs have ended or have lost their submitter."""
        return self.world.faults is None and not self._list_pending()

    def _list_pending(self) -> list[str]:
        """Return descriptions of everything that is not finished."""
        pending = []
        for name, machine in self.world.machines.items():
            match machine.node:
                case Peer() as peer if peer.worker.jobs:
                    pending.append(f"{name} holds jobs {peer.worker.jobs}")
                case Submitter() as submitter:
                    ledger = submitter.coordinator.ledger
                    pending.append(f"{name}: {ledger.done.measure} of {ledger.wanted.measure} done")
        return pending

    def _check_progress(self) -> None:
        pending = self._list_pending()
        assert not pending, f"no end in {self._recovery_ns // SECOND} s without faults: {'; '.join(pending)}"

    def _add_peer(self, name: NodeId, at: Endpoint, known: list[Endpoint], rng: random.Random) -> None:
        slots, rate = rng.choice([1, 2, 4]), rng.choice([2e3, 1e4, 5e4])
        offer_ns, sublease_ns = self.known_nodes.offer_ns, self.known_nodes.sublease_ns
        links = PeerConfig().links if self.known_nodes.topology is Topology.FULL else 0
        worker = WorkerConfig(slots=slots, offer_ns=offer_ns, sublease_ns=sublease_ns)
        config = PeerConfig(links=links, worker=worker)
        known_hits = self.known_hits
        number = int(name[1:])
        lending = self.lendings[number]
        if lending.share < 1 and self.checking.verify is Method.QUORUM:
            self.checks.may_stall.add(name)

        def boot(incarnation: int, disk: list[Record], rng: random.Random) -> Node:
            rates = {record.kernel: record.per_s for record in disk if isinstance(record, Rate)}
            lending.on_boot(self.world, name)
            about = name, incarnation, at, at, known, config, rng, rates
            return self._tamper_with(Peer(*about, lambda _kernel, params, _spans: known_hits[params].oracle))

        self.world.add(name, boot, lambda: lending.make_cpu(slots, rate, self.known_hits), listen=at)
        if number == self.lendings.index(FULLY):  # never leaves, so that jobs can be finished
            self._lasting_rate = slots * rate
        elif rng.random() < self.faults.leaves:
            stops_at = rng.randint(0, min(self.faults.end_ns, 10 * SECOND))
            if number < self._lasting:
                return
            self.world.call(stops_at, name, lambda node, now: node.on_stop(now))

    def _add_submitter(self, name: NodeId, rng: random.Random, mortal: bool) -> None:
        job, known_hits = _draw_job(JobId(f"j{name}"), rng)
        self.known_hits[job.params] = known_hits
        self.checks.jobs[job.id] = JobChecker(job, known_hits, self.checking.copies)
        chunk_ns = rng.choice([20 * MS, 200 * MS, SECOND, 5 * SECOND])
        verify, copies = self.checking.verify, self.checking.copies
        first_count = rng.choice([1, 1024])
        coordinator = CoordinatorConfig(
            verify=verify, copies=copies, chunk_ns=chunk_ns, first_count=first_count
        )
        explore = self.known_nodes.topology is Topology.FULL
        config = SubmitterConfig(coordinator=coordinator, connect_ns=NEVER, explore=explore)
        known = [self.endpoints[number] for number in self.known_nodes.submitters]

        def boot(incarnation: int, disk: list[Record], rng: random.Random) -> Node:
            submitter = Submitter(name, incarnation, "", known, job, known_hits.oracle, config, rng)
            return self._tamper_with(submitter)

        machine = self.world.add(name, boot, lambda: Cpu(0, 1.0, {}), crashes=False, returns=False)
        if mortal and rng.random() < self.faults.submitter_dies:
            dies_at = rng.randint(0, self.faults.end_ns)
            self.world.call(dies_at, name, lambda node, now: self.world.crash(machine) or [])  # type: ignore[func-returns-value]

    def _tamper_with(self, node: Node) -> Node:
        if self.tamper is not None:
            self.tamper(node)
        return node


def _draw_job(job_id: JobId, rng: random.Random) -> tuple[SearchJob, KnownHits]:
    base = rng.choice([0, 1000, (1 << 32) - 5000, (1 << 64) - 400_000])
    size = rng.choice([1, 100, 20_000, 200_000])
    size = min(size, (1 << 64) - base)
    spans: tuple[Span, ...] = ((base, base + size),)
    if size > 1000 and rng.random() < 0.3:
        cut = base + rng.randrange(100, size - 100)
        spans = ((base, cut), (cut + 50, base + size))
    hits = sorted({base + rng.randrange(size) for _ in range(rng.choice([0, 1, 5, 50, 2000]))})
    if rng.random() < 0.1:
        hits = list(range(base, base + min(size, 10_000)))
    rule = rng.choice(RULES)
    wanted = {StopRule.COUNT: rng.choice([2, 5])}.get(rule, 0 if rule.covers_range else 1)
    return SearchJob(job_id, "sha256", job_id.encode(), spans, rule, wanted), KnownHits(hits)
