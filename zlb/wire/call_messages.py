"""Messages about Python calls on peers with the capability `calls`.

Functions, arguments and results stay pickled here: only worker processes and the submitter unpickle.
"""

import hashlib
from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from zlb.core import limits
from zlb.core.call_progress import ProgramProgress
from zlb.core.capacity import Needs
from zlb.core.job_summary import RunAction
from zlb.core.message import AlwaysTrue, Count, Message, Text
from zlb.core.software import Platform, Wanted
from zlb.wire.call_batches import (
    BatchOutcome,
    BlobIds,
    CallItem,
    RunSetup,
)
from zlb.wire.function_messages import DataName, PublicKey
from zlb.wire.job_grant import JobGrant
from zlb.wire.status_messages import DeviceName, Labels

TOO_MANY_RUNS = "it is serving too many programs"
FETCHING_PYTHON = "it is still fetching this version of Python"
TEMPORARY_REFUSALS = TOO_MANY_RUNS, FETCHING_PYTHON
"""After these a submitter keeps asking. The texts are part of the protocol."""
OTHER_PYTHON = "it has Python"
"""Begins the refusal of a version that the peer lacks."""
JOB_MOVED = "the job has moved to another keeper"
"""This refusal makes a keeper stop the job. Its text is part of the protocol too."""
TOKEN_BYTES = 16
Token = Annotated[bytes, Meta(min_length=TOKEN_BYTES, max_length=TOKEN_BYTES)]
Sequences = Annotated[tuple[Count, ...], Meta(max_length=limits.CALL_FRAMES_MAX)]
FileDigest = Annotated[bytes, Meta(min_length=limits.DIGEST_BYTES, max_length=limits.DIGEST_BYTES + 1)]
"""See `store/digests.py`."""


class CallBatch(CallItem, frozen=True, tag=2):
    """An order to call a function with rows of arguments, once all blobs have arrived."""

    number: Count
    function_key: int
    function: Annotated[BlobIds, Meta(min_length=1)]
    """The pickle, then its buffers."""
    head: BlobIds
    tail: bytes
    """The pickled arguments are the blobs of `head`, followed by this."""
    buffers: BlobIds = ()
    memory: Count = 0
    """Bytes that are reserved for it, and that it may allocate."""
    timeout_ns: Count = 0
    cost_ns: Count = 0
    cores: Count = 0
    """If not 0: the slots that it occupies, and the threads of its numerical libraries."""
    slots_percent: Annotated[int, Meta(ge=0, le=100)] = 0
    """It occupies more than this share of the slots, or all, so that fewer calls compete with it for memory."""
    files: BlobIds = ()
    """The input files and output patterns of its only call: a manifest, then the contents."""
    gpus: Count = 0
    """An amount: see `core/devices.py`."""
    labels: Labels = ()
    measures_memory: bool = False
    vacancy_ns: Count = 0
    """If not 0, the peer says at once that other work is in its way, and revokes that when there has been room for
    this long. See `protocols/calls/work_stealer.py`."""

    @property
    def needs(self) -> Needs:
        """What a peer must have to run it."""
        return Needs(self.cores, self.memory, gpus=self.gpus, labels=self.labels)

    @property
    def blobs(self) -> BlobIds:
        return self.function + self.head + self.buffers + self.files


class RecallBatches(CallItem, frozen=True, tag=3):
    """An order to return these batches if they have not started. With `running`, interrupt the others."""

    numbers: tuple[Count, ...]
    running: bool
    may_clean_up: bool = False
    """Whether interrupted commands get SIGTERM and some time. They must not if they are being repeated elsewhere."""


class SmallBlob(CallItem, frozen=True, tag=4):
    """A blob that is sent whole, as one item."""

    blob: Count
    data: bytes


class ReleaseBlobs(CallItem, frozen=True, tag=5):
    """A notice that the run no longer needs these blobs."""

    blobs: BlobIds


class RunStatus(CallItem, frozen=True, tag=6):
    """How many batches the peer runs at once, and why it starts none at present."""

    slots: Annotated[int, Meta(ge=0, le=limits.SLOTS_MAX)]
    reason: str
    slots_max: Annotated[int, Meta(ge=0, le=limits.SLOTS_MAX)] = 0
    """Its slots when it is not paused."""
    memory: Count = 0
    """The bytes that batches can reserve."""
    is_frozen: bool = False
    is_draining: bool = False
    """Without slots, its started batches are frozen, or run to their end. If neither, it has interrupted them."""
    gpus: Annotated[int, Meta(ge=0, le=limits.DEVICES_MAX)] = 0
    labels: Labels = ()


