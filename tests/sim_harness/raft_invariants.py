"""Checks Raft's invariants after every step of a replica (figure 3.2 of the thesis)."""

from collections import deque
from dataclasses import dataclass, field
from itertools import pairwise
from typing import NamedTuple

from tests.sim_harness.raft_member import RaftMember
from tests.support.replica_records import fold
from zlb.core.effects import Effect, Emit, Persist, Send
from zlb.core.events import CommandApplied, Event, ReadConfirmed, RoleChanged
from zlb.core.ids import NodeId
from zlb.core.replica import (
    Append,
    Configuration,
    Entry,
    EntryKind,
    Index,
    ReplicaRecord,
    Saved,
    Snapshot,
    Term,
    Vote,
)
from zlb.core.work import Record
from zlb.protocols.raft.log import unpack_configuration
from zlb.protocols.raft.replica import Replica
from zlb.sim.engine.world import SimulatedMachine, WorldObserver
from zlb.wire.raft_messages import AppendEntriesReply, RequestVote, RequestVoteReply


class PersistedState:
    """The state that a replica's records amount to."""

    def __init__(self, saved: Saved, entries: dict[Index, Entry]) -> None:
        self.saved, self.entries = saved, dict(entries)
        """`entries` are all that it has appended and not removed, also those that a snapshot has replaced."""

    def add(self, record: ReplicaRecord) -> None:
        """Apply the next record."""
        if isinstance(record, Append):
            for index in [index for index in self.entries if index >= record.first]:
                del self.entries[index]
            self.entries.update(enumerate(record.entries, record.first))
        if isinstance(record, Snapshot) and record.replaces_log:
            self.entries.clear()
        self.saved = fold(self.saved, record)


class Commit(NamedTuple):
    """An entry that a replica takes for committed. This counts once its first `written` records are durable."""

    written: int
    at: Index
    entry: Entry | None
    term: Term


@dataclass(slots=True)
class ObservedReplica:
    """What is known of a replica from its earlier steps. `disk` survives its crashes."""

    disk: PersistedState = field(default_factory=lambda: PersistedState(Saved(), {}))
    """The state of its durable records."""
    log: PersistedState = field(default_factory=lambda: PersistedState(Saved(), {}))
    """The state of all records."""
    unsynced: list[ReplicaRecord] = field(default_factory=list)
    """Records that are not durable yet. The first `syncing` of them are being synced, or their sync was interrupted."""
    syncing: int = 0
    written: int = 0
    """The number of records since the last start."""
    performed: int = 0
    """How many of these are before the effect that is performed now."""
    said: Saved = field(default_factory=Saved)
    """The state of the records up to there. Messages may depend on it."""
    commits: deque[Commit] = field(default_factory=deque)
    answers: deque[Index] = field(default_factory=deque)
    """For each answer that is not sent yet, in order: the last entry that was applied when it was made."""
    committed: Index = 0
    term: Term = 0
    led: tuple[Term, Index] = (0, 0)
    """The last term in which it was the leader, and the length of its log then."""


