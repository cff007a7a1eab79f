"""The description of a map, which is the same whether it runs in its submitter or on a keeper."""

import os
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from zlb.maps.work_kind import FUNCTIONS, WorkKind
from zlb.workspace import is_undo_wanted
from zlb.workspace.undo import JobDirectories

if TYPE_CHECKING:
    from pathlib import Path

    from zlb.calls.client.options import Options
    from zlb.maps.checkpoint.map_keys import MapCode
    from zlb.maps.halting import HaltRule
    from zlb.maps.journal import NoteItem


class MapPlan(NamedTuple):
    """How the calls of a map are scheduled, and how their results are handed out."""

    kind: WorkKind = FUNCTIONS
    limit: int | None = None
    """How many calls may run at once."""
    halt: HaltRule | None = None
    order: list[int] | None = None
    """The position of each of the user's items among the rows, if those were sorted by cost."""
    # The next six are arguments of `Grid.map`.
    chunksize: int = 1
    buffersize: int | None = None
    ordered: bool = True
    timeout: float | None = None
    return_exceptions: bool = False
    progress: bool | str = False
    numbers_slots: bool = False
    """See `slot_numbers.py`."""


class MapRequest(NamedTuple):
    """A map as its submitter has it, before anything is pickled."""

    plan: MapPlan
    function: Callable[..., Any]
    iterables: tuple[Iterable[Any], ...]
    options: Options
    describe_code: Callable[[], MapCode]
    """Called only if results are stored under keys, because it reads files."""
    checkpoint: Path | None = None
    if_changed: str = "error"
    note_item: NoteItem | None = None
    """Describes an item for the journal. By default its arguments do."""
    keeps_versions: bool = True
    """False after `--no-undo`."""
    own_directory: str = ""
    """The user's directory, if commands may run in it, where zlb does not see their changes."""

    @property
    def is_undoable(self) -> bool:
        return self.keeps_versions and is_undo_wanted()

    def find_directories(self) -> JobDirectories:
        started_in = ""
        if self.options.project_root or self.options.outputs or self.plan.kind.is_always_a_job:
            with suppress(FileNotFoundError):  # the working directory was deleted
                started_in = os.path.realpath(os.curdir)
        unrecorded = ""
        if started_in and not self.is_undoable:
            unrecorded = started_in
        elif self.own_directory:
            unrecorded = os.path.realpath(self.own_directory)
        return JobDirectories(unrecorded, started_in, self.options.project_root)