class CallOutput(CallItem, frozen=True, tag=7):
    """What a worker has printed. `number` is 0 between batches."""

    number: Count
    stream: Annotated[int, Meta(ge=1, le=2)]
    data: bytes
    tail: Annotated[bytes, Meta(max_length=limits.JOURNAL_TEXT_BYTES_MAX)] = b""
    """The end of what a running command has written to the stream, for the journal. It replaces the previous one, and
    is not printed. `data` is empty then."""


class BatchEnded(CallItem, frozen=True, tag=12):
    """The outcome of a batch, sent once, after its output. `expired`: it has exceeded its timeout."""

    number: Count
    outcome: BatchOutcome
    expired: bool = False
    devices: Annotated[tuple[DeviceName, ...], Meta(max_length=limits.DEVICES_MAX)] = ()
    """The GPUs that it had."""


class BlobOffered(CallItem, frozen=True, tag=13):
    """An order to fetch this blob with DATA_ASK, which lets peers get most of it from each other."""

    blob: Count
    name: DataName
    names_suppliers: AlwaysTrue = True


class BlobWanted(CallItem, frozen=True, tag=14):
    """A blob could not be fetched or stored: send it."""

    blob: Count


class BlobStored(CallItem, frozen=True, tag=15):
    """A large blob has arrived. Other peers on that machine find it at `location`; empty if it was not stored."""

    blob: Count
    location: Text


class BlobNearby(CallItem, frozen=True, tag=16):
    """An order to share the file in which another process on this machine has stored the blob.

    From a peer, the blob is a result, and `ReleaseResult` or `BlobWanted` must answer.
    """

    blob: Count
    location: Text


class RunProgress(CallItem, frozen=True, tag=17):
    """A program's progress, for dashboards."""

    report: ProgramProgress


class BlobInResult(CallItem, frozen=True, tag=18):
    """An order to take this blob from a kept result if that part has this name, and let other peers fetch it."""

    blob: Count
    name: DataName
    result: Count
    offset: Count
    size: Count


class ReleaseResult(CallItem, frozen=True, tag=19):
    """A notice that no later blob will come from this result."""

    result: Count


class BlobCached(CallItem, frozen=True, tag=30):
    """An order to take this blob from the submitter's space in the store.

    If it is not there, ask for it, and keep it for later runs.
    """

    blob: Count
    digest: FileDigest
    size: Count
    secret: Annotated[bytes, Meta(max_length=TOKEN_BYTES)] = b""
    """If set, the peer fetches a missing blob with DATA_ASK, and serves it to others. See `shared_files.py`."""
    window: Count = 0
    """How many bytes of this run's files it may ask for at a time. With 0, it only serves the blob if it has it."""


class RunOrder(CallItem, frozen=True, tag=31):
    """An order from someone who may control this job. Only a program that has reported the job's id gets it."""

    job: Text
    action: RunAction


class BatchesStarted(CallItem, frozen=True, tag=32):
    """A report that workers have begun these batches, all of which have `measures_memory`."""

    numbers: tuple[Count, ...]


class FileSizes(CallItem, frozen=True, tag=33):
    """The input files that the next batch brings, as blobs with their sizes, so that the peer can reserve room."""

    sizes: tuple[tuple[Count, Count], ...]


class SoftwareWanted(CallItem, frozen=True, tag=34):
    """A peer's request for a file of the run's software."""

    wanted: Wanted


class SoftwareSupplied(CallItem, frozen=True, tag=35):
    """The answer to `SoftwareWanted`: a blob, or else the reason why there is none."""

    wanted: Wanted
    blob: Count = 0
    reason: Text = ""
    is_fatal: bool = False
    """Whether other machines may have that file, so that this one must not run batches without it."""
    is_gone: bool = False
    """Softens `is_fatal` for a Python package, if the run has no other machine: only items that use it must fail."""


class SoftwareReport(CallItem, frozen=True, tag=36):
    """News of the preparation of a run's software. The last report is "ready" or "failed"."""

    state: Literal["installing", "warning", "ready", "failed"]
    text: Text = ""


FrameItem = (
    BlobOffered
    | BlobStored
    | BlobNearby
    | BlobWanted
    | RunSetup
    | CallBatch
    | RecallBatches
    | SmallBlob
    | ReleaseBlobs
    | RunStatus
    | CallOutput
    | BatchEnded
    | RunProgress
    | BlobInResult
    | ReleaseResult
    | BlobCached
    | RunOrder
    | BatchesStarted
    | FileSizes
    | SoftwareWanted
    | SoftwareSupplied
    | SoftwareReport
)


