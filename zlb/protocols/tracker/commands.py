"""The commands in the tracker's log, and their results. A command is encoded as its name and its fields."""

from collections.abc import Iterable
from enum import StrEnum
from typing import Annotated, Any

import msgspec
from msgspec import Meta, Struct

from zlb.core import limits
from zlb.core.config import SearchOptions
from zlb.core.ids import NodeId, Span
from zlb.core.message import Count, Name, NodeOrNone, Text, Where, Word
from zlb.core.older.wordings import PARKED_WORDING
from zlb.core.work import Pattern, Row, StopRule
from zlb.protocols.search.verification.authorship import Authored
from zlb.protocols.search.verification.credit import CHANGE_MAX
from zlb.wire.feed_messages import Subscription
from zlb.wire.messages import Warnings

WireSpan = tuple[Count, Annotated[int, Meta(ge=1)]]
"""Start and count: an end of 2^64 would not fit."""
WireAuthored = tuple[Name, Count, Annotated[int, Meta(ge=1)]]
"""An author and its `WireSpan`."""
HitPair = tuple[Count, bytes]
Change = Annotated[int, Meta(ge=-CHANGE_MAX, le=CHANGE_MAX)]
Priority = Annotated[int, Meta(ge=0, le=limits.PRIORITY_MAX)]


class Status(StrEnum):
    """The status of a job. The first two are open: integers may still be searched."""

    RUNNING = "running"
    PAUSED = "paused"
    FOUND = "found"
    COMPLETE = "complete"
    EXHAUSTED = "exhausted"
    CANCELLED = "cancelled"
    FAILED = "failed"


OPEN = (Status.RUNNING, Status.PAUSED)
ENDED_EARLY = (Status.CANCELLED, Status.FAILED)
FINISHED = (Status.FOUND, Status.COMPLETE, Status.EXHAUSTED)
CANCELLING = "cancelling"
"""The detail of a paused job whose last reports are being collected."""
DEADLINE_PASSED = "its deadline has passed"
"""The detail of a job that the trackers have failed."""
PARKED = PARKED_WORDING
"""The detail of a held search that runs, but is stored as paused. Nobody is shown it. See `Steer.parking`.
Snapshots store this wording and `JobEntry.standing` compares it, so it must never change."""


class Denied(StrEnum):
    """Why a command has changed nothing, or a query has no answer."""

    NO_SUCH_JOB = "there is no such job"
    EVICTED = "the job has ended and was evicted, because trackers keep only the last 1,024 finished jobs"
    JOB_EXISTS = "a job with that id already exists"
    ENDED = "the job has ended"
    STALE = "another coordinator has taken over"
    NO_SUCH_PEER = "there is no such peer"
    MALFORMED = "not a command of the registry"
    TOO_MANY_HITS = "trackers keep no more than 100,000 hits of one job: split its range"
    RESULTS_TOO_LARGE = "trackers keep no more than 6.4 MB of results of one job: split it, or return less"
    TOO_MANY_JOBS = "the limit of open jobs is reached: cancel one, or wait for one to end"
    NO_EVIDENCE = "the job was submitted without --certificate"
    TOO_MUCH_EVIDENCE = "the job has more evidence than trackers keep"
    TOO_MANY_KEPT = (
        "the trackers already keep 1,024 detached searches that are open, failed or unread: "
        "delete some that zlb jobs lists, with zlb forget JOB, or read their hits"
    )
    STILL_OPEN = "the job is open: end it with zlb cancel"
    NOT_SUBMITTER = "only the machine that has submitted a search, and the grid's owner, may forget it"


OVERFLOWS = (Denied.TOO_MANY_HITS, Denied.RESULTS_TOO_LARGE)
"""A job that has failed with one of these as its detail has no room for more hits, so only a new job can continue."""


class TrackerCall(Struct, frozen=True, array_like=True, tag=True):
    """A command, query or admin request. The class name is part of the encoding, on the wire and on disk."""


class Command(TrackerCall, frozen=True):
    """A change of the registry, which goes through the log."""


