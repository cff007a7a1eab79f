"""The two kinds of work that a node holds in its queue: single tasks, and attempts at requests."""

from dataclasses import dataclass
from typing import NamedTuple

from zlb.core.ids import NodeId, RunId
from zlb.core.limits import TASK_HOPS_MAX
from zlb.core.work import Task
from zlb.protocols.balancing.failing_peers import Failure
from zlb.wire.balancing_messages import SentTask
from zlb.wire.request_messages import SentRequest


@dataclass(slots=True)
class HeldTask:
    """A task that we are responsible for. `source` gave it to us; None: it was submitted here."""

    task: Task
    source: NodeId | None
    hops: int
    to: NodeId | None = None
    """The node that has it, if it was given away."""
    given_to: tuple[NodeId, ...] = ()
    """All nodes that have had it from us."""
    run_id: RunId | None = None
    since: int = 0
    """When it began to run, or was last given away."""
    returns: bool = False
    """Whether its run was stopped so that it can move: it waits again then, unless it was done already."""
    false_from: tuple[NodeId, ...] = ()
    """The neighbours that returned a false result for it, in order."""
    failures: tuple[Failure, ...] = ()
    """The errors that neighbours have returned for it, in order."""

    @property
    def id(self) -> str:
        return self.task.id

    @property
    def size(self) -> int:
        return len(self.task.search.params)

    @property
    def cost_ns(self) -> int:
        """Its submitter's estimate, which this machine's pace corrects."""
        return self.task.cost_ns

    def pack(self, is_move: bool, offer: int = 0, final: str = "") -> SentTask:
        """Return the task as it is sent. `final` is the node that gets it in the end.

        The step from a node without slots to its first peer is no move.
        """
        task = self.task
        hops = TASK_HOPS_MAX if task.stays else self.hops + is_move
        kernel, params, start, stop, hits_max, *_ = task.search
        return SentTask(
            task.id, hops, task.cost_ns, kernel, params, start, stop - start, hits_max, offer, final
        )


class BatchKind(NamedTuple):
    """Up to `size` requests of one kind can share a run."""

    task: str
    size: int = 1
    timeout_ns: int = 0
    parameters: tuple[int | str, ...] = ()
    """The number of positional arguments, and then the keywords in sorted order."""
    feeds: bytes = b""
    """A run expects one set of feed versions."""


@dataclass(slots=True, eq=False)
class HeldRequest:
    """An attempt of the client `source`. It is never given away or stopped: see `requests/`."""

    sent: SentRequest
    source: NodeId
    id: str
    kind: BatchKind
    run_ns: int
    """How long a run of its task took on this machine, on average, when it arrived."""

    @property
    def hops(self) -> int:
        return self.sent.hops

    @property
    def size(self) -> int:
        return len(self.sent.params)

    @property
    def cost_ns(self) -> int:
        """Its share of a full batch."""
        return max(1, self.run_ns // self.kind.size)


type HeldWork = HeldTask | HeldRequest
