"""Messages between replicas of a log: those of Raft, under the names of the paper and the thesis."""

from typing import Annotated

from msgspec import Meta

from zlb.core.limits import ENTRIES_PER_MESSAGE_MAX, REPLICAS_MAX, SNAPSHOT_CHUNK_BYTES_MAX
from zlb.core.message import Count, Key, Message
from zlb.core.replica import Entry, Index, LogTime, Term

Chunk = Annotated[bytes, Meta(max_length=SNAPSHOT_CHUNK_BYTES_MAX)]
Nodes = Annotated[tuple[Key, ...], Meta(max_length=REPLICAS_MAX)]


class RaftMessage(Message, frozen=True):
    """Base of the messages between replicas."""


class RequestVote(RaftMessage, frozen=True):
    """Asks for a vote in `term`; with `pre`, only whether it would be granted (§9.6 of the thesis).

    `transfer`: the leader has asked for this election.
    """

    term: Term
    pre: bool
    transfer: bool
    last_index: Index
    last_term: Term


class RequestVoteReply(RaftMessage, frozen=True):
    """Answers a request for a vote. `term` is that of the request if granted, else the sender's."""

    term: Term
    pre: bool
    granted: bool


class AppendEntries(RaftMessage, frozen=True):
    """Entries to append after the previous one; a heartbeat without any. `round` numbers the leader's broadcasts."""

    term: Term
    previous_index: Index
    previous_term: Term
    commit: Index
    round: Count
    entries: Annotated[tuple[Entry, ...], Meta(max_length=ENTRIES_PER_MESSAGE_MAX)]


class AppendEntriesReply(RaftMessage, frozen=True):
    """Says that the log matches up to `index`; or else, that its first entry of `conflict_term` is at `index`."""

    term: Term
    success: bool
    index: Index
    conflict_term: Term
    round: Count


class InstallSnapshot(RaftMessage, frozen=True):
    """A part of a snapshot for a log that ends before the leader's begins: `chunk`, at `offset` of `size` bytes."""

    term: Term
    last_index: Index
    last_term: Term
    last_time_ns: LogTime
    voters: Nodes
    learners: Nodes
    offset: Count
    size: Count
    checksum: Count
    round: Count
    chunk: Chunk


class InstallSnapshotReply(RaftMessage, frozen=True):
    """Says that `received` bytes of the snapshot of `last_index` are there."""

    term: Term
    last_index: Index
    received: Count
    round: Count


class TimeoutNow(RaftMessage, frozen=True):
    """Asks the receiver to start an election at once, as its log is complete (§3.10 of the thesis)."""

    term: Term


class ReadIndex(RaftMessage, frozen=True):
    """Asks the leader up to which index entries have to be applied before a read. `token` comes back."""

    token: Count


class ReadIndexReply(RaftMessage, frozen=True):
    """Answers with that index."""

    token: Count
    index: Index