class Invariants(WorldObserver):
    """Checks election safety, leader append-only, leader completeness, state-machine safety, and related invariants."""

    def __init__(self) -> None:
        self.highest_term: Term = 0
        self._stood_for: Term = 0
        self._leaders: dict[Term, NodeId] = {}
        self._committed: list[Entry | None] = []
        """All committed entries, by index from 1; None for one that was only seen as part of a snapshot."""
        self._committed_in: list[Term] = []
        """For each of them, the term in which it was first seen as committed."""
        self._seen: dict[NodeId, ObservedReplica] = {}

    def on_start(self, name: NodeId, saved: Saved) -> None:
        """Check that a replica starts from all durable records, with or without those of an interrupted sync."""
        seen = self._seen.setdefault(name, ObservedReplica())
        if seen.disk.saved != saved:
            for record in seen.unsynced[: seen.syncing]:
                seen.disk.add(record)
        assert seen.disk.saved == saved, f"{name} starts from {saved}, its disk holds {seen.disk.saved}"
        assert not saved.entries or saved.entries[-1].term <= saved.vote.term, f"{name} lost its term"
        # A single replica leads before its vote is durable. After a crash it may lead the same term again.
        led = seen.led if seen.led[0] <= saved.vote.term else (0, 0)
        log = PersistedState(saved, seen.disk.entries)
        self._seen[name] = ObservedReplica(disk=seen.disk, log=log, said=saved, term=saved.vote.term, led=led)

    def on_event(self, name: NodeId, event: Event) -> None:
        """Check election safety: there is at most one leader in a term."""
        if isinstance(event, RoleChanged):
            self.highest_term = max(self.highest_term, event.term)
            if event.role == "leader":
                first = self._leaders.setdefault(event.term, name)
                assert first == name, f"{first} and {name} both lead term {event.term}"

    def on_step(self, machine: SimulatedMachine, effects: list[Effect]) -> None:
        """Check that a replica votes once in a term, and that the times in its log do not go back."""
        seen = self._seen[machine.name]
        for effect in effects:
            match effect:
                case Persist(record):
                    assert isinstance(record, ReplicaRecord)
                    self._check_record(machine.name, seen.log, record)
                    seen.log.add(record)
                    seen.unsynced.append(record)
                    seen.written += 1
                case Emit(RoleChanged("candidate", term)):
                    self._stood_for = max(self._stood_for, term)
                case Emit(CommandApplied() | ReadConfirmed()):
                    assert isinstance(machine.node, RaftMember)
                    seen.answers.append(machine.node.replica.committed)

    def _check_record(self, name: NodeId, log: PersistedState, record: ReplicaRecord) -> None:
        if isinstance(record, Vote):
            before = log.saved.vote
            assert record.term >= before.term, f"{name} goes back to term {record.term}"
            again = record.term > before.term or before.voted_for in (None, record.voted_for)
            assert again, f"{name} votes twice in term {record.term}"
        if isinstance(record, Append):
            times = [entry.time_ns for entry in record.entries]
            if record.first - 1 in log.entries:
                times.insert(0, log.entries[record.first - 1].time_ns)
            assert times == sorted(times), f"log time goes back in {times}"

    def before_effect(self, machine: SimulatedMachine, effect: Effect) -> None:
        """Check that the records on which a message or an answer depends are durable."""
        name, seen = machine.name, self._seen[machine.name]
        vote, last = seen.said.vote, seen.said.first + len(seen.said.entries) - 1
        match effect:
            case Persist(record):
                assert isinstance(record, ReplicaRecord)
                seen.performed += 1
                seen.said = fold(seen.said, record)
                durable = seen.written - len(seen.unsynced)
                assert seen.performed <= durable, f"{name} goes on before {record} is durable"
            case Send(_, RequestVote(term, False)):
                assert vote == Vote(term, name), f"{name} stands before its vote is durable"
            case Send(to, RequestVoteReply(term, False, True)):
                voted = vote.term == term and to.endswith(f"//{vote.voted_for}")
                assert voted, f"{name} votes for {to} before that is durable"
            case Send(_, AppendEntriesReply(term, True, index)):
                assert vote.term == term, f"{name} acknowledges in a term that is not durable"
                assert index <= last, f"{name} acknowledges {index}, {last} is durable"
            case Emit(CommandApplied() | ReadConfirmed()):
                applied = seen.answers.popleft()
                assert applied <= last, f"{name} answers from entry {applied}, {last} is durable"

    def on_sync_begun(self, machine: SimulatedMachine, records: list[Record]) -> None:
        """Check that all records are synced, in order."""
        seen = self._seen[machine.name]
        assert records == seen.unsynced, f"{machine.name} syncs {records}, it wrote {seen.unsynced}"
        seen.syncing = len(records)

    def on_sync_ended(self, machine: SimulatedMachine) -> None:
        """Handle records that are durable now, and the commits that depend on them."""
        seen = self._seen[machine.name]
        for record in seen.unsynced[: seen.syncing]:
            seen.disk.add(record)
        del seen.unsynced[: seen.syncing]
        seen.syncing = 0
        self._check_commits(machine.name, seen)

    def after_step(self, machine: SimulatedMachine) -> None:
        """Check a replica after a step."""
        if not isinstance(machine.node, RaftMember):
            return
        name, replica, seen = machine.name, machine.node.replica, self._seen[machine.name]
        assert replica.term >= seen.term, f"{name} forgot its term"
        assert replica.term <= self._stood_for, f"{name} is in term {replica.term}, nobody has stood for that"
        assert replica.term == seen.log.saved.vote.term, f"{name} does not keep its term"
        assert seen.committed <= replica.committed <= replica.log.last, f"{name} takes back what is committed"
        for index in range(seen.committed + 1, replica.committed + 1):
            entry = seen.log.entries.get(index)  # None: it came in a snapshot
            seen.commits.append(Commit(seen.written, index, entry, replica.term))
        self._check_commits(name, seen)
        seen.term, seen.committed = replica.term, replica.committed
        if replica.leader is not None:
            self._check_leader(name, replica, seen)

    def _check_commits(self, name: NodeId, seen: ObservedReplica) -> None:
        """Check state-machine safety: no two replicas commit different entries at the same index."""
        durable = seen.written - len(seen.unsynced)
        while seen.commits and seen.commits[0].written <= durable:
            _, index, entry, term = seen.commits.popleft()
            if index > len(self._committed):
                self._committed.append(entry)
                self._committed_in.append(term)
            known = self._committed[index - 1]
            if known is None:
                self._committed[index - 1] = entry
            assert known is None or entry in (None, known), (
                f"{name} commits {entry} at {index}, it was {known}"
            )

    def _check_leader(self, name: NodeId, replica: Replica, seen: ObservedReplica) -> None:
        """Check leader append-only, leader completeness, and that configurations change by one voter at a time."""
        log, (term, length) = replica.log, seen.led
        assert term != replica.term or log.last >= length, f"leader {name} shortens its log"
        if term != replica.term:
            for index, (entry, in_term) in enumerate(
                zip(self._committed, self._committed_in, strict=True), 1
            ):
                if in_term < replica.term and index >= log.first and entry is not None:
                    assert index <= log.last, f"leader {name} of {replica.term} lacks entry {index}"
                    assert log.entry(index) == entry, (
                        f"leader {name} of {replica.term} has another entry {index}"
                    )
        seen.led = replica.term, log.last
        configurations = [
            (index, unpack_configuration(log.entry(index).data))
            for index in range(max(log.first, replica.committed - 50), log.last + 1)
            if log.entry(index).kind is EntryKind.CONFIGURATION
        ]
        # A new leader may not know yet that an entry is committed.
        known = max(len(self._committed), replica.committed)
        pending = [index for index, _ in configurations if index > known]
        assert len(pending) <= 1, f"{name} has uncommitted configurations at {pending}"
        for (_, one), (_, other) in pairwise(configurations):
            _check_step(one, other)


def _check_step(one: Configuration, other: Configuration) -> None:
    differ = set(one.voters) ^ set(other.voters)
    assert len(differ) <= 1, f"from voters {one.voters} to {other.voters} in one step"
