"""Replaces a remote file atomically, through a temporary file in the same directory."""

import errno
import logging
import posixpath
import secrets
import stat
import sys
from typing import Self

from zlb.core import files
from zlb.core.files import Attributes
from zlb.drivers.file_names import decode_name, partial_name
from zlb.files.connection import FileConnection
from zlb.files.permissions import (
    DEFAULT_FILE_MODE,
    Unreplaceable,
    partial_mode,
    refuse_link,
    refuse_protected,
)

log = logging.getLogger(__name__)
KEPT_NAME_BYTES = 200
"""So much of a file's name appears in that of its unsaved content, which must not get too long."""


class Unsaved(OSError):
    """An exception has interrupted the writer of a file, whose old and new content both exist now."""

    @classmethod
    def explain(cls, name: str | bytes, kept: str, interruption: BaseException) -> Self:
        why = (
            f"{type(interruption).__name__} has interrupted the writer, so the file keeps its old content, and the new "
            f"content is in {kept!r}. To replace the file, catch that exception inside the with block"
        )
        return cls(errno.ECANCELED, why, name)


class Replacement:
    """New content for `path`, kept in a temporary file until `commit`. `name` appears in errors."""

    def __init__(self, path: bytes, name: str | bytes) -> None:
        self._path, self._name = path, name
        self._partial = posixpath.join(posixpath.dirname(path), partial_name())
        self._created: dict[bytes, files.Handle] = {}
        """The files that `discard` has to remove."""
        self._mode: int | None = None
        """What `inspect` has found."""

    def inspect(self, connection: FileConnection) -> int:
        """Return the permissions of the new content. Raise `OSError` if the file must not be replaced."""
        if self._mode is None:
            self._mode = narrow_remote_mode(connection, DEFAULT_FILE_MODE, self._path, self._name)
        return self._mode

    def reserve(self, connection: FileConnection) -> None:
        """Create `path` as an empty file. Raise `FileExistsError` if it exists."""
        self._create(connection, self._path, DEFAULT_FILE_MODE)

    def begin(self, connection: FileConnection) -> files.Handle:
        """Create the temporary file, as private as the file that it will replace."""
        return self._create(connection, self._partial, partial_mode(self.inspect(connection)))

    def commit(
        self, connection: FileConnection, interruption: BaseException | None = None
    ) -> files.Handle | None:
        """Rename the temporary file and return its new handle; None if it was discarded.

        After an `interruption` of the writer, nobody can tell whether the content is complete: the program may expect
        that exception. It is saved unless that would destroy older content. Then keep both, and raise `Unsaved`.
        """
        if (handle := self._created.get(self._partial)) is None:
            return None
        if interruption is not None and self.has_older_content(connection):
            kept = self._name_unsaved()
            connection.ask(files.RenameFile(self._partial, kept, handle), self._name)
            del self._created[self._partial]
            raise Unsaved.explain(self._name, decode_name(kept), interruption) from interruption
        renamed = connection.ask(files.RenameFile(self._partial, self._path, handle), self._name)
        assert isinstance(renamed, Attributes)
        self._created.clear()
        return renamed.handle

    def has_older_content(self, connection: FileConnection) -> bool:
        try:
            existing = connection.ask(files.Lookup(self._path), self._name)
        except FileNotFoundError:
            return False
        assert isinstance(existing, Attributes)
        return existing.size > 0

    def _name_unsaved(self) -> bytes:
        """The leading dot hides it from readers that take a whole directory for one table."""
        directory, name = posixpath.split(self._path)
        start = name[:KEPT_NAME_BYTES].decode(errors="ignore")
        return posixpath.join(directory, f".{start}.unsaved-{secrets.token_hex(4)}".encode())

    def discard(self, connection: FileConnection) -> None:
        """Remove what was created and not committed."""
        while self._created:
            remove_leftover(connection, *self._created.popitem())

    def _create(self, connection: FileConnection, path: bytes, mode: int) -> files.Handle:
        # The random name need not be exclusive, so a retry after a server restart succeeds.
        created = connection.ask(files.CreateFile(path, exclusive=path == self._path, mode=mode), self._name)
        assert isinstance(created, Attributes)
        self._created[path] = created.handle
        return created.handle


def narrow_remote_mode(connection: FileConnection, mode: int, path: bytes, shown: str | bytes) -> int:
    """Return `mode` without the bits that a remote file at `path` lacks, for content that will replace that file.

    Raise `OSError` if it must not be replaced.
    """
    try:
        existing = connection.ask(files.Lookup(path), shown)
    except FileNotFoundError:
        return mode
    assert isinstance(existing, Attributes)
    if existing.kind is files.FileKind.SYMLINK:
        refuse_linked_directory(connection, path, shown)
        raise refuse_link(shown)
    if existing.kind is not files.FileKind.FILE:
        return mode
    if not existing.mode & stat.S_IWUSR:  # the server checks at the end, but by then all has been sent
        (opened,) = connection.try_all([files.CreateFile(path, exclusive=False)])
        if isinstance(opened, PermissionError):
            raise refuse_protected(shown)
    return mode & existing.mode


def refuse_linked_directory(connection: FileConnection, link: bytes, shown: str | bytes) -> None:
    """Raise `OSError` before a file replaces a link that may lead to a directory.

    A shell would write into that directory, so a loop that expects this would overwrite each file with the next.
    """
    (target,) = connection.try_all([files.Lookup(link, files.Follow.ALL)])
    is_file = isinstance(target, Attributes) and target.kind is files.FileKind.FILE
    is_broken = isinstance(target, OSError) and target.errno == errno.ENOLINK
    if not (is_file or is_broken):
        why = "a symbolic link that may lead to a directory: name that directory, or remove the link first"
        raise Unreplaceable(errno.EISDIR, why, shown)


def remove_leftover(connection: FileConnection, path: bytes, handle: files.Handle) -> None:
    """Clean up after an error, without masking it or waiting long for a server that is gone."""
    try:
        with connection.impatient():
            connection.ask(files.RemoveName(path, False, handle), path)
    except FileNotFoundError:
        return
    except OSError as error:
        log.warning("cannot remove the incomplete file %r: %s", path.decode(errors="replace"), error.strerror)


def is_failure(error: BaseException | None) -> bool:
    """Return False for no exception, and for those that end a program or generator normally."""
    if isinstance(error, SystemExit):
        return bool(error.code)
    return error is not None and not isinstance(error, GeneratorExit)


def find_new_failure(earlier: BaseException | None) -> BaseException | None:
    """Return the failure that is being handled, unless it is `earlier`, as when a crash report is written."""
    error = sys.exception()
    return error if error is not earlier and is_failure(error) else None


def warn_unsaved(name: str | bytes, error: BaseException | None) -> None:
    """Report discarded content. The program may catch `error`, and must not believe that the file was saved."""
    log.warning("%r was not saved: it was closed during or after %s", name, type(error).__name__)
