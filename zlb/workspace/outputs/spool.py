"""Where the submitter keeps the parts of results that are too large for its memory, such as a command's output.

Such data travels like an output file, and the result holds only its name: see `directory/running_call.py`. The name is
the data's digest, so the answers of two machines can be compared, and no peer can replace another's data."""

import os
import re
import tempfile
import threading
from collections import Counter
from collections.abc import Iterator
from functools import cached_property
from pathlib import Path

from zlb.core.limits import JOURNAL_TEXT_BYTES_MAX
from zlb.drivers.system.durable_files import move_into_place
from zlb.drivers.system.raw_files import COPIED_BYTES
from zlb.store.scratch import scratch_directory
from zlb.workspace.directory.call_files import SPOOL

SPOOLED_NAME = re.compile(rf"{re.escape(SPOOL)}/([0-9a-f]{{64}})")


class Spool:
    """`directory` is created when it is needed. Without one, the data is temporary. Any thread may use it."""

    def __init__(self, directory: str | os.PathLike[str] | None = None, keeps_all: bool = False) -> None:
        self._keeps_all = keeps_all
        self._given = None if directory is None else os.path.abspath(directory)
        self._users: Counter[Path] = Counter()
        """How many results need each file."""
        self._lock = threading.Lock()

    @cached_property
    def directory(self) -> Path:
        return Path(self._given or tempfile.mkdtemp(prefix="spool-", dir=scratch_directory()))

    def locate(self, name: str) -> Path:
        """Raise `ValueError`."""
        if not (found := SPOOLED_NAME.fullmatch(name)):
            raise ValueError(f"{name[:80]!r} is not the name of spooled output")
        return self.directory / found[1]

    def add(self, draft: Path, path: Path) -> None:
        with self._lock:
            if path not in self._users and path.exists():  # a stored result of an earlier run needs it
                self._users[path] = 1
            self._users[path] += 1
            move_into_place(draft, path)

    def read_tail(self, name: str) -> bytes:
        """Return somewhat more of its end than a journal keeps."""
        try:
            with self.locate(name).open("rb") as file:
                file.seek(max(0, file.seek(0, os.SEEK_END) - JOURNAL_TEXT_BYTES_MAX - 1))
                return file.read()
        except OSError, ValueError:  # the run reports that it has not arrived
            return b""

    def read(self, value: bytes | str, keep: bool) -> Iterator[bytes]:
        """Yield the data that a result stands for. Raise `OSError` or `ValueError`.

        Unless it is to be kept, its file is deleted once no other result needs it.
        """
        if isinstance(value, bytes):
            yield value
            return
        path = self.locate(value)
        with path.open("rb") as file:
            while piece := file.read(COPIED_BYTES):
                yield piece
        with self._lock:
            if not (keep or self._keeps_all) and path in self._users:
                self._users[path] -= 1
                if not self._users[path]:
                    del self._users[path]
                    path.unlink()