class Join(Command, frozen=True):
    """Add a peer, which listens at `endpoint` unless that is empty. A restarted one coordinates nothing any more."""

    node: Name
    endpoint: Where
    slots: Annotated[int, Meta(ge=0, le=1 << 16)]
    incarnation: Count


class Leave(Command, frozen=True):
    """Remove peers that have left or fallen silent."""

    nodes: tuple[Name, ...]


class Listen(Command, frozen=True):
    """Set where a tracker listens; empty: it is no member any more."""

    node: Name
    endpoint: Where


class Tick(Command, frozen=True):
    """Advance log time. Jobs whose deadline has passed fail."""


class Establish(Command, frozen=True):
    """Set the id of the cluster (`cluster_identity`), unless it has one."""

    history: Name


class EvictByEnd(Command, frozen=True):
    """From now on evict finished jobs in the order in which they ended. Every replica must support this."""


class AllowReopening(Command, frozen=True):
    """From now on apply `Reopen`, `MarkRead` and `Forget`, and keep detached searches. It includes `EvictByEnd`.

    Every replica must support this.
    """


class Submit(Command, SearchOptions, frozen=True):
    """Add a job. With a `key` that was used before, return the job of that time instead.

    The fields of `SearchOptions` are encoded after these.
    """

    job: Name
    key: Text
    name: Text
    kernel: Name
    params: Annotated[bytes, Meta(max_length=limits.PARAMS_BYTES_MAX)]
    spans: Annotated[tuple[WireSpan, ...], Meta(min_length=1)]
    rule: StopRule
    hits_wanted: Count


class Steer(Command, frozen=True):
    """Pause, resume or cancel a job by setting its status."""

    job: Name
    status: Status
    cancelling: bool = False
    """With `PAUSED`: the coordinator is to collect the last reports, and then finish the job as cancelled."""
    parking: bool = False
    """With `PAUSED`: a held search goes on running."""


class NewKernel(Struct, frozen=True, array_like=True):
    """The kernel with which a search goes on. `SearchOptions` describes the version, the keeper and the file."""

    name: Name
    version: NodeOrNone = ""
    folder: NodeOrNone = ""
    """Of a held search: the id of the folder in which its keeper has this kernel."""
    keeper: NodeOrNone = ""
    file: Text = ""


class Reopen(Command, frozen=True):
    """Continue a cancelled or failed job in a new epoch, unless it has left `epoch` meanwhile.

    With a `kernel`, the job may also be open.
    """

    job: Name
    epoch: Count
    kernel: NewKernel | None = None


class MarkRead(Command, frozen=True):
    """Let a detached search be evicted in its turn: somebody has read the hits with which it has ended in `epoch`."""

    job: Name
    epoch: Count


class Forget(Command, frozen=True):
    """Evict a job that has ended, if `machine` has submitted it. Only the grid's owner may leave that out."""

    job: Name
    machine: NodeOrNone = ""


class Prioritise(Command, frozen=True):
    """Set the priority of a job."""

    job: Name
    priority: Priority


class Assign(Command, frozen=True):
    """Let `node` coordinate the job in `epoch`, which must be the next one."""

    job: Name
    node: Name
    epoch: Count


class WireRow(Struct, frozen=True, array_like=True):
    """Evidence: `count` integers from `start` on were searched by `worker`; `shares` match the pattern, mask and value,
    if there is one. `at_ns` is log time since the job was submitted: the registry's, whatever a coordinator says."""

    start: Count
    count: Annotated[int, Meta(ge=1)]
    worker: Name
    pattern: tuple[Word, Word] | None
    shares: tuple[Count, ...]
    at_ns: Count = 0


class Accusation(Struct, frozen=True, array_like=True):
    """A worker that has failed a check. See `WorkerAccused`."""

    node: Name
    why: Annotated[str, Meta(max_length=limits.ACCUSATION_BYTES_MAX)]
    again: Count
    is_browser: bool


