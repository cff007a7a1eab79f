"""What `CallScheduler` tells its driver."""

from zlb.core.events import CallEvent
from zlb.core.ids import NodeId
from zlb.core.software import Wanted
from zlb.protocols.transfer.file_fetches import FileSegment
from zlb.wire.call_messages import BatchEnded, BlobPiece, CallOutput, RunOrder


class AttemptStarted(CallEvent, frozen=True):
    """A notice that an attempt was sent to a free slot."""

    number: int
    node: NodeId


class AttemptMoved(CallEvent, frozen=True):
    """A notice, only for batches of a journal, that an attempt is running on `node`, or has come back unstarted."""

    number: int
    node: str = ""


class AttemptEnded(CallEvent, frozen=True):
    """A notice that an attempt has ended on `node`."""

    node: NodeId
    ended: BatchEnded
    started_at: int = 0
    ran_ns: int = 0
    """How long it ran, if its outcome does not say."""
    blames_peer: bool = False
    """Whether its calls have failed, but may well succeed on another peer."""


class DataReceived(CallEvent, frozen=True):
    """Output, or a piece of the results that a later `AttemptEnded` or `ResultsDropped` names."""

    node: NodeId
    data: CallOutput | BlobPiece


class ResultsDropped(CallEvent, frozen=True):
    """An order to forget a blob of that peer, or all of them if `blob` is 0."""

    node: NodeId
    blob: int


class SegmentFetched(CallEvent, frozen=True):
    """The next part of a file that `ResultFetches` has started."""

    segment: FileSegment


class FetchFailed(CallEvent, frozen=True):
    """A notice that no more of such a file will come: the peer's store lacks it, or the peer is out of reach."""

    blob: int
    is_missing: bool


class OrderReceived(CallEvent, frozen=True):
    """An order for this program's job, which a peer has passed on."""

    order: RunOrder


class SoftwareRequested(CallEvent, frozen=True):
    """An order to find a file of the run's software, and to call `CallScheduler.supply`."""

    wanted: Wanted


class CallsWait(CallEvent, frozen=True):
    """A notice of why calls are waiting."""

    reason: str


class TransferAwaited(CallEvent, frozen=True):
    """Emitted at each tick while calls wait for data or software, which this program may be uploading."""

    is_first: bool
    """Whether they did not wait at the previous tick."""


class CallsNotice(CallEvent, frozen=True):
    """A warning for the user."""

    text: str
    is_passing: bool = False
    """Whether it is about a state that says nothing once the calls have ended."""
