"""What a replica of a log stores: term and vote, entries, a snapshot. Terms are those of Raft (Ongaro 2014)."""

from collections.abc import Iterator
from enum import IntEnum
from typing import Annotated, Any, NamedTuple

from msgspec import Meta, Struct
from msgspec.structs import astuple

from zlb.core.ids import NodeId
from zlb.core.limits import LOG_NUMBER_MAX

LogNumber = Annotated[int, Meta(ge=0, le=LOG_NUMBER_MAX)]
Index = LogNumber
"""The index of an entry in the log, from 1. 0 is before the first one."""
Term = LogNumber
"""Logical time, from 1; at most one leader each."""
LogTime = LogNumber
"""ns since the log began, as its leaders count them."""


class EntryKind(IntEnum):
    """The purpose of an entry."""

    NOOP = 0
    """First of every leader's term: it commits what terms before left behind (§3.6.2, §6.4 of the thesis)."""
    COMMAND = 1
    """A command for the state machine."""
    CONFIGURATION = 2
    """A configuration of the log itself: who has a copy of it (§4.1)."""


class Entry(Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True):
    """An entry of the log. `time_ns` is log time: the clock of the leader that appended it, but never less than before.

    It travels as it is, as a MessagePack array: taking entries apart costs more than sending them.
    """

    term: Term
    kind: EntryKind
    time_ns: LogTime
    data: bytes

    def __iter__(self) -> Iterator[Any]:
        """Taken apart like the tuple it was; slow."""
        return iter(astuple(self))


class Configuration(NamedTuple):
    """The members that receive the log, sorted. Voters elect and commit; learners only receive (§4.2.1).

    Log entries store it by position (`protocols/raft/log.py`), so its fields are a format.
    """

    voters: tuple[NodeId, ...]
    learners: tuple[NodeId, ...] = ()


class Vote(NamedTuple):
    """Record: the current term, and our vote in it."""

    term: Term
    voted_for: NodeId | None


class Append(NamedTuple):
    """Record: from `first` on, the log consists of `entries`."""

    first: Index
    entries: tuple[Entry, ...]


class Snapshot(NamedTuple):
    """Record: the state after entry `last_index`, which has `last_term`. The log up to `trimmed` may be removed.

    `configuration` is the latest at `last_index`. After a snapshot that the log does not reach was installed, the whole
    log is gone: `trimmed` is then `last_index`, and `replaces_log` is true.
    """

    last_index: Index
    last_term: Term
    last_time_ns: int
    configuration: Configuration
    data: bytes
    trimmed: Index
    replaces_log: bool


class FoundingRefused(NamedTuple):
    """Record: a running cluster has refused us as a founder with this list of names and endpoints."""

    founders: tuple[tuple[NodeId, str], ...]
    why: str


class Saved(NamedTuple):
    """The state that all records together describe. The log's first entry has index `first`."""

    vote: Vote = Vote(0, None)
    snapshot: Snapshot | None = None
    first: Index = 1
    entries: tuple[Entry, ...] = ()
    refused: FoundingRefused | None = None


ReplicaRecord = Vote | Append | Snapshot | FoundingRefused
"""Add a new record or field to `write_records` and `read_saved` in `tracker/raft_tables.py`, or it is not stored."""
