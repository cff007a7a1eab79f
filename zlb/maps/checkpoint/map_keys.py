"""Gives a map's code a version, and each of its items the key under which a result is stored. It has no file."""

import logging
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import dropwhile, filterfalse
from typing import TYPE_CHECKING, NamedTuple

from zlb.calls.client.options import Options
from zlb.calls.program.common.numeric_settings import capture_settings, select_display, select_recorded
from zlb.calls.program.common.warning_filters import capture_filters
from zlb.calls.program.submitter.digests import FUNCTION, RowDigest
from zlb.calls.program.submitter.program_tracker import ProgramTracker
from zlb.drivers.system.this_process import DirectoryReader
from zlb.maps.checkpoint.code_versions import (
    INCLUDES,
    RESTARTED,
    CodeChanged,
    CodeVersion,
    CurrentCode,
)
from zlb.maps.checkpoint.item_keys import KEY, ItemKeys
from zlb.maps.checkpoint.named_variables import ALL_VARIABLES, describe_environment, list_named_changes
from zlb.maps.checkpoint.result_keys import ResultKey
from zlb.maps.checkpoint.row_keys import RowKeys
from zlb.maps.checkpoint.watched_inputs import ENVIRONMENT, FILE, WatchedInputs
from zlb.maps.input_reader import StoredResult
from zlb.workspace.inputs.checkpoint_files import note_checkpoint

if TYPE_CHECKING:
    from zlb.maps.checkpoint.project_baseline import ProjectState
    from zlb.workspace.project.project_files import ProjectFiles

Row = Sequence[object]
COMMON_FILES = "the list of files"

log = logging.getLogger("zlb")


class CommandHooks(NamedTuple):
    """What `zlb run` knows about its calls."""

    list_keys: Callable[[int, Row], Sequence[Row]]
    """Given a call's number and arguments, returns the rows to look for. A new result is stored under the first."""
    list_own_inputs: Callable[[int], Sequence[str]]
    """Given a call's number, returns the paths that it may read. These files are compared too."""
    common_inputs: Sequence[str]
    """Those that all calls may read."""
    sources: Sequence[str]
    """The code that their scripts refer to."""
    requirements: Sequence[str] = ()
    output_patterns: Sequence[str] = ()
    """What any call may return. See `own_outputs.py`."""
    sites: Sequence[str] = ()
    """The directories of the packages that follow."""
    is_grouped: bool = False
    """Whether each item is a part of one input: a block of `--pipe`, or a group of `-n`."""


def list_code(function: object, options: Options, program: ProgramTracker) -> dict[str, object]:
    """Return all that decides a result besides the arguments, by a name for messages."""
    settings = capture_settings()
    return {
        FUNCTION: function,
        "the initializer": program.initializer,
        COMMON_FILES: program.files.files if program.files else [],
        "env": program.env.read(),
        "the outputs": set(options.outputs),
        "the numeric settings": select_recorded(settings),
        "the options of NumPy or pandas": [  # no dicts, whose order an older checkpoint would miss
            (key, sorted(values.items())) for key, values in sorted(select_display(settings).items())
        ],
        "the warning filters": repr(
            list(dropwhile(lambda one: one[0] != "error", capture_filters()[::-1]))
        ).encode(),
    }


class MapCode(NamedTuple):
    """What identifies the results of a map besides their arguments."""

    parts: dict[str, object]
    """From `list_code`."""
    program: ProgramTracker | None = None
    """If it is given, its libraries, files and environment are compared too."""
    hooks: CommandHooks | None = None
    version: str | None = None
    key: Callable[..., object] | None = None
    project: ProjectFiles | None = None

    def observe_reads(self, program: ProgramTracker) -> None:
        program.observe_reads(self.hooks is None and self.version is None, self.project is not None)


