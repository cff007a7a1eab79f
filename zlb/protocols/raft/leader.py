"""The state of a leader: the progress of each follower, pending reads, and configuration changes under way."""

import zlib
from collections.abc import Callable
from dataclasses import dataclass, field

from zlb.core.config import RaftConfig
from zlb.core.ids import NodeId
from zlb.core.limits import APPENDS_IN_FLIGHT_MAX, SNAPSHOT_CHUNK_BYTES_MAX
from zlb.core.message import Message
from zlb.core.replica import Configuration, Entry, EntryKind, Index, Snapshot, Term
from zlb.protocols.raft.log import Log
from zlb.protocols.raft.majority import majority, majority_match, members
from zlb.wire.raft_messages import (
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshot,
    InstallSnapshotReply,
    TimeoutNow,
)


@dataclass(slots=True)
class FollowerProgress:
    """The progress of a follower, as its replies show it."""

    next: Index
    """The next entry to send. It is a guess while `probing`, and always above `match`."""
    heard_at: int
    match: Index = 0
    """Its log is durable and equal to ours up to here."""
    probing: bool = True
    """Whether its log may differ from ours before `next`: then one message at a time."""
    in_flight: int = 0
    """AppendEntries with entries that no reply has covered; a heartbeat starts the count anew."""
    acked_round: int = 0
    """The last broadcast that it has answered; see `PendingRead`."""
    snapshot: Snapshot | None = None
    """The snapshot that it is being sent, as it needs entries that were removed."""
    checksum: int = 0
    received: int = 0
    """The bytes of `snapshot` that it has."""

    @property
    def is_paused(self) -> bool:
        """Whether further entries must wait for the end of a snapshot, or for the answer to a probe."""
        if self.snapshot is not None:
            return True
        return self.probing and self.in_flight > 0

    def probe_from(self, index: Index) -> None:
        self.next = max(index, self.match + 1)
        self.probing = True
        self.in_flight = 0


@dataclass(slots=True)
class PendingRead:
    """A read that waits until a majority has confirmed that we are still the leader (§6.4)."""

    round: int
    index: Index
    asker: NodeId
    token: int


