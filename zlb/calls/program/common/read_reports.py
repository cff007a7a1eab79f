"""Tells the submitter which files calls have read, so that a checkpoint can watch them: see `checkpoint/read_files.py`.

A call may build a path from its item, as in `open(f"data/{name}.csv")`, which no look at the code reveals. Audit
events do. Compiled code and other processes raise none, so their reads stay unknown.
"""

import json
import os
import sys
from collections.abc import Container, Iterable, Iterator, Sized
from typing import Any

from zlb.calls.exchange.installed import is_installed
from zlb.calls.exchange.results import REPORT_MARK
from zlb.workspace.notices import notices, restore_text

READ_REPORT = f"{REPORT_MARK} read "
"""Followed by a path in JSON. No receiver has this address: a checkpoint takes it from the notices of its own map."""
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

        def audit(event: str, arguments: tuple[Any, ...]) -> None:  # a bound method is much slower as a hook
            if event == "open":
                self._note(arguments[0], arguments[2])
            elif event == "sqlite3.connect":
                self._note(arguments[0], os.O_RDONLY)

        sys.addaudithook(audit)

    def begin(self, values: Sized) -> None:
        """`values` gets an entry for each call that ends."""
        self._reads = set()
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

    def report(self, failed: Container[int]) -> None:
        """Leave out the reads of the `failed` calls, whose input the user is expected to repair."""
        self._values = None
        paths = {restore_text(path) for index, path in list(self._reads) if index not in failed}
        for path in sorted(paths):
            if not (path.startswith(self._scratch) or path.endswith(_CODE_SUFFIXES) or is_installed(path)):
                notices.add_report(READ_REPORT + json.dumps(path))


def list_reads(received: Iterable[tuple[str, str]]) -> Iterator[str]:
    """In the submitter: yield the paths that these notices report."""
    for _, text in received:
        if text.startswith(f'{READ_REPORT}"'):
            yield json.loads(text.removeprefix(READ_REPORT))
