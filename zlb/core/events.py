"""Events that nodes emit to the process they live in (`Emit`). They are never sent to other nodes."""

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, NamedTuple

from msgspec import Struct

from zlb.core.ids import BROWSER_PREFIX, Endpoint, JobId, NodeId, Span
from zlb.core.load import Load
from zlb.core.work import Hit, Row

if TYPE_CHECKING:  # most commands do not load them
    from zlb.core.files import FileResult
    from zlb.core.message import Message

SILENT = "silent"
"""Why a neighbour was lost that does not answer any more."""
RESTARTED = "restarted"
"""Why a neighbour was lost whose new process has said HELLO already."""
REMOVED, DEMOTED = "was removed from the grid", "has lost its role in the grid"
UNNEEDED = "not needed any more"
"""Why a dialler ends a link that it no longer has a reason for."""
CROWDED = "this link is spare, and others need the room"
"""Why a surplus link is refused or ended. The other end compares this text."""
MESH_CHANGES = UNNEEDED, CROWDED
"""Reasons for a loss after which both nodes are still in the grid."""
ENDED_FOR_GOOD = RESTARTED, "stopped", REMOVED, DEMOTED
"""Reasons for a loss after which the same process does not return."""


class NeighbourUp(NamedTuple):
    """A link to `node` works in both directions."""

    node: NodeId


class NeighbourLost(NamedTuple):
    """`node` said goodbye, fell silent or was restarted. What it has published is void."""

    node: NodeId
    reason: str


class EndpointSilent(NamedTuple):
    """Nobody has answered at `endpoint` for some seconds. It is still called."""

    endpoint: Endpoint


class NeighbourRefused(NamedTuple):
    """The listener at `endpoint`, or the node of that name, refuses a link."""

    where: str
    code: int
    detail: str


class NameTaken(NamedTuple):
    """An older node that still runs has our name. Ours has to go on under another one."""

    why: str


class HitFound(NamedTuple):
    """A verified hit of the job. Emitted once for each."""

    job: JobId
    n: int
    digest: bytes
    worker: NodeId

    @property
    def hits(self) -> tuple[Hit]:
        """So that a listener can treat it like `HitsFound`."""
        return (Hit(self.n, self.digest),)


class HitsFound(NamedTuple):
    """The same as a `HitFound` for each of the hits of one report. An event for each would slow a search with many."""

    job: JobId
    hits: Sequence[Hit]
    worker: NodeId


HitEvent = HitFound | HitsFound
"""A report with one hit becomes a `HitFound`, and one with several a `HitsFound`. Listeners read `hits` of either."""


class WorkerView(NamedTuple):
    """What users see of a worker: integers searched for this job, its present rate, its leases.

    `credit`: integers that were done by it first and are believed; `trust`: what it is at least, from 0 to 1.
    """

    node: NodeId
    tested: int
    per_s: float
    leases: int
    credit: int = 0
    trust: float = 0.0


def count_by_browsers(workers: Iterable[WorkerView]) -> int:
    return sum(view.credit for view in workers if view.node.startswith(BROWSER_PREFIX))


class JobProgress(NamedTuple):
    """The progress of a job; `done` and `size` in integers, times in ns."""

    job: JobId
    size: int
    done: int
    hits: int
    per_s: float
    elapsed_ns: int
    workers: tuple[WorkerView, ...]
    best: Hit | None = None
    """Under a ranked rule: the last hit that was emitted."""


class JobSnapshot(NamedTuple):
    """A state from which the job can resume. Every hit within `done` was emitted before it."""

    job: JobId
    done: tuple[Span, ...]
    lowest: Hit | None
    """The best candidate of a search for the lowest hit, until it is emitted as `HitFound`."""
    is_urgent: bool = False
    """Whether a cheat's integers were taken back, so that the earlier snapshots are wrong."""
    authors: tuple[str, ...] | None = None
    """See `ResumedState`."""
    authored: tuple[tuple[NodeId, int, int], ...] = ()
    """The authors of the ranges that were done since the previous snapshot, in order. Some may be taken back by now."""