class MapKeys:
    """The keys of a map without stored results. `MapCheckpoint` adds those. Raise `ZlbError`.

    `path` is where the results will be stored. Call `choose_version` before anything else.
    """

    def __init__(self, code: MapCode, path: str | os.PathLike[str]) -> None:
        note_checkpoint(path)
        parts = code.parts
        hooks = code.hooks
        self._hooks = hooks
        self._list_keys = hooks.list_keys if hooks else None
        if code.key is not None:
            self._list_keys = ItemKeys(code.key).list_keys
            parts = parts | {KEY: code.key}
        if code.project and (included := code.project.name_included()):
            parts = parts | {
                INCLUDES: os.fsencode("\0".join(included))
            }  # a string would be watched as a path
        self._key_advice = "" if self._list_keys else "; pass key= to say what identifies an item"
        self._directory = DirectoryReader().read()
        self._current = CurrentCode(parts, code.version, path)
        walk = self._current.walk
        self.local_classes = {
            name: kind for name, kind in walk.classes.items() if kind and "<locals>" in name
        }
        """The classes of the code that were defined in a function."""
        self._digests: dict[int, RowDigest] = {}
        """Of the calls that have to run, by their number."""
        self._texts = [] if hooks else list(walk.texts)
        """The strings in a map's code. A command's variables are among its parts."""
        sources = hooks.sources if hooks else ()
        if hooks:
            walk.texts = dict.fromkeys(hooks.common_inputs)
        self._project: ProjectState | None = None
        if code.project:
            from zlb.maps.checkpoint.project_baseline import ProjectState

            snapshot = code.project.take_snapshot()
            self._project = ProjectState(snapshot, self._directory, code.version is not None, walk.texts)
            walk.texts = dict.fromkeys(filterfalse(self._project.has_file, walk.texts))
            sources = list(filterfalse(self._project.has_file, sources))
        self._inputs: WatchedInputs | None = None
        if code.program and hooks is None and code.version is None:
            packages = code.program.packages
            requirements = packages.with_pins().requirements if packages else ""
            self._inputs = WatchedInputs(walk, code.program.reports, path, requirements)
        if hooks:
            self._inputs = WatchedInputs(walk, None, path, hooks.requirements, sources, hooks.sites)

    def choose_version(
        self, stored: Sequence[CodeVersion], counts: Mapping[int, int], if_changed: str, name: str
    ) -> None:
        """See `CurrentCode.choose_version`."""
        self.version = self._current.choose_version(stored, counts, if_changed, name)
        if self._inputs:
            self._compare_inputs(self._inputs, counts, if_changed, name)
        self._keys = RowKeys(self.version, self._current)

    def _compare_inputs(
        self, inputs: WatchedInputs, counts: Mapping[int, int], if_changed: str, name: str
    ) -> None:
        count = counts.get(self.version.number)
        changes = inputs.find_changes(self.version.inputs)
        changes.used.extend(FILE + name for name in self._list_changed_reads())
        if (record := self.version.inputs.get(ALL_VARIABLES)) is not None:
            named = list_named_changes(record, self._texts, [*self._texts, *self._list_opened()])
            changes.used.extend({ENVIRONMENT + name for name in named}.difference(changes.used))
        if count and changes.used and if_changed == "error":
            raise CodeChanged(name, changes.used)
        if count and (changes.used or changes.others) and if_changed == "restart":
            log.warning(RESTARTED, name, changes.describe(), f"{count:,}")
            self.version = self._current.restart(self.version, counts)
        inputs.begin_run(self.version.inputs, if_changed == "reuse" or not count, name)
        self.version.inputs[ALL_VARIABLES] = describe_environment()

    def _list_changed_reads(self) -> Mapping[str, str]:
        return {}

    def _list_opened(self) -> Iterable[str]:
        return ()

    def find(self, first: int, rows: Sequence[Row]) -> list[StoredResult | None]:
        """Return the stored result of each row, or None if the call has to run. No rows mean the end of the input."""
        for number, row in enumerate(rows, first):
            if digest := self._digest(number, self._list_choices(number, row)[0]):
                self._digests[number] = digest
        return [None] * len(rows)

    def take_key(self, number: int) -> ResultKey | None:
        """Return the key of a call that `find` had no result for; None if its arguments cannot be compared."""
        digest = self._digests.pop(number, None)
        if digest is None:
            return None
        key = ResultKey.from_digest(digest, self._directory)
        if self._project and digest.texts:
            key.texts = list(digest.texts)
            key.named_files = [
                *key.named_files,
                self._project.describe_item(digest.texts, self._hooks is not None),
            ]
        return key

    def _list_choices(self, number: int, row: Row) -> Sequence[Row]:
        """Return the rows under which a call's result may be stored. A new one is stored under the first."""
        return self._list_keys(number, row) if self._list_keys else (row,)

    def _digest(self, number: int, row: Row) -> RowDigest | None:
        try:
            digest = self._keys.digest(row)
        except Exception as error:  # noqa: BLE001 - a missing file or a failed future also fails the call
            why = repr(error)
        else:
            if self._hooks:
                paths = dict.fromkeys([*digest.texts, *self._hooks.list_own_inputs(number)])
                digest = digest._replace(texts=list(paths))
            if not digest.opaque:
                return digest
            why = f"it has a {digest.opaque[0]}"
        text = "calls are not stored if their arguments cannot be compared"
        self._warn(text, f"call {number}: {why}{self._key_advice}")
        return None

    def _warn(self, text: str, example: str) -> None:
        """Without a checkpoint, this does not concern the user."""
