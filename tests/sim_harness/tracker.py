"""Simulates trackers, peers that coordinate their jobs, and clients, with faults.

While there are faults, every step is checked for safety. Then, without faults, all jobs must end as their rules say.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import TypeVar

from tests.sim_harness.fault_mixes import (
    draw_faults,
    need_no_recovery,
)
from tests.sim_harness.partitions import Partitions
from tests.sim_harness.scenario import ScenarioOutcome, report_failure
from tests.sim_harness.tracker_checks import ObservedPeer, TrackerChecks
from tests.sim_harness.tracker_clients import TrackerUser, WatchedJob
from tests.sim_harness.tracker_jobs import DrawnJob, draw_job
from tests.support.replica_records import fold
from zlb.core.config import Method, PeerConfig, RaftConfig, WorkerConfig
from zlb.core.effects import Effect
from zlb.core.events import Answered, Event
from zlb.core.ids import Endpoint, JobId, NodeId
from zlb.core.limits import MS, SECOND
from zlb.core.message import Message
from zlb.core.node import Node
from zlb.core.replica import Configuration, ReplicaRecord, Saved
from zlb.core.work import Contacts, Rate, Record, StopRule
from zlb.nodes.client import Client
from zlb.nodes.peer import Peer
from zlb.nodes.tracker import Tracker
from zlb.protocols.tracker.cluster_start import make_first_snapshot
from zlb.protocols.tracker.commands import Status, Submit
from zlb.protocols.tracker.registry import Registry
from zlb.sim.engine.cpu import Cpu
from zlb.sim.engine.faults import Faults, stream
from zlb.sim.engine.known_hits import KnownHits
from zlb.sim.engine.world import World
from zlb.wire.tracker_messages import Heartbeat, Roster

RECOVERY_NS = 120 * SECOND
"""How long jobs may take after the last fault: far longer than they take without faults."""
STEP_NS = 50 * MS
"""The time between two steps, in which users may ask for something."""
RESUME_STEPS = 100
"""The number of steps between two searches for jobs that a dead user has paused."""
CHECK_STEPS = 5
"""The number of steps between two checks of every ledger."""
ALONE_NS_MAX = 8 * SECOND
"""The longest isolation of a node. Others may take it for dead."""
LINKED_NS = 10 * SECOND
"""How long a peer may take to dial a new coordinator."""
MOVING = 0.3
"""The share of peers that listen at another port after each start, as with port *."""
MILD = 0.3
"""The share of seeds in which the only faults are coordinators that die or leave."""


@dataclass(frozen=True, slots=True)
class TrackedOutcome(ScenarioOutcome):
    ended: dict[JobId, str]
    epochs: int
    """The highest epoch of any job."""
    tested: int
    again: int
    """How many more integers were searched than the finished jobs have."""

    def details(self) -> list[str]:
        ended = [f"{job}={status}" for job, status in self.ended.items()]
        return [*ended, f"{self.epochs} epochs, {self.again} again"]


NodeT = TypeVar("NodeT")


def run(seed: int) -> TrackedOutcome:
    """Simulate the trackers of `seed` until all jobs have ended. Raises `ScenarioFailure` if a check fails."""
    scenario = _TrackerScenario(seed)
    with report_failure(scenario.world):
        return scenario.run()


def run_takeover(seed: int, isolates: bool = False) -> TrackedOutcome:
    """Like `run`, with one aimed fault: a busy coordinator crashes, or with `isolates` is replaced unawares."""
    scenario = _TakeoverScenario(seed, isolates)
    with report_failure(scenario.world):
        return scenario.run()


def draw_tracker_faults(seed: int) -> Faults:
    """Draw the faults. Crashes per effect are rarer than in `draw_faults`, as trackers have many more effects."""
    rng = stream(seed, "weather/tracked")
    faults = replace(
        draw_faults(seed),
        crash=rng.choice([0.0, 0.0, 0.0002, 0.001]),
        end_ns=rng.choice([5, 10, 20]) * SECOND,
        submitter_dies=rng.choice([0.0, 0.0, 0.5]),
        sync_ns_max=rng.choice([0, 2 * MS, 20 * MS, 200 * MS]),
        sync_fails=rng.choice([0.0, 0.0, 0.01]),
        sync_blocks=rng.random() < 0.5,
    )
    if rng.random() < MILD or need_no_recovery(faults):
        faults = replace(
            faults, crash=0, pause=0, submitter_dies=0, loss=0, delay_ns_max=20 * MS, sync_ns_max=0
        )
        leaves, restart_ns_max = rng.choice([0.0, 0.3]), rng.choice([100 * MS, 15 * SECOND, 15 * SECOND])
        faults = replace(faults, sync_fails=0, double=0, leaves=leaves, restart_ns_max=restart_ns_max)
    return faults


class Isolation:
    """Isolates single nodes: from all others, in one or both directions, or from `trackers` only."""

    def __init__(self, trackers: list[NodeId]) -> None:
        self._trackers = trackers
        self._drops_sent: dict[NodeId, int] = {}
        self._drops_received: dict[NodeId, int] = {}
        self._severed: dict[NodeId, int] = {}

    def begin(self, name: NodeId, until: int, rng: random.Random) -> None:
        """Isolate a node in a random way."""
        for cut in rng.choice(
            [
                [self._severed],
                [self._drops_sent],
                [self._drops_received],
                [self._drops_sent, self._drops_received],
            ]
        ):
            cut[name] = until

    def heal(self) -> None:
        """End all isolations."""
        self._drops_sent, self._drops_received, self._severed = {}, {}, {}

    def cut(self, now: int, src: NodeId, to: NodeId) -> bool:
        """Return whether messages from `src` to `to` are lost now."""
        cuts = [(self._drops_sent, src), (self._drops_received, to)]
        cuts += [(self._severed, src)] if to in self._trackers else []
        cuts += [(self._severed, to)] if src in self._trackers else []
        return any(cut.get(name, 0) > now for cut, name in cuts)


class _TrackerScenario:
    TRACKER_COUNTS, USER_COUNTS, PEER_RANGE = (1, 3, 3, 3, 5), (1, 2, 3), (2, 5)
    RATES, SLOTS = (2e3, 1e4, 5e4), (1, 2, 4)
    _draw_faults, _draw_job = staticmethod(draw_tracker_faults), staticmethod(draw_job)

    def __init__(self, seed: int) -> None:
        self.seed, self.faults = seed, self._draw_faults(seed)
        self._rng = rng = stream(seed, "tracked")
        self.mild = not (self.faults.crash or self.faults.pause or self.faults.loss)
        self.mild &= self.faults.delay_ns_max <= 20 * MS
        self.kills = rng.choice([0.0, 0.01, 0.03] if self.mild else [0.0, 0.005, 0.02])
        """Probability at each step that a coordinator dies or is isolated."""
        self.fair = self.mild and not self.kills and not self.faults.leaves
        self.world = World(seed, self.faults, self._on_event)
        users = [NodeId(f"c{i}") for i in range(rng.choice(self.USER_COUNTS))]
        self.jobs = {
            job: self._draw_job(job, rng, self.faults.end_ns)
            for name in users
            for job in [JobId(f"{name}j{number}") for number in range(rng.choice([1, 1, 2]))]
        }
        self.known_hits = {drawn.spec.params: drawn.known_hits for drawn in self.jobs.values()}
        self.checkers = {drawn.spec.params: drawn.oracle() for drawn in self.jobs.values()}
        self.checks = self.world.observer = TrackerChecks(self.world, self.jobs, self.mild)
        self.trackers = {
            NodeId(f"t{i}"): Endpoint(f"tcp://127.0.0.1:{7101 + i}")
            for i in range(rng.choice(self.TRACKER_COUNTS))
        }
        self.peers = [NodeId(f"p{i}") for i in range(rng.randint(*self.PEER_RANGE))]
        self._coordinated: dict[tuple[JobId, int], int] = {}
        """The time, after the last fault, since which a job has had the coordinator of that epoch."""
        self.users = {name: self._make_user(name) for name in users}
        names = [*self.trackers, *self.peers]
        self.partitions = Partitions(names, stream(seed, "partitions"))
        self.parts = not self.mild and rng.random() < 0.5
        self.isolation = Isolation(list(self.trackers))
        self.world.network.is_cut = self._is_cut
        self._add_trackers()
        for number, name in enumerate(self.peers):
            self._add_peer(name, number)
        for name in users:
            self._add_client(name)

    # -- running

    def run(self) -> TrackedOutcome:
        """Simulate with faults, then without; then check the results."""
        world, faults_end_ns = self.world, self.faults.end_ns
        while world.now < faults_end_ns:
            self._step()
            if self.parts:
                self.partitions.change(world.now)
            self._disturb()
        world.end_faults()
        self.partitions.heal()
        self.isolation.heal()
        while world.now < faults_end_ns + RECOVERY_NS and self._list_pending():
            if (world.now - faults_end_ns) // STEP_NS % RESUME_STEPS == 0:
                self._resume_all()
            self._step()
            self._check_links()
        pending = self._list_pending()
        assert not pending, f"no progress in {RECOVERY_NS // SECOND} s without faults: {'; '.join(pending)}"
        return self._check_results()

    def _step(self) -> None:
        world = self.world
        world.run(world.now + STEP_NS)
        for user in self.users.values():
            if world.machines[user.name].node is not None:
                for step in user.steps(world.now):
                    world.call(world.now, user.name, step)
        if world.now // STEP_NS % CHECK_STEPS == 0:
            self.checks.check_ledgers()

    def _check_links(self) -> None:
        """Check that coordinators are linked with all peers some time after the last fault: else these would idle."""
        peers, world = dict(self._list_nodes(Peer)), self.world
        for job, entry in self._get_registry().open_jobs.items():
            coordinator = NodeId(entry.coordinator)
            since = self._coordinated.setdefault((job, entry.epoch), world.now)
            if (
                coordinator in peers
                and peers[coordinator].neighbours.listen
                and world.now - since > LINKED_NS
            ):
                idle = [name for name, peer in peers.items() if not peer.neighbours.is_linked(coordinator)]
                assert idle in ([], [coordinator]), (
                    f"{idle} have no link with {coordinator}, which coordinates {job}"
                )

    def _disturb(self) -> None:
        """Now and then, let a coordinator or a leader crash, or isolate it."""
        if self._rng.random() >= self.kills:
            return
        registry = self._get_registry()
        coordinators = list(dict.fromkeys(entry.coordinator for entry in registry.open_jobs.values()))
        leaders = [name for name, tracker in self._list_nodes(Tracker) if tracker.replica.leader is not None]
        victims = [NodeId(name) for name in coordinators if name] if self.mild else leaders + self.peers
        if not self.mild and coordinators and coordinators[0] and self._rng.random() < 0.5:
            victims = [NodeId(coordinators[0])]
        if not victims:
            return
        victim, until = self._rng.choice(victims), self.world.now + self._rng.randint(0, ALONE_NS_MAX)
        if self.mild or self._rng.random() < 0.5:
            if self.world.machines[victim].node is not None:
                self.world.counts["kills"] += 1
                self.world.crash(self.world.machines[victim])
            return
        self.world.counts["isolations"] += 1
        self.isolation.begin(victim, until, self._rng)

    def _is_cut(self, src: NodeId, receiver: NodeId) -> bool:
        return self.isolation.cut(self.world.now, src, receiver) or self.partitions.cut(src, receiver)

    def _resume_all(self) -> None:
        """Let the first user, who never dies, resume the jobs that a dead one has paused.

        This is repeated, as a pause may arrive late (seed 3145).
        """
        first = next(iter(self.users.values()))
        for job, entry in self._get_registry().open_jobs.items():
            owner = next(one for one in self.users.values() if any(job == w.drawn.spec.job for w in one.jobs))
            if entry.status is Status.PAUSED and self.world.machines[owner.name].node is None:
                self.world.call(self.world.now, first.name, first.resume(job))

    def _on_event(self, name: NodeId, event: Event) -> None:
        if isinstance(event, Answered) and name in self.users:
            self.users[name].on_answered(event)

    # -- views

    def _list_nodes(self, kind: type[NodeT]) -> list[tuple[NodeId, NodeT]]:
        return [(name, at.node) for name, at in self.world.machines.items() if isinstance(at.node, kind)]

    def _get_registry(self) -> Registry:
        """Return the registry of the tracker that has applied the most entries."""
        trackers = [tracker for _, tracker in self._list_nodes(Tracker)]
        best = max(trackers, key=lambda tracker: tracker.replica.committed, default=None)
        return Registry() if best is None else best.registry

    def _list_pending(self) -> list[str]:
        """Return descriptions of everything that is not finished."""
        pending = [f"{job} is {entry.status}" for job, entry in self._get_registry().open_jobs.items()]
        committed = {tracker.replica.committed for _, tracker in self._list_nodes(Tracker)}
        if len(self._list_nodes(Tracker)) < len(self.trackers) or len(committed) > 1:
            pending.append(f"trackers have applied {committed}")
        for name, peer in self._list_nodes(Peer):
            if peer.worker.jobs or peer.coordinators.jobs or not peer.worker.drained:
                pending.append(f"{name} holds {peer.worker.jobs}, coordinates {peer.coordinators.jobs}")
        for name, user in self.users.items():
            if self.world.machines[name].node is not None:
                pending += [f"{name} watches {job.drawn.spec.job}" for job in user.jobs if not job.is_over]
        return pending

    def _check_results(self) -> TrackedOutcome:
        registry, checks, world = self._get_registry(), self.checks, self.world
        checks.check_ledgers()
        for job, entry in registry.jobs.items():
            drawn = self.jobs[job]
            drawn.check_end(entry)
            if entry.spec.certified:
                drawn.check_evidence(entry, registry.evidence[job])
            if self.fair and entry.status in (Status.COMPLETE, Status.EXHAUSTED):
                searched, most = checks.searched[job], drawn.size + checks.twice[job]
                assert drawn.size <= entry.tested <= searched <= most, (
                    f"without faults {searched} of {drawn.size} were searched, {entry.tested} counted"
                )
                assert entry.epoch == 1 and entry.recomputed <= checks.twice[job], (
                    f"epoch {entry.epoch} without faults"
                )
        for name, user in self.users.items():
            if world.machines[name].node is not None:
                for watched in user.jobs:
                    watched.check()
        whole = [
            job for job, entry in registry.jobs.items() if entry.status in (Status.COMPLETE, Status.EXHAUSTED)
        ]
        return TrackedOutcome.from_world(
            self.world,
            ended={job: str(entry.status) for job, entry in registry.jobs.items()},
            epochs=max(checks.epochs.values(), default=0),
            tested=sum(checks.searched.values()),
            again=sum(checks.searched[job] - self.jobs[job].size for job in whole),
        )

    # -- machines

    def _make_user(self, name: NodeId) -> TrackerUser:
        return TrackerUser(
            name, [WatchedJob(drawn) for job, drawn in self.jobs.items() if job.startswith(f"{name}j")]
        )

    def _add_trackers(self) -> None:
        rng = self._rng
        election_ns = rng.choice([500 * MS, 500 * MS, 1500 * MS])
        raft = RaftConfig(
            election_ns_min=election_ns,
            heartbeat_ns=election_ns // 5,
            snapshot_entries=rng.choice([5, 20, 10_000]),
            trailing_entries=rng.choice([0, 3, 1000]),
        )
        config, syncs = raft, rng.random() < 0.5
        for name, at in self.trackers.items():
            self.world.add(
                name, self._tracker_boot(name, at, config), lambda: Cpu(0, 1.0, {}), listen=at, syncs=syncs
            )

    def _tracker_boot(
        self, name: NodeId, at: Endpoint, config: RaftConfig
    ) -> Callable[[int, list[Record], random.Random], Node]:
        founders = make_first_snapshot(Configuration(tuple(sorted(self.trackers))), "1")

        def boot(incarnation: int, disk: list[Record], rng: random.Random) -> Node:
            saved = fold(Saved(), founders)
            for record in disk:
                assert isinstance(record, ReplicaRecord)
                saved = fold(saved, record)
            tracker = Tracker(name, incarnation, at, "zlb", self.trackers, saved, config, rng)
            self.checks.watch_tracker(tracker)
            return tracker

        return boot

    def _add_peer(self, name: NodeId, number: int) -> None:
        rng = self._rng
        slots, rate = rng.choice(self.SLOTS), rng.choice(self.RATES)
        config = PeerConfig(worker=WorkerConfig(slots=slots))
        listens = number == 0 or rng.random() < 0.8
        moves = stream(self.seed, f"{name}/moves").random() < MOVING

        def place(boots: int) -> Endpoint:
            return Endpoint(f"tcp://127.0.0.1:{7201 + number + 100 * boots * moves}")

        known = list(self.trackers.values())
        known = known if rng.random() < 0.7 else [rng.choice(known)]
        check = self.checkers

        def boot(incarnation: int, disk: list[Record], rng: random.Random) -> Node:
            at = place(self.world.machines[name].boots) if listens else ""
            rates = {record.kernel: record.per_s for record in disk if isinstance(record, Rate)}
            contacts = [record for record in disk if isinstance(record, Contacts)][-1:]
            peer = ObservedPeer(
                name,
                incarnation,
                at,
                at,
                known,
                config,
                rng,
                rates,
                lambda _kernel, params, _spans: check[params],
                hints=[one for contact in contacts for one in contact.trackers + contact.coordinators],
            )
            peer.checks = self.checks
            return peer

        self.world.add(
            name, boot, lambda: Cpu(slots, rate, self.known_hits), listen=place if listens else None
        )
        # The first never leaves, so that jobs can be finished.
        if number and rng.random() < self.faults.leaves:
            self.world.call(rng.randint(0, self.faults.end_ns), name, lambda node, now: node.on_stop(now))

    def _add_client(self, name: NodeId) -> None:
        known = list(self.trackers.values())[: self._rng.choice([1, 5])]

        def boot(incarnation: int, _disk: list[Record], rng: random.Random) -> Node:
            return Client(name, incarnation, known, rng)

        machine = self.world.add(name, boot, lambda: Cpu(0, 1.0, {}), crashes=False, returns=False)
        if name != next(iter(self.users)) and self._rng.random() < self.faults.submitter_dies:

            def die(_node: Node, _now: int) -> list[Effect]:
                self.world.crash(machine)
                return []

            self.world.call(self._rng.randint(0, self.faults.end_ns), name, die)


class _TakeoverScenario(_TrackerScenario):
    """There are as many jobs as peers, or more, and they outlast the takeover."""

    TRACKER_COUNTS, USER_COUNTS, PEER_RANGE = (1,), (3,), (3, 3)
    RATES, SLOTS = (1e4,), (1,)
    STRIKE_NS = 3 * SECOND

    def __init__(self, seed: int, isolates: bool) -> None:
        super().__init__(seed)
        self._isolates = isolates
        self.fair, self.checks.mild = False, not isolates

    @staticmethod
    def _draw_faults(seed: int) -> Faults:
        calm = dict.fromkeys(("loss", "double", "crash", "pause", "submitter_dies", "leaves", "late"), 0)
        delays = {"delay_ns_min": MS, "delay_ns_max": 20 * MS, "restart_ns_max": 15 * SECOND}
        return replace(draw_faults(seed), **calm, **delays, end_ns=10 * SECOND)

    @staticmethod
    def _draw_job(job: JobId, _rng: random.Random, _faults_end_ns: int) -> DrawnJob:
        spec = Submit(
            job, "", "", "sha256", job.encode(), ((0, 80_000),), StopRule.ALL, 0, verify=Method.NONE
        )
        return DrawnJob(spec, KnownHits([]), 0, [])

    def _disturb(self) -> None:
        jobs = self._get_registry().open_jobs.values()
        busy = [NodeId(entry.coordinator) for entry in jobs if entry.coordinator and entry.tested]
        if self.world.now < self.STRIKE_NS or not busy or self.world.counts["takeovers"]:
            return
        self.world.counts["takeovers"] += 1
        if self._isolates:
            self._lose(Heartbeat, busy[0], NodeId("t0"))
            self._lose(Roster, NodeId("t0"), busy[0])
        else:
            self.world.crash(self.world.machines[busy[0]])

    def _lose(self, kind: type[Message], sender: NodeId, receiver: NodeId) -> None:
        """Lose one kind of message until the faults end. The link stays up, so stale checkpoints still arrive."""
        node = self.world.machines[receiver].node
        deliver = node.on_message

        def on_message(now: int, src: NodeId, message: Message) -> list[Effect]:
            is_lost = isinstance(message, kind) and src == sender and now < self.faults.end_ns
            return [] if is_lost else deliver(now, src, message)

        node.on_message = on_message
