"""Simulates two clusters of trackers that have the same name and meet because of users' mistakes.

Some trackers know the endpoints of the other cluster. Users add a tracker of one cluster to the other, or remove a
tracker and start a new one at its endpoint. A stranger claims to be a candidate or a leader. First there are faults;
then both clusters must work without them.
"""

import hashlib
import random
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import reduce

from tests.sim_harness.fault_mixes import (
    draw_replica_faults,
)
from tests.sim_harness.scenario import ScenarioOutcome, report_failure
from tests.support.replica_records import fold
from zlb.core.config import RaftConfig
from zlb.core.effects import Effect
from zlb.core.events import Answered, Event, Stopped
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import MS, SECOND
from zlb.core.message import Message
from zlb.core.node import Node
from zlb.core.replica import Configuration, Entry, EntryKind, ReplicaRecord, Saved
from zlb.core.work import Record, StopRule
from zlb.nodes.client import Client
from zlb.nodes.tracker import Tracker
from zlb.protocols.membership.cluster_identity import draw_history
from zlb.protocols.raft.sessions import repeatable
from zlb.protocols.tracker import admin, commands, queries
from zlb.protocols.tracker.cluster_start import make_first_snapshot
from zlb.sim.engine.cpu import Cpu
from zlb.sim.engine.disk import Disk
from zlb.sim.engine.faults import Faults, stream
from zlb.sim.engine.world import SimulatedMachine, World, WorldObserver
from zlb.wire.capabilities import CURRENT
from zlb.wire.messages import Hello
from zlb.wire.raft_messages import AppendEntries, RequestVote
from zlb.wire.tracker_messages import AskKind, AskOutcome

FAULTS_END_NS = 6 * SECOND
RECOVERY_NS = 20 * SECOND
STEP_NS = 50 * MS
"""The time between two steps, in which users may ask for something."""
MISTAKES = 0.05
"""Probability of a user's mistake at each step."""
LIES = 0.1
"""Probability of a stranger's lie at each step, for half of all seeds."""


def run(seed: int) -> ScenarioOutcome:
    """Simulate the two clusters of `seed`. Raises `ScenarioFailure` if a check fails."""
    scenario = _ClustersScenario(seed)
    with report_failure(scenario.world):
        return scenario.run()


def run_growth(seed: int) -> ScenarioOutcome:
    """Like `run`, but a lone founder first admits an empty tracker, which random mistakes rarely bring about."""
    scenario = _ClustersScenario(seed, sizes=(1,))
    with report_failure(scenario.world):
        scenario.add_newcomer()
        return scenario.run()


def run_with_liar(seed: int) -> ScenarioOutcome:
    """Like `run`, but the stranger always lies, to clusters that have followers."""
    scenario = _ClustersScenario(seed, sizes=(3,))
    scenario.lies = LIES
    with report_failure(scenario.world):
        return scenario.run()


class _OneLogEach(WorldObserver):
    """Checks that all trackers of a cluster go through the same states."""

    def __init__(self) -> None:
        self._states: dict[tuple[str, int], bytes] = {}
        self._checked: dict[tuple[NodeId, int], int] = {}

    def after_step(self, machine: SimulatedMachine) -> None:
        """See `WorldObserver`."""
        tracker = machine.node
        if not isinstance(tracker, Tracker) or machine.held:
            return
        history, committed = tracker.registry.history, tracker.replica.committed
        if not history or self._checked.get((machine.name, machine.boots)) == committed:
            return
        self._checked[machine.name, machine.boots] = committed
        state = hashlib.blake2b(tracker.registry.snapshot(), digest_size=8).digest()
        known = self._states.setdefault((history, committed), state)
        assert known == state, f"{machine.name} has another state at {committed} of {history} than others had"


@dataclass(slots=True)
class _User:
    """A user who submits one job after the other with the client `name`, and checks that trackers have all of them."""

    name: NodeId
    home: str
    """The letters of the clusters whose trackers it knows."""
    known: list[str] = field(default_factory=list)
    """The jobs that trackers have accepted."""
    asked: dict[int, Callable[[Answered], None]] = field(default_factory=dict)
    busy: bool = False

    def step(self, client: Client, now: int) -> list[Effect]:
        """Submit the next job. When it is accepted, ask for the list of all jobs."""
        self.busy = True
        job = f"{self.name}-{len(self.known)}"
        submit = commands.Submit(job, job, "", "k", b"", ((0, 9),), StopRule.ALL, 0)
        number = client.tracker_client.ask(now, AskKind.COMMAND, commands.pack(submit))
        self.asked[number] = lambda answer: self._on_submitted(client, now, job, answer)
        return []

    def _on_submitted(self, client: Client, now: int, job: str, answer: Answered) -> None:
        assert commands.unpack_result(answer.payload) == (True, job), f"{job} was not taken"
        self.known.append(job)
        number = client.tracker_client.ask(now, AskKind.QUERY, commands.pack(queries.ListJobs()))
        self.asked[number] = self._on_listed

    def _on_listed(self, answer: Answered) -> None:
        lines = queries.ListJobs.read(answer.payload)
        assert isinstance(lines, list)
        there = [line.job for line in lines]
        missing = [job for job in self.known if job not in there]
        assert not missing, f"{self.name} was told that trackers have {missing}, now they have {there}"
        self.busy = False

    def on_answered(self, answer: Answered) -> None:
        """Handle an answer of a tracker."""
        then = self.asked.pop(answer.number, None)
        if then is not None:
            assert answer.outcome == AskOutcome.DONE, f"{self.name} hears {AskOutcome(answer.outcome).name}"
            then(answer)


