"""Replaces a remote file atomically, and only if its writer succeeded.

Checking the argument of `__exit__` is not enough: text wrappers, gzip, fsspec and pandas all call a plain `close()`
while an exception unwinds them. So a file that is being closed looks for that exception itself.
"""

from __future__ import annotations

import dis
import logging
import posixpath
import sys

from zlb.core import files
from zlb.core.files import Attributes
from zlb.drivers.file_names import partial_name
from zlb.files.connection import FileConnection

log = logging.getLogger(__name__)


class Replacement:
    """New content for `path`, kept in a temporary file until `commit`. `name` appears in errors."""

    def __init__(self, path: bytes, name: str | bytes) -> None:
        self._path, self._name = path, name
        self._partial = posixpath.join(posixpath.dirname(path), partial_name())
        self._created: dict[bytes, files.Handle] = {}
        """The files that `discard` has to remove."""
        self._earlier_error = sys.exception()
        """A file opened during error handling, such as a crash report, has not failed."""
        self.is_incomplete = False
        """Set when a write has failed."""

    def reserve(self, connection: FileConnection) -> None:
        """Create `path` as an empty file. Raise `FileExistsError` if it exists."""
        self._create(connection, self._path)

    def begin(self, connection: FileConnection) -> files.Handle:
        """Create the temporary file."""
        return self._create(connection, self._partial)

    def has_failed(self) -> bool:
        """Return whether a write has failed, or an exception is unwinding the writer."""
        error = sys.exception()
        return self.is_incomplete or (
            error is not None and error is not self._earlier_error and _is_unwinding(error)
        )

    def commit(self, connection: FileConnection) -> None:
        """Rename the temporary file, unless it was discarded."""
        try:
            if handle := self._created.get(self._partial):
                connection.ask(files.RenameFile(self._partial, self._path, handle), self._name)
                self._created.clear()
        finally:
            self.discard(connection)

    def discard(self, connection: FileConnection) -> None:
        """Remove what was created and not committed."""
        while self._created:
            remove_leftover(connection, *self._created.popitem())

    def _create(self, connection: FileConnection, path: bytes) -> files.Handle:
        # The random name need not be exclusive, so a retry after a server restart succeeds.
        created = connection.ask(files.CreateFile(path, exclusive=path == self._path), self._name)
        assert isinstance(created, Attributes)
        self._created[path] = created.handle
        return created.handle


def remove_leftover(connection: FileConnection, path: bytes, handle: files.Handle) -> None:
    """Clean up after an error, without masking it or waiting long for a server that is gone."""
    try:
        with connection.impatient():
            connection.ask(files.RemoveName(path, False, handle), path)
    except FileNotFoundError:
        return
    except OSError as error:
        log.warning("cannot remove the incomplete file %r: %s", path.decode(errors="replace"), error.strerror)


def _is_unwinding(error: BaseException) -> bool:
    """Return whether a failure is passing through `with` or `finally`.

    `except EOFError: file.close()` is a deliberate close that must keep its data. Only the handler's bytecode tells
    the two apart: an `except` clause matches the exception, or pops it at once if it is bare.
    """
    if isinstance(error, GeneratorExit) or (isinstance(error, SystemExit) and not error.code):
        return False
    if error.__traceback__ is None:
        return True
    frame = error.__traceback__.tb_frame
    is_caught, previous = False, ""
    for instruction in dis.get_instructions(frame.f_code):
        if instruction.offset > frame.f_lasti:
            break
        if previous == "PUSH_EXC_INFO":
            is_caught = instruction.opname == "POP_TOP"
        is_caught |= instruction.opname in ("CHECK_EXC_MATCH", "CHECK_EG_MATCH")
        previous = instruction.opname
    return not is_caught