@dataclass(slots=True)
class Leader:
    """Replicates the log of `term` to all members, and finds out which entries a majority has.

    `send` is best effort. `persisted` is how much of our own log is durable: only that counts as held by us.
    """

    me: NodeId
    term: Term
    log: Log
    config: RaftConfig
    send: Callable[[NodeId, Message], None]
    persisted: Index
    sendable: Index = 0
    """Entries up to here may be sent: durable, or about to be."""
    progress: dict[NodeId, FollowerProgress] = field(default_factory=dict)
    round: int = 0
    """The number of the last broadcast."""
    reads: list[PendingRead] = field(default_factory=list)
    transfer_to: NodeId | None = None
    committed: Index = 0
    """The highest entry known to be held by a majority; the replica keeps it up to date."""
    noop: Index = 0
    """Our first entry."""
    clock: tuple[int, int] = (0, 0)
    """Our clock and the log's time when we began: log time goes on from where the leader before us left it."""

    def begin(self, now: int) -> None:
        """Begin to lead: append a no-op of our own term (§6.4, and the 2015 fix of §4.1)."""
        self.clock = now, self.log.last_time_ns
        self.sendable = self.persisted
        self.track_members(now)
        self.noop = self.append(now, EntryKind.NOOP, b"")

    def track_members(self, now: int) -> None:
        """Track the progress of exactly the present members."""
        _, configuration = self.log.configuration
        others = [node for node in members(configuration) if node != self.me]
        for node in others:
            if node not in self.progress:
                self.progress[node] = FollowerProgress(self.log.last + 1, now)
        for node in [node for node in self.progress if node not in others]:
            del self.progress[node]

    def append(self, now: int, kind: EntryKind, data: bytes) -> Index:
        """Append an entry of our term. The next `replicate` sends it."""
        began_at, log_time = self.clock
        # our clock may go back, log time does not
        time_ns = max(self.log.last_time_ns, log_time + now - began_at)
        return self.log.put(Entry(self.term, kind, time_ns, data))

    # -- sending

    def broadcast(self) -> None:
        """Send a heartbeat to all members, with new entries if there are any. It begins a new round for reads."""
        self.round += 1
        for node, progress in self.progress.items():
            progress.in_flight = 0
            if progress.snapshot is not None:
                self._send_chunk(node, progress)
            elif not self._send_entries(node, progress):
                self._send_append(node, progress, progress.next - 1, ())

    def replicate(self) -> None:
        """Send new entries to members that are ready for them. The caller makes them durable in the same step."""
        self.sendable = self.log.last
        for node, progress in self.progress.items():
            if not progress.is_paused:
                self._send_entries(node, progress)

    def _send_entries(self, node: NodeId, progress: FollowerProgress) -> bool:
        """Send batches until the window is full. Return false if there was nothing to send."""
        sent = False
        while progress.next <= self.sendable and progress.in_flight < APPENDS_IN_FLIGHT_MAX:
            previous = progress.next - 1
            if progress.next < self.log.first or self.log.term_at(previous) is None:
                self._start_snapshot(node, progress)
                return True
            entries = self.log.batch(progress.next, self.config.batch_bytes)[: self.sendable - previous]
            self._send_append(node, progress, previous, entries)
            sent = True
            progress.in_flight += 1
            if progress.probing:
                return True
            progress.next += len(entries)
        return sent

    def _send_append(
        self, node: NodeId, progress: FollowerProgress, previous: Index, entries: tuple[Entry, ...]
    ) -> None:
        term = self.log.term_at(previous)
        if term is None:
            self._start_snapshot(node, progress)
            return
        self.send(node, AppendEntries(self.term, previous, term, self.committed, self.round, entries))

    def _start_snapshot(self, node: NodeId, progress: FollowerProgress) -> None:
        assert self.log.snapshot is not None, "entries are cut off but no snapshot stands for them"
        progress.snapshot = self.log.snapshot
        progress.received = 0
        progress.checksum = zlib.crc32(self.log.snapshot.data)
        self._send_chunk(node, progress)

    def _send_chunk(self, node: NodeId, progress: FollowerProgress) -> None:
        snapshot = progress.snapshot
        assert snapshot is not None
        voters, learners = snapshot.configuration
        chunk = snapshot.data[progress.received : progress.received + SNAPSHOT_CHUNK_BYTES_MAX]
        self.send(
            node,
            InstallSnapshot(
                self.term,
                snapshot.last_index,
                snapshot.last_term,
                snapshot.last_time_ns,
                voters,
                learners,
                progress.received,
                len(snapshot.data),
                progress.checksum,
                self.round,
                chunk,
            ),
        )

    # -- hearing

    def on_append_reply(self, now: int, src: NodeId, reply: AppendEntriesReply) -> None:
        """Handle a follower's reply: how far its log matches, or where it begins to differ."""
        progress = self.progress.get(src)
        if progress is None:
            return
        self._heard(now, progress, reply.round)
        if reply.success:
            progress.match = max(progress.match, min(reply.index, self.log.last))
            progress.next = max(progress.next, progress.match + 1)
            progress.in_flight = max(0, progress.in_flight - 1)
            progress.probing = False
            if progress.snapshot is not None and progress.match >= progress.snapshot.last_index:
                progress.snapshot = None
        elif progress.snapshot is None:
            if not reply.conflict_term:  # its log is too short, even for `match` if its disk was replaced
                progress.match = min(progress.match, max(0, reply.index - 1))
            progress.probe_from(min(self._find_agreement(reply), self.log.last + 1))
        if not progress.is_paused:
            self._send_entries(src, progress)
        self._hand_over(src, progress)

    def _find_agreement(self, reply: AppendEntriesReply) -> Index:
        """Return the index to send next: after our last entry of the conflicting term, or its first there (§3.3)."""
        if reply.conflict_term:
            ours = self.log.last_of_term(reply.conflict_term, reply.index + self.log.last)
            if ours is not None:
                return ours + 1
        return reply.index

    def on_snapshot_reply(self, now: int, src: NodeId, reply: InstallSnapshotReply) -> None:
        """Handle a follower's reply: how much of a snapshot it has."""
        progress = self.progress.get(src)
        if progress is None:
            return
        self._heard(now, progress, reply.round)
        snapshot = progress.snapshot
        if snapshot is None or reply.last_index != snapshot.last_index:
            return
        if reply.received >= len(snapshot.data):
            progress.snapshot = None
            progress.match = max(progress.match, snapshot.last_index)
            progress.probe_from(progress.match + 1)
            self._send_entries(src, progress)
        elif reply.received > progress.received:
            progress.received = reply.received
            self._send_chunk(src, progress)
        else:  # it was restarted, or this is an old reply: the next heartbeat goes on from there
            progress.received = reply.received

    def _heard(self, now: int, progress: FollowerProgress, round_: int) -> None:
        progress.heard_at = now
        progress.acked_round = max(progress.acked_round, min(round_, self.round))

    # -- counting

    def majority_holds(self) -> Index:
        """Return the last entry of our term that a majority has, else 0: others do not commit by counting (§3.6.2)."""
        _, configuration = self.log.configuration
        match = {node: progress.match for node, progress in self.progress.items()}
        match[self.me] = self.persisted
        index = majority_match(configuration.voters, match)
        return index if self.log.term_at(index) == self.term else 0

    def has_quorum(self, now: int) -> bool:
        """Return whether a majority has answered within an election timeout. If not, a leader steps down (§6.2)."""
        _, configuration = self.log.configuration
        return majority(configuration.voters, [self.me, *self.list_heard(now)])

    def list_heard(self, now: int) -> list[NodeId]:
        """Return the followers that have answered within an election timeout. A new leader counts all."""
        since = now - self.config.election_ns_min
        return [node for node, progress in self.progress.items() if progress.heard_at >= since]

    def confirmed_reads(self) -> list[PendingRead]:
        """Remove and return the reads that a majority has confirmed since they were asked."""
        if not self.reads or self.committed < self.noop:
            return []  # until then earlier leaders may have committed more than we know
        _, configuration = self.log.configuration
        acked = {node: progress.acked_round for node, progress in self.progress.items()}
        acked[self.me] = self.round
        confirmed = majority_match(configuration.voters, acked)
        ready = [read for read in self.reads if read.round <= confirmed]
        self.reads = [read for read in self.reads if read.round > confirmed]
        return ready

    # -- handing over

    def _hand_over(self, node: NodeId, progress: FollowerProgress) -> None:
        """Once the chosen successor has all of our log, let it start an election at once (§3.10)."""
        if node == self.transfer_to and progress.match == self.log.last == self.persisted:
            self.send(node, TimeoutNow(self.term))

    def may_change(self) -> bool:
        """Return whether the configuration may change: the last change and an entry of our term are committed."""
        index, _ = self.log.configuration
        return index <= self.committed and self.noop <= self.committed

    def caught_up(self, node: NodeId) -> bool:
        """Return whether a learner has so much of the log that it may vote."""
        progress = self.progress.get(node)
        if progress is None or not progress.match:  # nothing was ever heard of it
            return False
        if not progress.acked_round:  # it abstains, and as a voter could keep us from being elected again
            return False
        return self.log.last - progress.match <= self.config.caught_up_entries

    def configure(self, now: int, configuration: Configuration, data: bytes) -> Index:
        """Append a configuration. It is valid from now on (§4.1)."""
        index = self.append(now, EntryKind.CONFIGURATION, data)
        assert self.log.configuration == (index, configuration)
        self.track_members(now)
        return index