class Checkpoint(Command, frozen=True):
    """What a coordinator knows to be done since its last one. The `number` of each is higher than that of the one
    before: a copy that comes late changes nothing."""

    job: Name
    epoch: Count
    done: tuple[WireSpan, ...]
    hits: tuple[HitPair, ...]
    tested: Count
    """Integers reported since the job began, doubled work included."""
    recomputed: Count
    """How many of these were searched more than once, at most."""
    undone: tuple[WireSpan, ...] = ()
    """Integers that are not done after all, as their worker is not trusted any more."""
    number: Count = 0
    rows: tuple[WireRow, ...] = ()
    """Evidence for what is done, if the job is to be certified."""
    credit: tuple[tuple[Name, Change], ...] = ()
    """Changes of the numbers of integers that peers were the first to search, and are trusted with."""
    accused: tuple[Accusation, ...] = ()
    finders: tuple[tuple[Name, Count], ...] = ()
    """The workers that reported `hits`, in order, each with its count."""
    warnings: Warnings = ()
    """Lines for the submitter."""
    authored: tuple[WireAuthored, ...] = ()
    """Who has searched ranges that are done by now. No command depends on it, so a replica may ignore it."""


class Finish(Command, frozen=True):
    """End a job, as its coordinator says."""

    job: Name
    epoch: Count
    status: Status
    detail: Text
    coordinated_ns: Count = 0
    """How long the coordinator has run the job."""


class ShareFeed(Command, frozen=True):
    """Record which server of a pushed feed serves which sinks. Of two rows for one the greater (epoch, server) holds.

    A row without a server says that the sink has left.
    """

    feed: Name
    rows: Annotated[tuple[Subscription, ...], Meta(max_length=limits.NEIGHBOURS_MAX)]


Commands = (
    Join
    | Leave
    | Listen
    | Tick
    | Submit
    | Steer
    | Prioritise
    | Assign
    | Checkpoint
    | Finish
    | Establish
    | ShareFeed
    | EvictByEnd
    | AllowReopening
    | Reopen
    | MarkRead
    | Forget
)


def read_spans(spans: Iterable[WireSpan]) -> tuple[Span, ...]:
    """Return ranges as pairs of start and stop."""
    return tuple((start, start + count) for start, count in spans)


def write_spans(spans: Iterable[Span]) -> tuple[WireSpan, ...]:
    """Return ranges as they are sent."""
    return tuple((start, stop - start) for start, stop in spans)


def read_authored(authored: Iterable[WireAuthored]) -> tuple[Authored, ...]:
    return tuple((NodeId(author), start, start + count) for author, start, count in authored)


def write_authored(authored: Iterable[Authored]) -> tuple[WireAuthored, ...]:
    return tuple((author, start, stop - start) for author, start, stop in authored)


def wire_row(row: Row) -> WireRow:
    """Return a row as it is sent."""
    pattern = None if row.pattern is None else (row.pattern.mask, row.pattern.value)
    return WireRow(row.start, row.stop - row.start, row.worker, pattern, row.shares, row.at_ns)


def row_of(row: WireRow) -> Row:
    """Return a row that was received."""
    pattern = None if row.pattern is None else Pattern(*row.pattern)
    return Row(row.start, row.start + row.count, NodeId(row.worker), pattern, row.shares, row.at_ns)


_decode_result = msgspec.msgpack.Decoder(tuple[bool, Any]).decode
"""Made once: that costs as much as some dozen results."""


def pack(call: TrackerCall) -> bytes:
    return msgspec.msgpack.encode(call)


def unpack[T](decoder: msgspec.msgpack.Decoder[T], payload: bytes) -> T | None:
    """Return None if `payload` is malformed, or not one of the decoder's calls."""
    try:
        return decoder.decode(payload)
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        return None


def pack_result(result: object) -> bytes:
    """Encode the result of a command or query: a value, or `Denied`."""
    return msgspec.msgpack.encode((not isinstance(result, Denied), result))


def unpack_result(result: bytes) -> tuple[bool, Any]:
    """Return whether a command was successful, and its value, or why not."""
    ok, value = _decode_result(result)
    return ok, value if ok else Denied(value)