INTERRUPTED, TIMEOUT, UNREACHABLE = "interrupted", "timeout", "unreachable"
"""Why a user's program cancels or leaves its job: it was asked to, time is up, or no peer can be reached."""


class JobEnded(NamedTuple):
    """The end of a job. Emitted once.

    `status`: `found` (stop rule reached), `exhausted` (range searched, fewer hits than asked), `complete` (whole range
    searched as asked), `cancelled`, `failed`. `tested` counts reported integers, doubled work included; `recomputed`
    bounds from above how many were hashed more than once.
    """

    job: JobId
    status: str
    detail: str
    hits: int
    done: int
    tested: int
    recomputed: int
    elapsed_ns: int
    workers: tuple[WorkerView, ...]
    rows: tuple[Row, ...] = ()
    """Evidence for a certificate, if it was to be kept."""
    coordinator: NodeId = NodeId("")
    by_earlier_browsers: int = 0
    """What browsers had searched of the checkpoint from which it was resumed. Its submitter sets it."""
    by_earlier_kernels: tuple[Span, ...] = ()
    """What was searched before a retry has replaced its kernel."""
    repeated_here: int = 0
    """What this process has searched again, to confirm the results of browsers."""

    @property
    def has_ended_early(self) -> bool:
        return self.status in ("cancelled", "failed")

    @property
    def outcome(self) -> str:
        """`status` as users read it: a job that ran out of time has the outcome `timeout`."""
        return TIMEOUT if (self.status, self.detail) == ("cancelled", TIMEOUT) else self.status


class WorkerAccused(NamedTuple):
    """`node` gets no more of the job, as its reports cannot be true. `again` integers are searched once more."""

    job: JobId
    node: NodeId
    why: str
    again: int
    is_browser: bool = False
    """A browser's id names the machine of its dashboard, which is not to blame."""


class WorkBegan(NamedTuple):
    """The worker has taken its first lease of `job`, from `coordinator`."""

    job: JobId
    coordinator: NodeId


class WorkCredited(NamedTuple):
    """`worker` has done more verified mining work. `address` is the one it claimed, unchecked, or empty."""

    worker: str
    address: str
    hashes: int


class JobWaits(NamedTuple):
    """The job cannot go on until something changes; the line says why. An empty one ends the wait."""

    job: JobId
    why: str


class JobPaused(NamedTuple):
    """The process that coordinates a search without a tracker has paused or resumed it."""

    job: JobId
    is_paused: bool


class JobWarning(NamedTuple):
    """A worker's line for the submitter, such as that its kernel is another version. Emitted once for each text."""

    job: JobId
    text: str


class JobPolled(NamedTuple):
    """The state of an open job at the trackers. `waits` says why it makes no progress, if that is known."""

    job: JobId
    is_paused: bool
    coordinator: str
    waits: str


class TrackerOutage(NamedTuple):
    """The trackers of a job that is being followed have stopped answering, answer again, or were restored."""

    text: str


class LoadHeard(NamedTuple):
    """The load of a neighbour that takes tasks."""

    node: NodeId
    load: Load


class FalseResult(NamedTuple):
    """The neighbour `node` returned a task result with a false hit. Emitted once while it stays distrusted."""

    node: NodeId
    why: str


class TaskEnded(NamedTuple):
    """The result of a single task. Emitted once for each. `error` is empty, or says why it failed on `worker`.

    `value` and `data` are always empty.
    """

    task: str
    hits: tuple[Hit, ...]
    error: str
    worker: NodeId
    busy_ns: int
    value: bytes = b""
    data: bytes = b""


class FunctionsAnswered(NamedTuple):
    """How many of our Python functions a peer runs at once; if 0, why."""

    node: NodeId
    slots: int
    why: str


class DataFetched(NamedTuple):
    """Bulk data has arrived, or cannot be had. `from_others` of its `size` bytes did not come from its source."""

    name: bytes
    is_here: bool
    size: int
    from_others: int


class RoleChanged(NamedTuple):
    """A replica has another role in `term` (`raft.state_machine.Role`). It follows `leader`, if that is known."""

    role: str
    term: int
    leader: NodeId | None


class CommandApplied(NamedTuple):
    """The result of the command at `log_index`, which was appended in `term`."""

    log_index: int
    term: int
    result: object


