"""One change to one path, and whether it can be reversed.

A step is recorded before it happens, so a record may list steps that a kill has prevented. Undoing may be killed too.
Therefore nothing is assumed: each step is judged, the latest first, by what is at its path now. Records store these
structs, so fields are only appended.
"""

from enum import Enum, StrEnum, auto

from msgspec import Struct


class Kind(StrEnum):
    """What is at a path."""

    ABSENT = "absent"
    FILE = "file"
    LINK = "link"
    DIRECTORY = "directory"
    OTHER = "other"


class PathState(Struct, frozen=True, array_like=True):
    """The state of a path."""

    kind: Kind = Kind.ABSENT
    mode: int = 0
    size: int = 0
    mtime_ns: int = 0
    detail: str = ""
    """A link's target, a file's digest if it was read, or after an append the first added bytes in hex."""
    group: int = -1


ABSENT = PathState()


class Action(StrEnum):
    """What a step does."""

    PUT = "put"
    """Creates, replaces or deletes an entry."""
    APPEND = "append"
    CUT = "cut"
    """Takes back an append. Its version has only the bytes that it has removed."""
    MODE = "mode"
    TIME = "time"


class VersionOrigin(StrEnum):
    """What the item that has replaced a file knew of its contents."""

    SENT = "sent"
    UNSENT = "unsent"
    EDITED = "edited"
    """It was sent the file, which has changed here since."""


class UndoStep(Struct, frozen=True, array_like=True, tag="step"):
    """A change to the absolute `path`, in which no directory is a link."""

    action: Action
    path: str
    before: PathState
    after: PathState
    version: str = ""
    """Where the former contents are: a name in the record's folder, or a path on another disk."""
    origin: VersionOrigin = VersionOrigin.SENT
    is_open: bool = False
    """Whether a write in place may have stopped halfway, so that the file's size and time are unknown."""

    @property
    def needs_version(self) -> bool:
        """The step itself describes a link or an empty directory completely."""
        if self.action is Action.PUT:
            return self.before.kind in (Kind.FILE, Kind.OTHER)
        return self.action is Action.CUT


class StepVerdict(Enum):
    """What undoing does about a step."""

    REVERSE = auto()
    NOTHING = auto()
    """It has never happened, or is reversed already."""
    CHANGED = auto()
    """The path is no longer as the step has left it."""
    LOST = auto()
    """The former contents were not kept, or were dropped."""


def judge(step: UndoStep, present: PathState, has_version: bool) -> StepVerdict:
    is_as_left = _is_as_left(step, present)
    if is_as_left and (has_version or not step.needs_version):
        return StepVerdict.REVERSE
    if is_same(present, step.before):
        return StepVerdict.NOTHING
    return StepVerdict.LOST if is_as_left else StepVerdict.CHANGED


def is_same(present: PathState, recorded: PathState) -> bool:
    """Files are compared by their digests if both have one, so a mere change of time does not count."""
    if present.kind is not recorded.kind:
        return False
    if present.kind is Kind.LINK:
        return present.detail == recorded.detail
    if present.kind is not Kind.FILE:
        return True
    if (present.mode, present.size) != (recorded.mode, recorded.size):
        return False
    if present.detail and recorded.detail:
        return present.detail == recorded.detail
    return present.mtime_ns == recorded.mtime_ns


def has_lost_contents(size: int, mtime_ns: int, delivered_mtime_ns: int) -> bool:
    """A power failure leaves a file that was not flushed empty. Whoever else empties it changes its time."""
    return size == 0 and mtime_ns == delivered_mtime_ns


def _is_as_left(step: UndoStep, present: PathState) -> bool:
    before, after = step.before, step.after
    is_put_file = step.action is Action.PUT and present.kind is after.kind is Kind.FILE
    if is_put_file and has_lost_contents(present.size, present.mtime_ns, after.mtime_ns):
        return present.mode == after.mode
    if step.action is Action.PUT or present.kind is not after.kind:
        return is_same(present, after)
    if present.kind is Kind.DIRECTORY:
        return present.mode == after.mode
    if step.action is Action.APPEND and not after.detail.startswith(present.detail):
        return False
    if step.is_open:
        return min(before.size, after.size) <= present.size <= max(before.size, after.size)
    return (present.mode, present.size, present.mtime_ns) == (after.mode, after.size, after.mtime_ns)
