"""The kinds of work that a map can hold. `zlb.Grid()` loads this module, so it imports nothing at run time."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from zlb.core.call_progress import JobKind
    from zlb.maps.journal import Ending

ReadTail = Callable[[str], bytes]
"""Returns the end of a call's large output, given the name of its file."""


class WorkKind(NamedTuple):
    """What the items of a map need of it. There are `FUNCTIONS`, and `COMMANDS` in `commands/endings.py`."""

    name: JobKind
    has_user_objects: bool
    """Whether its pickles hold the program's objects, which only the same Python with the same modules can load."""
    is_always_a_job: bool
    """Otherwise only a map with a checkpoint or a keeper has a journal and an id."""
    logs_unread_failures: bool
    read_ending: Callable[[ReadTail, Any, BaseException | None], Ending] | None = None
    """Reads a call's value or exception for the journal. By default only an exception says anything."""


FUNCTIONS = WorkKind("map", has_user_objects=True, is_always_a_job=False, logs_unread_failures=True)
