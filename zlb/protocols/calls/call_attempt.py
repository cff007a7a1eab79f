"""One attempt at a batch of calls, from when the scheduler takes it until it reports the end.

A call may have side effects, so an attempt must start at most once and end exactly once. Meanwhile it may move between
peers, and the program may ask for it back. The peer hears of that only later, and may have started it by then. So an
attempt has two independent states, each with a table of its transitions:

* Its *stage* says where it is. `CallScheduler.validate_state` checks that against the container that has it.
* Its *wish* says what the program wants. It decides what happens when a peer returns the attempt unstarted.

Whether another attempt follows is up to the program: see `attempts.py`.
"""

from collections.abc import Callable, Collection
from enum import StrEnum, auto
from typing import Literal, NamedTuple

from msgspec import Struct, field

from zlb.core import limits
from zlb.core.capacity import ONE_SLOT, Needs
from zlb.core.ids import NodeId, find_machine
from zlb.protocols.calls.attempts import History
from zlb.protocols.calls.channel import BlobData
from zlb.wire.call_batches import RunSetup
from zlb.wire.call_messages import BatchEnded, CallBatch


class AttemptStage(StrEnum):
    """Where an attempt is."""

    UNPLACED = auto()
    """In `UnplacedBatches`, or just taken from the program."""
    SENT = auto()
    """In `PeerSession.attempts`. It may have started."""
    RUNNING = auto()
    """There too, and its peer has reported the start. Only the batches of a journal get such a report."""
    HELD = auto()
    """It has failed, and is in `Quarantine` while its peer is compared with others."""
    ENDED = auto()
    """Its one `AttemptEnded` has been emitted, and no container has it."""


class AttemptWish(StrEnum):
    """What the program wants for an attempt that is on a peer."""

    WANTED = auto()
    """If it comes back unstarted, it is placed again."""
    POSTPONED = auto()
    """Its job is paused. If it comes back unstarted, it ends as `Recalled`, and the program queues its calls again."""
    WITHDRAWN = auto()
    """It is cancelled. It ends with whatever its peer reports, and a failure is not held."""


# Looking up a member of an Enum takes as long as a function call.
UNPLACED, SENT, RUNNING, HELD, ENDED = AttemptStage
WANTED, POSTPONED, WITHDRAWN = AttemptWish

StageEvent = Literal["send", "start", "take back", "hold", "end"]
STAGE_TRANSITIONS: dict[AttemptStage, dict[StageEvent, AttemptStage]] = {
    UNPLACED: {"send": SENT, "end": ENDED},
    SENT: {"start": RUNNING, "take back": UNPLACED, "hold": HELD, "end": ENDED},
    # A worker that has taken a batch may still fail to load it. Then no call has started.
    RUNNING: {"take back": UNPLACED, "hold": HELD, "end": ENDED},
    HELD: {"end": ENDED},
    ENDED: {},
}

WishEvent = Literal["postpone", "withdraw"]
WISH_TRANSITIONS: dict[AttemptWish, dict[WishEvent, AttemptWish]] = {
    WANTED: {"postpone": POSTPONED, "withdraw": WITHDRAWN},
    POSTPONED: {"postpone": POSTPONED, "withdraw": WITHDRAWN},
    WITHDRAWN: {"postpone": WITHDRAWN, "withdraw": WITHDRAWN},
}


class Eligibility(NamedTuple):
    """Which peers may run a batch whose result is verified."""

    avoided: frozenset[str]
    """Machines, as `find_machine` names them."""
    needs_trust: bool = False
    awaited: str = ""
    """Why it waits without limit for such a peer, if it does."""
    only: str = ""
    """If set, the one peer that it is meant for."""

    def admits(self, node: NodeId, is_volunteer: bool) -> bool:
        if (self.needs_trust and is_volunteer) or self.only not in ("", node):
            return False
        return find_machine(node) not in self.avoided


class AttemptOptions(Struct, frozen=True, gc=False):
    """What the program allows the scheduler to do with an attempt."""

    is_last: bool = False
    """Whether its calls have no retries left."""
    may_move: bool = False
    """Whether its calls run again if their machine leaves."""
    may_hold: bool = True
    """Whether `Quarantine` may delay its failure."""
    wait_ns: int = limits.NO_PEER_NS_MAX
    """How long it waits when the peers that suit it are gone."""
    awaits_newcomer: bool = False
    """Whether it waits that long also if no peer has ever suited it."""
    eligibility: Eligibility | None = None

    @property
    def needs_trust(self) -> bool:
        return self.eligibility is not None and self.eligibility.needs_trust

    @property
    def awaited(self) -> str:
        return "" if self.eligibility is None else self.eligibility.awaited


class PeerAssignment(Struct, gc=False):
    """An attempt's time on one peer. Each `PeerSession.send` makes a new one, so nothing has to be reset."""

    sent_at: int = 0
    share: Needs = ONE_SLOT
    """What it occupies there."""
    weight_ns: int = 0
    """The expected time for its calls and its data; 0 if that is unknown."""
    is_prefetched: bool = False
    """Whether it was sent to wait behind others, and so says nothing about the round trip time."""
    frozen_ns: int = 0
    """How long it has spent in pauses that are over."""
    is_recalled: bool = False
    """Whether the peer has been asked to return it, for the program or for an idle peer."""


class CallAttempt(Struct, eq=False):
    """A batch that may start once. It moves between peers only while it is known not to have started."""

    # -- given by the program, and never changed

    batch: CallBatch
    blobs: Collection[BlobData]
    """Its function, arguments and files."""
    setup: RunSetup
    setup_blobs: Collection[BlobData]
    options: AttemptOptions = AttemptOptions()
    calls: int = 1
    backlog: int = 0
    """About how many calls of the program waited behind it when it was taken."""
    history: History = ()
    name: str = ""
    """Of its function."""
    reused: Collection[BlobData] = ()
    """Those of `blobs` that are earlier results, which a peer may still have."""
    variables: bytes = b""
    """What `setup.variables` is for a peer that is one of the owner's machines. It changes only with `setup`."""

    # -- its state

    stage: AttemptStage = UNPLACED
    wish: AttemptWish = WANTED
    assignment: PeerAssignment = field(default_factory=PeerAssignment)
    """The latest one. It means nothing while the attempt is `UNPLACED`."""

    # -- for choosing its peer

    taken_at: int = 0
    failures: tuple[tuple[NodeId, BatchEnded], ...] = ()
    """The peers that could not start it, each with its answer."""
    kept_peer: NodeId | None = None
    """While it waits for GPUs: the peer whose devices later batches leave to it."""
    needs: Needs | None = None
    """Caches `batch.needs` once it has had to wait."""
    has_alternatives: bool = False
    """Caches whether one of its labels has the form `a|b`. See `work_stealer.py`."""
    visited: tuple[NodeId, ...] = ()
    """The peers to which it was sent, if it has such labels."""

    # -- from its output

    printed_bytes: int = 0
    """Counted only on volunteers, whose output is limited."""
    has_met_upgrade: bool = False
    """Whether its worker has said that zlb was upgraded under the peer."""

    def advance(self, event: StageEvent) -> None:
        """Enter the next stage. An event that the table does not list is a bug, and raises `KeyError`."""
        self.stage = STAGE_TRANSITIONS[self.stage][event]

    def change_wish(self, event: WishEvent) -> None:
        self.wish = WISH_TRANSITIONS[self.wish][event]


NextAttempt = Callable[[int], CallAttempt | None]
"""Returns the program's next batch: any for 0, else one that may be prefetched and takes at most so many ns."""