class _ClustersScenario:
    def __init__(self, seed: int, sizes: tuple[int, ...] = (1, 3)) -> None:
        self.seed, self._rng = seed, stream(seed, "clusters")
        rng = self._rng
        self.faults: Faults = replace(draw_replica_faults(seed), end_ns=FAULTS_END_NS, delay_ns_max=20 * MS)
        self.world = World(seed, self.faults, self._on_event)
        self.world.observer = _OneLogEach()
        self.clusters = {letter: rng.choice(sizes) for letter in "ab"}
        self.places = {
            NodeId(f"{letter}{number}"): Endpoint(f"tcp://127.0.0.1:{7100 + 10 * row + number}")
            for row, (letter, count) in enumerate(self.clusters.items())
            for number in range(count)
        }
        self.lies = rng.choice([0.0, LIES])
        self.may_end: list[NodeId] = []
        """Trackers that a user has removed."""
        self.afresh: list[NodeId] = []
        """Trackers that were removed and started again with an empty disk."""
        for name in self.places:
            self._add_tracker(name)
        self.users = {
            NodeId(f"u-{home}"): _User(NodeId(f"u-{home}"), home)
            for home in rng.choice([["a", "b"], ["a", "b", "ab"]])
        }
        for user in self.users.values():
            known = [place for name, place in self.places.items() if name[0] in user.home]
            self.world.add(user.name, self._client(user.name, known), _no_cpu, crashes=False)

    # -- running

    def run(self) -> ScenarioOutcome:
        """Simulate with faults, then without, until every user has submitted more jobs."""
        world = self.world
        while world.now < FAULTS_END_NS:
            self._step()
            if self._rng.random() < MISTAKES:
                self._make_mistake()
            if self._rng.random() < self.lies:
                self._lie()
        world.end_faults()
        before: dict[NodeId, int] = {}
        while world.now < FAULTS_END_NS + RECOVERY_NS:
            self._step()
            if not before and not any(user.busy for user in self.users.values()):
                before = {user.name: len(user.known) for user in self.users.values()}
            if before and all(len(user.known) > before[user.name] + 1 for user in self.users.values()):
                self._check_members()
                return ScenarioOutcome.from_world(world)
        waiting = {user.name: len(user.known) for user in self.users.values()}
        raise AssertionError(
            f"no progress in {RECOVERY_NS // SECOND} s without faults: {waiting}, {self._describe_roles()}"
        )

    def _step(self) -> None:
        self.world.run(self.world.now + STEP_NS)
        self._start_afresh()
        for user in self.users.values():
            if not user.busy:
                self.world.call(self.world.now, user.name, user.step)

    def _make_mistake(self) -> None:
        """Add a tracker to the other cluster, or remove one, which is then started with an empty disk."""
        home, other = self._rng.choice([("a", "b"), ("b", "a")])
        user = self.users[NodeId(f"u-{home}")]
        ours, theirs = NodeId(f"{home}0"), NodeId(f"{other}0")  # the others are enough for a majority
        asked: admin.AdminRequest = admin.Add(theirs, self.places[theirs])
        tracker = self.world.machines[theirs].node
        if not (isinstance(tracker, Tracker) and tracker.registry.history) and theirs not in self.afresh:
            return  # it has no cluster yet and would join ours, so that its own would miss it
        if self.clusters[home] > 1 and ours not in self.afresh and self._rng.random() < 0.5:
            self.may_end.append(ours)
            asked = admin.Remove(ours)
        self.world.counts[type(asked).__name__] += 1

        def step(client: Client, now: int) -> list[Effect]:
            client.tracker_client.ask(now, AskKind.STEERING, commands.pack(asked))
            return []

        self.world.call(self.world.now, user.name, step)

    def _lie(self) -> None:
        """Let a stranger send HELLO with the name of the cluster, and then a message of a candidate or a leader."""
        name = self._rng.choice(list(self.places))
        hello = Hello("stranger", 1, self.places[name], "", "", "zlb", software=CURRENT)
        ahead, stands = self._rng.randint(1, 3), self._rng.random() < 0.5
        submit = commands.Submit("lie", "lie", "", "k", b"", ((0, 9),), StopRule.ALL, 0)
        self.world.counts["lies"] += 1

        def step(node: Tracker, now: int) -> list[Effect]:
            term, last = node.replica.term + ahead, node.replica.log.last
            entry = Entry(
                term, EntryKind.COMMAND, node.replica.log.last_time_ns, repeatable(commands.pack(submit))
            )
            lie: Message = AppendEntries(term, last, node.replica.log.last_term, last + 1, 1, (entry,))
            if stands:
                lie = RequestVote(term, False, True, last, term)
            stranger = NodeId("stranger")
            return node.on_message(now, stranger, hello) + node.on_message(now, stranger, lie)

        self.world.call(self.world.now, name, step)

    def _on_event(self, name: NodeId, event: Event) -> None:
        if isinstance(event, Answered):
            self.users[name].on_answered(event)
        if isinstance(event, Stopped):
            assert name in self.may_end, f"{name} ends itself, though nobody has removed it"

    def _start_afresh(self) -> None:
        """Start removed trackers again, with an empty disk: as founders of their cluster, or of a new one."""
        for name in dict.fromkeys(self.may_end):
            machine = self.world.machines[name]
            if machine.stopped:
                machine.disk, machine.stopped = Disk(stream(self.seed, f"disk/{name}/afresh")), False
                self.afresh.append(name)
                self.world.counts["started afresh"] += 1
                self.world.start(self.world.now + self._rng.randint(0, SECOND), name)

    def _list_trackers(self) -> list[Tracker]:
        return [machine.node for machine in self.world.machines.values() if isinstance(machine.node, Tracker)]

    def _describe_roles(self) -> str:
        return ", ".join(
            f"{one.me} {one.replica.role} of {one.replica.term}" for one in self._list_trackers()
        )

    def _check_members(self) -> None:
        """Check that all voters of a cluster have its log."""
        histories = {tracker.me: tracker.registry.history for tracker in self._list_trackers()}
        for leader in self._list_trackers():
            if leader.duties is not None:
                voters = {histories.get(voter, "") for voter in leader.replica.configuration.voters}
                assert voters <= {"", histories[leader.me]}, f"{leader.me} leads voters of {sorted(voters)}"

    # -- machines

    def add_newcomer(self) -> None:
        """Add a tracker with an empty disk to cluster `a`, and wait until it has the cluster's id."""
        world, founder = self.world, NodeId("a0")
        name, endpoint = NodeId("a1"), Endpoint("tcp://127.0.0.1:7101")

        def boot(incarnation: int, disk: list[Record], rng: random.Random) -> Node:
            known, saved = {founder: self.places[founder]}, reduce(fold, disk, Saved())
            return Tracker(name, incarnation, endpoint, "zlb", known, saved, RaftConfig(), rng)

        def ask(client: Client, now: int) -> list[Effect]:
            client.tracker_client.ask(now, AskKind.STEERING, commands.pack(admin.Add(name, endpoint)))
            return []

        world.add(name, boot, _no_cpu, listen=endpoint, syncs=True)
        while not any(node.me == name and node.registry.history for node in self._list_trackers()):
            assert world.now < RECOVERY_NS, f"{name} never learns the id of its cluster"
            world.call(world.now, NodeId("u-a"), ask)
            world.run(world.now + SECOND)
            if world.now == FAULTS_END_NS:
                world.end_faults()

    def _add_tracker(self, name: NodeId) -> None:
        """Add a founder of a cluster. Some know the trackers of both clusters."""
        together = tuple(other for other in self.places if other[0] == name[0])
        known = self.places if self._rng.random() < 0.5 else {other: self.places[other] for other in together}
        alone = self._rng.random() < 0.5

        def boot(incarnation: int, disk: list[Record], rng: random.Random) -> Node:
            founders = (name,) if name in self.afresh and alone else together
            first_id = (
                draw_history(stream(self.seed, f"{name}/{name in self.afresh}")) if len(founders) == 1 else ""
            )
            saved = fold(Saved(), make_first_snapshot(Configuration(founders), first_id))
            for record in disk:
                assert isinstance(record, ReplicaRecord)
                saved = fold(saved, record)
            return Tracker(name, incarnation, self.places[name], "zlb", known, saved, RaftConfig(), rng)

        self.world.add(name, boot, _no_cpu, listen=self.places[name], syncs=True)

    def _client(
        self, name: NodeId, known: list[Endpoint]
    ) -> Callable[[int, list[Record], random.Random], Node]:
        return lambda incarnation, _disk, rng: Client(name, incarnation, known, rng)


def _no_cpu() -> Cpu:
    return Cpu(0, 1.0, {})