class ReadConfirmed(NamedTuple):
    """What this replica has applied until now answers the read of that token."""

    token: int


class Answered(NamedTuple):
    """The final answer of a tracker to the ask of that number; `outcome` is a `wire.tracker_messages.AskOutcome`."""

    number: int
    outcome: int
    payload: bytes


class NoTracker(NamedTuple):
    """Asks wait, as no tracker answers or none leads. `why` is a line for a person; emitted again when it changes."""

    why: str


class RosterKnown(NamedTuple):
    """The tracker has sent the list of peers of that version."""

    version: int


class ClusterKnown(NamedTuple):
    """A tracker has learned the id of its cluster, or where its members listen. Without a leader it names none."""

    history: str
    members: tuple[Endpoint, ...]


class FeedUpdated(NamedTuple):
    """A new value of a feed: bytes, or if `packed` plain values as in `zlb.wire.values`.

    `published_ns` is the source's clock, in ns since 1970.
    """

    feed: str
    incarnation: int
    version: int
    published_ns: int
    value: bytes
    packed: bool


class GatewayMet(NamedTuple):
    """A neighbour has turned out to be a gateway."""

    gateway: NodeId


class GatewayHeard(NamedTuple):
    """A message about servers from another gateway, or from the agent of a server; None: it is gone."""

    gateway: NodeId
    load: Message | None


class FeedMissing(NamedTuple):
    """No node serves us `feed` yet; `why` is a line for a person. The search goes on."""

    feed: str
    why: str
    is_unknown: bool = False
    """Whether all who could know the feed have answered that nobody offers it."""


class FeedState(NamedTuple):
    """What a follower knows now. Unlike `FeedUpdated`, it is not delayed to the follower's period."""

    feed: str
    newest: FeedUpdated | None
    is_attached: bool
    """Whether any node serves us."""
    is_alive: bool
    """Whether `newest` is from a publisher that is still there."""


class FeedWarning(NamedTuple):
    """A line that the user of `feed` should see without asking, such as the loss of its publisher."""

    feed: str
    text: str


class FeedTaken(NamedTuple):
    """Another node, `node` at `listen`, has published `feed` for longer than we have."""

    feed: str
    node: NodeId
    listen: str


class ServingChanged(NamedTuple):
    """A peer has begun or ceased to take requests."""

    is_serving: bool


class Notice(NamedTuple):
    """One line for a person who watches; nothing depends on it."""

    text: str


class FileAnswered(NamedTuple):
    """A file server has answered the request of that sequence.

    `error` is empty or the name of an errno. `files` is the endpoint that serves the handles in the result, if that is
    another server. `is_retry`: the server was restarted meanwhile, and may have done the same before.
    """

    sequence: int
    error: str
    result: FileResult | None
    files: Endpoint
    is_retry: bool


class FeedTableChanged(NamedTuple):
    """A server of a pushed feed has rows for the trackers' log, or needs some: see `PushServer.take_unlogged`."""

    feed: str


class CallEvent(Struct, frozen=True, gc=False):
    """Base of what the cores of calls and requests tell their drivers."""


class Stopped(NamedTuple):
    """The node has ended, and its driver may."""


Event = (
    NeighbourUp
    | NeighbourLost
    | NeighbourRefused
    | NameTaken
    | EndpointSilent
    | HitFound
    | HitsFound
    | JobProgress
    | JobSnapshot
    | JobEnded
    | WorkerAccused
    | WorkBegan
    | WorkCredited
    | JobWaits
    | JobPaused
    | JobWarning
    | JobPolled
    | TrackerOutage
    | LoadHeard
    | FalseResult
    | TaskEnded
    | FunctionsAnswered
    | DataFetched
    | CallEvent
    | RoleChanged
    | CommandApplied
    | ReadConfirmed
    | Answered
    | NoTracker
    | RosterKnown
    | ClusterKnown
    | FeedUpdated
    | FeedMissing
    | FeedState
    | FeedWarning
    | FeedTaken
    | FeedTableChanged
    | GatewayMet
    | GatewayHeard
    | ServingChanged
    | Notice
    | FileAnswered
    | Stopped
)
