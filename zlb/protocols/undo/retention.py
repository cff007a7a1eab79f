"""When former versions go: all of them after some days, and most of them earlier if their disk is full."""

from collections import defaultdict, deque
from collections.abc import Container, Iterator
from itertools import takewhile

from zlb.core import limits
from zlb.protocols.undo.steps import Action, Kind, UndoStep, VersionOrigin

DAY_S = 24 * 3600
KEPT_DAYS = limits.UNDO_NS_MAX // (DAY_S * limits.SECOND)


def is_expired(written_s: float, now_s: float) -> bool:
    return (now_s - written_s) * limits.SECOND > limits.UNDO_NS_MAX


def find_reserve(disk_bytes: int) -> int:
    """Return the bytes that versions always leave free, for small writes such as a checkpoint's."""
    return min(limits.UNDO_FREE_BYTES_MIN, disk_bytes // 16)


def _may_be_own_work(step: UndoStep) -> bool:
    is_small = step.before.size <= limits.UNDO_OWN_BYTES_MAX
    return step.origin is VersionOrigin.EDITED or (step.origin is VersionOrigin.UNSENT and is_small)


class Expendables:
    """The versions that may go early, for each disk. Steps are added in the order in which they have happened.

    The user's own work stays: an edit during the run, or a small file that no item was sent, unless an earlier step has
    delivered it. A large one may go, or a job could not replace its old outputs on a disk that has no room for both.
    """

    def __init__(self) -> None:
        self._delivered: set[tuple[str, int, int]] = set()
        self._queues: defaultdict[int, deque[str]] = defaultdict(deque)
        self.disks_with_own_work: set[int] = set()

    def add(self, step: UndoStep, version: str, disk: int | None) -> None:
        """`version` is the path of the step's version, and `disk` is None if there is no such file."""
        is_from_zlb = (step.path, step.before.size, step.before.mtime_ns) in self._delivered
        if disk is not None and _may_be_own_work(step) and not is_from_zlb:
            self.disks_with_own_work.add(disk)
        elif disk is not None:
            self._queues[disk].append(version)
        # A file of the user's remains so if a job only appends to it, or sets its time.
        if step.after.kind is Kind.FILE and (step.action is Action.PUT or is_from_zlb):
            self._delivered.add((step.path, step.after.size, step.after.mtime_ns))

    def list_oldest(self, disk: int, exempt: Container[str]) -> Iterator[str]:
        """Yield what `take_oldest` would return, without taking it."""
        return takewhile(lambda version: version not in exempt, self._queues[disk])

    def take_oldest(self, disk: int, exempt: Container[str]) -> str | None:
        """`exempt` are among the latest."""
        queue = self._queues[disk]
        if queue and queue[0] not in exempt:
            return queue.popleft()
        return None
