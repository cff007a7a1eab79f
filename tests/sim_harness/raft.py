"""Simulates replicas of a log and their clients, with faults.

While there are faults, Raft's invariants are checked after every step. Then, without faults, there must be a leader,
and every client must get its answer. The clients' operations must be linearizable.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass, field, replace

import msgspec

from tests.sim_harness.fault_mixes import (
    draw_replica_faults,
)
from tests.sim_harness.partitions import Partitions
from tests.sim_harness.raft_invariants import Invariants
from tests.sim_harness.raft_member import Clock, ListStore, RaftMember, endpoint_of
from tests.sim_harness.scenario import ScenarioOutcome, report_failure
from tests.support.history_operations import HistoryOperation
from tests.support.linearizability import AppendLog, check
from tests.support.replica_records import fold
from zlb.core.config import RaftConfig
from zlb.core.effects import Effect
from zlb.core.events import CommandApplied, Event, ReadConfirmed, RoleChanged
from zlb.core.ids import NodeId
from zlb.core.limits import LOG_NUMBER_MAX, MS, SECOND
from zlb.core.replica import Configuration, ReplicaRecord, Saved
from zlb.core.work import Record
from zlb.protocols.raft.replica import Replica
from zlb.protocols.raft.sessions import Sessions, command, open_session, read_session_number
from zlb.protocols.raft.state_machine import Refusal
from zlb.sim.engine.cpu import Cpu
from zlb.sim.engine.faults import Faults, stream
from zlb.sim.engine.world import World
from zlb.wire.raft_messages import AppendEntriesReply, RequestVote, RequestVoteReply

RECOVERY_NS = 60 * SECOND
STEP_NS = 10 * MS
"""The time between two steps, in which clients may ask for something."""
PATIENCE_NS = 400 * MS
"""A client that has no answer after this time asks another replica."""
FIERCE = 0.25
"""The share of seeds for which five replicas change their leader as often as possible."""
SYNC_NS_MAX_FIERCE = 2 * MS
"""The longest sync for these seeds. If syncs were slower, leaders would commit nothing before the next one."""
MUTE_NS_MAX = 1000 * MS
"""The longest time for which messages from or to one replica are lost."""
STRUCK = 0.5
"""The share of configuration changes during which a partition begins, if the seed has partitions."""
LIES = 0.02
"""Probability of a lie at each step, if there is a liar."""
KEYS = 3
SESSION_NS = 3600 * SECOND


Tamper = Callable[[RaftMember], None]


@dataclass(slots=True)
class LogClient:
    """A client that appends and reads, one operation at a time, and repeats each until it is answered."""

    name: str
    session: int | None = None
    """The number of its session, which is opened with the first append."""
    sequence: int = 0
    number: int = 0
    """The number of the operation, by which answers to earlier ones are recognised."""
    operation: tuple[str, str, int] | None = None
    """"append" or "read", key, value."""
    invoked_at: int = 0
    asked_at: int = 0
    asked: NodeId | None = None

    def waits_for(self, number: int) -> bool:
        """Return whether it still waits for the answer to the operation of that number."""
        return self.number == number and self.operation is not None


@dataclass(frozen=True, slots=True)
class ReplicasOutcome(ScenarioOutcome):
    operations: int
    terms: int

    def details(self) -> list[str]:
        return [f"{self.operations} operations, {self.terms} terms"]


def run(seed: int, tamper: Tamper | None = None, liar: bool = False) -> ReplicasOutcome:
    """Simulate the replicas of `seed`. Raises `ScenarioFailure` if a check fails.

    With `liar`, a stranger sends them messages with terms in which there was no election.
    """
    cluster = Cluster(seed, tamper, liar)
    with report_failure(cluster.world):
        return cluster.run()


@dataclass(slots=True)
class Cluster:
    """Replicas of a log, and their clients."""

    seed: int
    tamper: Tamper | None
    liar: bool = False
    faults: Faults = field(init=False)
    world: World = field(init=False)
    invariants: Invariants = field(init=False)
    partitions: Partitions = field(init=False)
    clients: list[LogClient] = field(init=False)
    history: list[HistoryOperation] = field(default_factory=list)
    names: list[NodeId] = field(init=False)
    clocks: dict[NodeId, Clock] = field(default_factory=dict)
    _rng: random.Random = field(init=False)
    _clock_rng: random.Random = field(init=False)
    _disturbances: list[str] = field(init=False)
    _fierce: bool = field(init=False)
    _strikes: float = field(init=False)
    """Probability that a leader crashes after a command, and that its first messages are lost."""
    _deafens: float = field(init=False)
    """Probability that a leader gets no messages from the next one for a while."""
    _waiting: dict[tuple[NodeId, int, int], tuple[LogClient, int, bool]] = field(default_factory=dict)
    """The clients that wait for an entry, by replica, index and term."""
    _reading: dict[int, tuple[LogClient, int]] = field(default_factory=dict)
    _tokens: int = 0
    _values: int = 0

    def __post_init__(self) -> None:
        self._rng = rng = stream(self.seed, "replicas")
        self._clock_rng = stream(self.seed, "clocks")
        self.faults = draw_replica_faults(self.seed)
        self._fierce = fierce = rng.random() < FIERCE
        if fierce:
            quick = min(self.faults.sync_ns_max, SYNC_NS_MAX_FIERCE)
            leaves = self.faults.leaves * rng.choice([0, 1])
            self.faults = replace(self.faults, sync_ns_max=quick, jumps=0, leaves=leaves)
        self.names = [
            NodeId(f"r{number}") for number in range((5 if fierce else rng.choice([1, 3, 3, 3, 5, 5, 7])) + 1)
        ]
        voters = tuple(self.names[:-1])  # the last one may join later
        self.invariants = Invariants()
        self.world = World(self.seed, self.faults, self._on_event)
        self.world.observer = self.invariants
        self.partitions = Partitions(self.names, stream(self.seed, "partitions"))
        self.world.network.is_cut = self.partitions.cut
        self.world.network.has_links = False
        self._strikes = 0.5 if fierce else rng.choice([0.0, 0.0, 0.1])
        self._deafens = rng.choice([0.0, 0.5, 1.0])
        changing = ["add", "add", "add", "remove", "remove", "transfer", "cut", "kill", "isolate"]
        self._disturbances = rng.choice([changing, ["kill"] if fierce else changing, ["kill"], ["isolate"]])
        self.clients = [LogClient(f"c{number}") for number in range(rng.randint(1, 5))]
        config = RaftConfig(
            election_ns_min=150 * MS if fierce else rng.choice([150 * MS, 500 * MS]),
            heartbeat_ns=30 * MS,
            batch_bytes=1 if fierce else rng.choice([1, 1 << 16]),
            snapshot_entries=rng.choice([5, 20, 10_000]),
            trailing_entries=rng.choice([0, 3, 1000]),
            caught_up_entries=5,
        )
        for name in self.names:
            founders = Configuration(voters) if name in voters else Configuration(())
            self.clocks[name] = Clock(rng.choice([1.0, 1.0, 0.9, 1.1]), rng.randrange(1000) * SECOND)
            self.world.add(
                name,
                self._booter(name, founders, config),
                lambda: Cpu(0, 1.0, {}),
                listen=endpoint_of(name),
                syncs=True,
            )

    def _booter(
        self, name: NodeId, founders: Configuration, config: RaftConfig
    ) -> Callable[[int, list[Record], random.Random], RaftMember]:
        def boot(incarnation: int, disk: list[Record], rng: random.Random) -> RaftMember:
            saved = Saved()
            for record in disk:
                assert isinstance(record, ReplicaRecord)
                saved = fold(saved, record)
            self.invariants.on_start(name, saved)
            self._waiting = {key: who for key, who in self._waiting.items() if key[0] != name}
            lists = ListStore()
            replica = Replica(name, saved, founders, Sessions(lists, SESSION_NS), config, rng)
            member = RaftMember(replica, lists, self.clocks[name])
            if self.tamper is not None:
                self.tamper(member)
            return member

        return boot

    # -- running

    def run(self) -> ReplicasOutcome:
        """Simulate with faults, then without; then check the history."""
        world, faults_end_ns = self.world, self.faults.end_ns
        while world.now < faults_end_ns:
            world.run(world.now + STEP_NS)
            self.partitions.change(world.now)
            self._disturb()
            self._disturb_clocks()
            self._run_clients(new=True)
            if self.liar:
                self._lie()
        world.end_faults()
        self.partitions.heal()
        while world.now < faults_end_ns + RECOVERY_NS and not self._at_rest():
            world.run(world.now + STEP_NS)
            self._run_clients(new=False)
        assert self._at_rest(), (
            f"no progress in {RECOVERY_NS // SECOND} s without faults: {self._describe_pending()}"
        )
        for client in self.clients:  # one more operation each, as the cluster must work now
            self._invoke(client)
        while world.now < faults_end_ns + 2 * RECOVERY_NS and any(
            client.operation for client in self.clients
        ):
            world.run(world.now + STEP_NS)
            self._run_clients(new=False)
        assert not any(client.operation for client in self.clients), "clients got no answer after the faults"
        verdict = check(self.history, AppendLog())
        assert verdict.ok, str(verdict)
        return ReplicasOutcome.from_world(
            world, operations=len(self.history), terms=self.invariants.highest_term
        )

    def _at_rest(self) -> bool:
        return not any(client.operation for client in self.clients) and self._find_leader() is not None

    def _describe_pending(self) -> str:
        waiting = [
            f"{client.name} waits for {client.operation}" for client in self.clients if client.operation
        ]
        roles = [
            f"{name} {member.replica.role} of {member.replica.term}" for name, member in self._list_members()
        ]
        return "; ".join(waiting + roles)

    def _list_members(self) -> list[tuple[NodeId, RaftMember]]:
        return [
            (name, machine.node)
            for name, machine in self.world.machines.items()
            if isinstance(machine.node, RaftMember)
        ]

    def _find_leader(self) -> NodeId | None:
        leading = [
            (member.replica.term, name) for name, member in self._list_members() if member.replica.leader
        ]
        return max(leading)[1] if leading else None

    def _crash_leader(self, name: NodeId) -> None:
        """With some seeds, let a leader crash right after it has committed an entry, as in figure 3.7 of the thesis."""
        machine = self.world.machines[name]
        leads = isinstance(machine.node, RaftMember) and machine.node.replica.leader is not None
        if self.world.faults is not None and leads and self._rng.random() < self._strikes:
            self.world.call(self.world.now, name, lambda _node, _now: self.world.crash(machine) or [])  # type: ignore[func-returns-value]

    def _disturb(self) -> None:
        """Now and then, let the leader change its configuration, resign, cut its log or crash, or isolate it."""
        if self._rng.random() > self.faults.leaves:
            return
        leader, other = self._find_leader(), self._rng.choice(self.names)
        if leader is None:
            return
        what = self._rng.choice(self._disturbances)
        if what == "add":  # others are voters already
            other = self._rng.choice(self._list_nonvoters(leader) or self.names)
        if what == "kill":
            self.world.crash(self.world.machines[leader])
            return
        if what == "isolate":  # it may go on as a leader, while others elect the next one
            until = self.world.now + self._rng.randint(0, MUTE_NS_MAX)
            self.partitions.drop_sent(leader, until)
            self.partitions.drop_received(leader, until)
            if self.faults.jumps:
                self._jump(leader)
            return

        def step(member: RaftMember, now: int) -> list[Effect]:
            replica, local = member.replica, member.clock.read(now)
            match what:
                case "add":
                    self._on_change_begun(replica.add(local, other))
                case "remove" if len(replica.configuration.voters) > 2:
                    self._on_change_begun(replica.remove(local, other))
                case "transfer":
                    replica.transfer(local, other)
                case "cut" if replica.committed:
                    return member.send_to_endpoints(replica.cut())
            return []

        self.world.call(self.world.now, leader, step)

    def _lie(self) -> None:
        """Now and then, send a replica a message with a term in which there was no election."""
        if self._rng.random() > LIES:
            return
        term = self._rng.choice([LOG_NUMBER_MAX, LOG_NUMBER_MAX // 2, 1 << 40])
        vote = RequestVote(term, self._rng.random() < 0.5, self._rng.random() < 0.5, term, term)
        lie = self._rng.choice(
            [vote, RequestVoteReply(term, False, False), AppendEntriesReply(term, False, 0, 0, 0)]
        )
        self.world.counts["lies"] += 1

        def step(member: RaftMember, now: int) -> list[Effect]:
            return member.on_message(now, NodeId("liar"), lie)

        self.world.call(self.world.now, self._rng.choice(self.names), step)

    def _list_nonvoters(self, leader: NodeId) -> list[NodeId]:
        """Return the replicas that have no vote, by the configuration of that leader."""
        member = self.world.machines[leader].node
        assert isinstance(member, RaftMember)
        return [name for name in self.names if name not in member.replica.configuration.voters]

    def _on_change_begun(self, placed: int | Refusal) -> None:
        """Handle the begin of a configuration change, or its refusal. Often begin a partition then."""
        if isinstance(placed, Refusal) or self.world.faults is None:
            return
        if self._rng.random() < STRUCK:
            self.partitions.cut_now(self.world.now)
        self.world.counts["changes"] += 1
        self.world.counts["changes in a partition"] += self.partitions.active

    def _disturb_clocks(self) -> None:
        """Now and then, let a clock jump."""
        if self._clock_rng.random() < self.faults.jumps:
            self._jump(self._clock_rng.choice(self.names))

    def _jump(self, name: NodeId) -> None:
        by = self._clock_rng.randint(self.faults.jump_ns_min, self.faults.jump_ns_max)
        self.world.counts["jumps back" if by < 0 else "jumps forward"] += 1
        self.clocks[name].jump(by)

    # -- clients

    def _run_clients(self, new: bool) -> None:
        for client in self.clients:
            if client.operation is None:
                if new and self._rng.random() < 0.2:
                    self._invoke(client)
            elif self.world.now - client.asked_at >= PATIENCE_NS:
                self._ask(client)

    def _invoke(self, client: LogClient) -> None:
        key = f"k{self._rng.randrange(KEYS)}"
        client.invoked_at = self.world.now
        client.number += 1
        if self._rng.random() < 0.4:
            client.operation = "read", key, 0
        else:
            client.sequence += 1
            self._values += 1
            client.operation = "append", key, self._values
        self._ask(client)

    def _ask(self, client: LogClient) -> None:
        """Send the client's operation to a replica, preferably to one that believes to be the leader.

        If there are several, reads go to the one with the oldest term, to find stale reads.
        """
        assert client.operation is not None
        operation, key, value = client.operation
        leading = sorted(
            (member.replica.term, name) for name, member in self._list_members() if member.replica.leader
        )
        name = self._rng.choice(self.names)
        if leading and self._rng.random() < 0.7:
            oldest_or_latest = leading[0 if operation == "read" else -1]
            _, name = self._rng.choice(leading) if self._fierce else oldest_or_latest
        client.asked, client.asked_at = name, self.world.now
        self._tokens += 1
        token, number = self._tokens, client.number
        opens = client.session is None
        asked = open_session()
        if client.session is not None:
            asked = command(client.session, client.sequence, msgspec.msgpack.encode((key, value)))

        def step(member: RaftMember, now: int) -> list[Effect]:
            replica, local = member.replica, member.clock.read(now)
            if operation == "read":
                self._reading[token] = client, number
                return member.send_to_endpoints(replica.read(local, token))
            placed = replica.propose(local, asked)
            if not isinstance(placed, Refusal):
                self._waiting[(name, *placed)] = client, number, opens
            return []

        self.world.call(self.world.now, name, step)

    def _on_event(self, name: NodeId, event: Event) -> None:
        self.invariants.on_event(name, event)
        match event:
            case RoleChanged("leader") if self.world.faults is not None:
                self._on_new_leader(name)
            case CommandApplied(log_index, term, result):
                self._crash_leader(name)
                waiting = self._waiting.pop((name, log_index, term), None)
                if waiting is not None:
                    self._on_applied(*waiting, result)
            case ReadConfirmed(token):
                client, number = self._reading.pop(token, (None, 0))
                if client is not None and client.waits_for(number):
                    assert client.operation is not None
                    member = self.world.machines[name].node
                    assert isinstance(member, RaftMember)
                    self._answer(client, member.shown[token].get(client.operation[1], ()))

    def _on_new_leader(self, name: NodeId) -> None:
        """Handle an election. The first messages of the new leader may be lost, as may those to earlier leaders."""
        rng, until = self._rng, self.world.now + self._rng.randint(0, MUTE_NS_MAX)
        if rng.random() < self._strikes:
            self.partitions.drop_sent(name, until)
        for other, member in self._list_members():
            if other != name and member.replica.leader is not None:
                self.world.counts["two leaders"] += 1
                if rng.random() < self._deafens:
                    self.partitions.drop_received(other, until)

    def _on_applied(self, client: LogClient, number: int, opens: bool, result: object) -> None:
        """Handle the result of a command: the number of a session, or the length of a list."""
        if not client.waits_for(number):
            return
        assert isinstance(result, bytes), result
        if not opens:
            self._answer(client, msgspec.msgpack.decode(result, type=int))
        elif client.session is None:
            client.session = read_session_number(result)
            self._ask(client)

    def _answer(self, client: LogClient, result: object) -> None:
        assert client.operation is not None
        operation, key, value = client.operation
        arguments = (key, value) if operation == "append" else (key,)
        self.history.append(
            HistoryOperation(client.name, operation, arguments, result, client.invoked_at, self.world.now)
        )
        client.operation = None
