"""Tells the submitter which files calls have read, so that a checkpoint can watch them: see `checkpoint/read_files.py`.

A call may build a path from its item, as in `open(f"data/{name}.csv")`, which no look at the code reveals. Audit
events do. Compiled code and other processes raise none, so their reads are seen only in a project's copy.
"""

import json
import os
import sys
from collections.abc import Collection, Container, Iterable, Iterator, Sized
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any

from zlb.calls.exchange.installed import is_installed
from zlb.calls.exchange.results import REPORT_MARK
from zlb.workspace.notices import notices, restore_text

if TYPE_CHECKING:
    from zlb.workspace.directory.open_watch import CopyOpens

READ_REPORT = f"{REPORT_MARK} read "
"""Followed by a path in JSON. No receiver has this address: a checkpoint takes it from the notices of its own map."""
OPENS_REPORT = f"{REPORT_MARK} opened "
"""Followed by a list of the project's names. A batch that lacks this report may have opened anything."""
_LISTINGS = frozenset(("os.listdir", "os.scandir"))
_STARTS = frozenset(("subprocess.Popen", "os.system", "os.posix_spawn", "os.fork"))
_CODE_SUFFIXES = ".py", ".pyc"
"""`source_reports.py` has these."""


class ReadReporter:
    """The files that the running batch opens for reading. A process has at most one, because its hook stays.

    `scratch` has the copies of files that were sent by name. Those are part of a result's key already.
    """

    def __init__(self, scratch: str) -> None:
        self._scratch = os.path.realpath(scratch) + os.sep
        self._values: Sized | None = None
        """Set while calls run. Its length is the index of the current one."""
        self._reads: set[tuple[int, str]] = set()
        self._listings: dict[str, bool] = {}
        """The directories that were listed, and whether only for imports."""
        self._has_started_process = False

        def audit(event: str, arguments: tuple[Any, ...]) -> None:  # a bound method is much slower as a hook
            if event == "open":
                self._note(arguments[0], arguments[2])
            elif event == "sqlite3.connect":
                self._note(arguments[0], os.O_RDONLY)
            elif event in _LISTINGS and isinstance(arguments[0] or "", str | bytes | os.PathLike):
                self._note_listing(arguments[0] or "", sys._getframe(1).f_globals.get("__name__", ""))
            elif event in _STARTS:
                self._has_started_process = True

        sys.addaudithook(audit)

    def begin(self, values: Sized) -> None:
        """`values` gets an entry for each call that ends."""
        self._values = values

    def _note(self, file: object, flags: int) -> None:
        values = self._values
        if (
            values is None
            or flags & (os.O_WRONLY | os.O_RDWR)
            or not isinstance(file, str | bytes | os.PathLike)
        ):
            return
        try:
            path = os.path.abspath(os.fsdecode(file))
        except OSError:  # the working directory is gone, so the call's own attempt fails too
            return
        self._reads.add((len(values), path))

    def _note_listing(self, directory: str | bytes | os.PathLike[str], caller: str) -> None:
        with suppress(OSError):  # as in `_note`
            path = os.path.abspath(os.fsdecode(directory))
            self._listings[path] = self._listings.get(path, True) and "importlib" in caller

    def take_import_listings(self) -> list[str]:
        """Return the directories that nothing but imports can have listed since the last call."""
        listings, self._listings = self._listings, {}
        has_started, self._has_started_process = self._has_started_process, False
        return [path for path, is_for_import in list(listings.items()) if is_for_import and not has_started]

    def end(self, failed: Container[int] = ()) -> set[str]:
        """Return the paths. Leave out the reads of the `failed` calls, whose input the user is expected to repair."""
        self._values = None
        reads, self._reads = self._reads, set()
        paths = {restore_text(path) for index, path in list(reads) if index not in failed}
        others = (path for path in paths if not path.startswith(self._scratch) and not is_installed(path))
        return {path for path in others if not path.endswith(_CODE_SUFFIXES)}


class BatchReads:
    """What a worker reports with each batch. All results depend on what its set-up and its imports have opened."""

    def __init__(self) -> None:
        self.audit: ReadReporter | None = None
        self.opens: CopyOpens | None = None
        self._common_paths: set[str] = set()
        self.common_names: set[str] | None = set()
        """None if the set-up may have opened anything."""

    @contextmanager
    def around_initializer(self) -> Iterator[None]:
        if self.opens is None:
            self.common_names = None
        if self.audit:
            self.audit.begin(())
        try:
            yield
        finally:
            self._common_paths |= self.audit.end() if self.audit else set()

    def _take_opened(self) -> set[str] | None:
        ignored = self.audit.take_import_listings() if self.audit else ()
        return self.opens.take(ignored) if self.opens else None

    def note_common(self) -> None:
        names = self._take_opened() if self.opens else set()
        self.common_names = None if names is None or self.common_names is None else self.common_names | names

    @contextmanager
    def around_calls(self, values: Sized, failed: Collection[int]) -> Iterator[None]:
        self.note_common()
        if self.audit:
            self.audit.begin(values)
        try:
            yield
        finally:
            for path in sorted(self.audit.end(failed) | self._common_paths) if self.audit else ():
                notices.add_report(READ_REPORT + json.dumps(path))
            names = self._take_opened()
            if self.opens and names is not None and not failed:  # the user will supply a failed call's input
                names |= self.opens.list_missed()
            if names is not None and self.common_names is not None and len(failed) < len(values):
                notices.add_report(OPENS_REPORT + json.dumps(sorted(names | self.common_names)))


def find_opened(received: Iterable[tuple[str, str]]) -> list[str] | None:
    """In the submitter: return the names that these notices report, if they do."""
    reports = (text.removeprefix(OPENS_REPORT) for _, text in received if text.startswith(f"{OPENS_REPORT}["))
    return next(map(json.loads, reports), None)


def list_reads(received: Iterable[tuple[str, str]]) -> Iterator[str]:
    """In the submitter: yield the paths that these notices report."""
    for _, text in received:
        if text.startswith(f'{READ_REPORT}"'):
            yield json.loads(text.removeprefix(READ_REPORT))
