"""How a follower handles a leader's messages: it appends entries (§3.5), and installs snapshots from chunks (§5.3)."""

import zlib

import msgspec

from zlb.core.limits import SNAPSHOT_BYTES_MAX
from zlb.core.replica import Append, Entry, Index, Term
from zlb.protocols.raft.log import CONFIGURATION, Log, unpack_configuration
from zlb.wire.raft_messages import AppendEntries, AppendEntriesReply, InstallSnapshot


def accept(
    log: Log, committed: Index, term: Term, append: AppendEntries
) -> tuple[AppendEntriesReply, Append | None]:
    """Append a leader's entries if the log matches before them. Return the reply, and what has to be durable before it.

    What is committed is the same everywhere, and is neither compared nor taken back.
    """
    previous = append.previous_index
    skipped = 0
    if previous < committed:
        skipped = min(len(append.entries), committed - previous)
        previous += skipped
    elif previous > log.last:  # a gap: ask for the entry after our last
        return AppendEntriesReply(term, False, log.last + 1, 0, append.round), None
    elif previous > committed and log.term_at(previous) != append.previous_term:
        # A conflict: name our term there and its first index, so that the leader can skip that whole term.
        first = max(log.first_of_term(previous), committed + 1)
        return AppendEntriesReply(term, False, first, log.term_at(previous) or 0, append.round), None
    record = _take(log, committed, append.entries[skipped:], previous)
    match = append.previous_index + len(append.entries)
    return AppendEntriesReply(term, True, match, 0, append.round), record


def well_formed(append: AppendEntries) -> bool:
    """Return whether all configurations among the entries can be read. Others must not get into the log."""
    for entry in append.entries:
        if entry.kind is CONFIGURATION:
            try:
                unpack_configuration(entry.data)
            except msgspec.MsgspecError:
                return False
    return True


def _take(log: Log, committed: Index, entries: tuple[Entry, ...], previous: Index) -> Append | None:
    """Append entries after `previous`, and remove those that conflict with them."""
    known = 0
    while known < len(entries) and log.term_at(previous + 1 + known) == entries[known].term:
        known += 1
    if known == len(entries):
        return None
    first = previous + 1 + known
    assert first > committed, "a leader contradicts what is committed"
    log.truncate(first)
    log.append(entries[known:])
    return Append(first, entries[known:])


class SnapshotReceiver:
    """Collects the chunks of one snapshot."""

    def __init__(self) -> None:
        self._last_index: Index = 0
        self._data = bytearray()

    def add(self, install: InstallSnapshot) -> tuple[int, bytes | None]:
        """Add a chunk. Return how many bytes are here, and the snapshot if it is complete and its checksum right."""
        if install.size > SNAPSHOT_BYTES_MAX:
            return 0, None
        if install.last_index != self._last_index:
            self._last_index = install.last_index
            self._data = bytearray()
        if install.offset == len(self._data):
            self._data += install.chunk
        received = len(self._data)
        if received < install.size:
            return received, None
        data = bytes(self._data)
        self._last_index = 0
        self._data = bytearray()
        if zlib.crc32(data) != install.checksum:
            return 0, None
        return received, data