class RunOpen(Message, frozen=True):
    """A request that a peer run the calls of one program. `secret` is random, and never sent back."""

    secret: Token
    key: PublicKey
    python: Annotated[str, Meta(max_length=16)]
    signature: Annotated[bytes, Meta(min_length=64, max_length=64)]
    keeps_results: bool = False
    """Asks the peer to keep large results until `ReleaseResult`."""
    moves_frozen: AlwaysTrue = True
    grant: JobGrant | None = None
    """From a keeper, which runs a job in its submitter's place."""
    takes_any_python: bool = False
    """Whether the run's pickles only name zlb's own code, as those of commands do, and so load in every version."""
    environment: Annotated[str, Meta(max_length=limits.TEXT_BYTES_MAX)] = ""
    """The file with the submitter's interpreter and variables, relative to its state directory."""
    replaces: Annotated[tuple[Text, ...], Meta(max_length=limits.DEAD_RUNS_MAX)] = ()
    """Submitter nodes whose processes have ended. The peer discards the runs that they have opened with `key`."""
    wants_starts: AlwaysTrue = True
    knows_blake3: AlwaysTrue = True
    machine: Annotated[bytes, Meta(max_length=TOKEN_BYTES)] = b""
    """From a keeper. A peer whose `RunOpened.machine` is the same hands it output files with `BlobNearby`."""
    wants_software_reports: AlwaysTrue = True
    supplies_software: bool = False
    """Only then may it get `SoftwareWanted`."""
    supplies_python: bool = False
    """Whether that includes its version of Python, so that a peer need not have it."""

    @property
    def needed_python(self) -> str:
        """The version that the run's workers must have. It is empty if any will do."""
        return "" if self.takes_any_python else self.python

    @property
    def submitter_key(self) -> bytes:
        """The key whose rights the run asks for."""
        return self.grant.submitter if self.grant else self.key


class RunOpened(Message, frozen=True):
    """The reply that accepts a run, unless there is a `refusal`. `request` is `derive_token(secret)`."""

    request: Token
    nonce: Token
    status: RunStatus
    refusal: Annotated[str, Meta(max_length=limits.TEXT_BYTES_MAX)] = ""
    machine: Annotated[bytes, Meta(max_length=TOKEN_BYTES)] = b""
    """Equal among peers that can share files. Empty: it shares none."""
    keeps_results: bool = False
    """Only then may it get `BlobInResult` and `ReleaseResult`."""
    caches_files: bool = False
    """Only then may it get `BlobCached`."""
    has_store: bool = False
    """Only then may that name a blob under 64 KiB, or have a secret, and only then may it get `FileSizes`."""
    runs_projects: AlwaysTrue = True
    reports_starts: AlwaysTrue = True
    knows_blake3: AlwaysTrue = True
    runs_parts: AlwaysTrue = True
    platform: Platform | None = None
    """For which it asks for software.

    With a `refusal`, it is set only if `RunOpen.supplies_python` would lift that.
    """


class RunClosed(Message, frozen=True):
    """The peer does not know this run: it has restarted, or the grace period is over."""

    token: Token


class CallFrame(Message, frozen=True):
    """Items in order. `received` acknowledges frames. Without items it is a probe, and `sequence` is the next one."""

    token: Token
    sequence: Count
    received: Count
    items: list[FrameItem]


class BlobPiece(Message, frozen=True):
    """Part of a blob of `size` bytes. With blob 0 it is a probe, and `sequence` is the next one."""

    token: Token
    sequence: Count
    blob: Count
    size: Count
    offset: Count
    data: memoryview

    @property
    def is_last(self) -> bool:
        return self.offset + len(self.data) >= self.size


class RunAck(Message, frozen=True):
    """An acknowledgement that counts the frames and pieces received in order.

    In answer to a probe, it lists those that were lost.
    """

    token: Token
    frames: Count
    pieces: Count
    lost_frames: Sequences = ()
    lost_pieces: Sequences = ()


ChannelMessage = CallFrame | BlobPiece | RunAck
CALL_MESSAGES = (CallFrame, BlobPiece, RunAck, RunOpen, RunOpened, RunClosed)


def describe_opening(secret: bytes, submitter: str, peer: str) -> bytes:
    """Return what is signed in `RunOpen`. The signature is valid between these two nodes only."""
    return b"zlb RunOpen\0" + msgspec.msgpack.encode((secret, submitter, peer))


def derive_token(data: bytes) -> bytes:
    """The submitter's token is derived from secret and nonce, and the peer's token from the submitter's.

    So nothing that a peer sends lets its reader submit calls, and frames never apply to a reopened run.
    """
    return hashlib.sha256(data).digest()[:TOKEN_BYTES]
