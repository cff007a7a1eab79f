"""The `w` and `x` modes of `FileClient.open`.

The built-in `open` truncates at once, so a writer that fails has destroyed the old content. Publishing only on close
would hide a log from its readers. So writes are staged until the first `flush` or `close`, and go to the file itself
from then on. Staged content is discarded if a write fails. If an exception leaves the file's own `with` block, it
replaces no older content: see `Replacement.commit`.
"""

import io
import os
import shutil
import sys
import tempfile
from collections.abc import Callable
from typing import Any, cast

from zlb.core.files import Handle
from zlb.core.limits import FILE_PIECE_BYTES
from zlb.files.connection import FileConnection
from zlb.files.replacement import Replacement, Unsaved, find_new_failure, is_failure, warn_unsaved


class StagedFile(io.RawIOBase):
    """Stages content beside its file and renames it. Where that cannot work, it stages locally and copies in place."""

    def __init__(
        self,
        name: str | bytes,
        readable: bool,
        replacement: Replacement,
        connect: Callable[[], FileConnection],
        open_handle: Callable[[Handle], io.RawIOBase],
    ) -> None:
        self.name, self._readable = name, readable
        self._replacement, self._connect, self._open_handle = replacement, connect, open_handle
        self._file = io.RawIOBase()
        self._existing: Handle | None = None
        self._partial: Handle | None = None
        """None if the content is staged locally."""
        self._is_staged = False
        self._failure: BaseException | None = None
        self._interruption: BaseException | None = None
        self._earlier_error = sys.exception()

    def begin(self, existing: Handle | None, has_links: bool) -> None:
        """Start staging. A rename would detach the hard links of the `existing` file."""
        self._existing = existing
        try:
            self._partial = None if has_links else self._replacement.begin(self._connect())
        except PermissionError:  # a read-only directory
            if existing is None:
                raise
        if self._partial is None:
            self._file = cast(io.RawIOBase, tempfile.TemporaryFile())  # noqa: SIM115 - closed with this file
        else:
            self._file = self._open_handle(self._partial)
        self._is_staged = True

    def readable(self) -> bool:
        return self._readable

    def writable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int | None:
        return self._file.readinto(buffer)

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        return self._file.seek(offset, whence)

    def truncate(self, size: int | None = None) -> int:
        return self._file.truncate(size)

    def write(self, data: Any) -> int | None:
        try:
            return self._file.write(data)
        except Exception as error:  # after a Ctrl-C, the buffer repeats the write
            self._failure = error
            raise

    def sync(self) -> None:
        """Publish, and return when everything written is on stable storage."""
        self._publish()
        if not self._is_staged:
            cast(Any, self._file).sync()

    def on_flush(self) -> None:
        """Publish, but not during exception handling: pandas and zipfile flush while a failure unwinds them."""
        if self._interruption is None and find_new_failure(self._earlier_error) is None:
            self._publish()

    def on_exit(self, error: BaseException | None) -> None:
        """Note how the file's own `with` block ends."""
        if is_failure(error):
            self._interruption = error

    def abort(self, error: BaseException) -> None:
        """Close without publishing."""
        self._failure = error
        self.close()

    def close(self) -> None:
        if self.closed:
            return
        try:
            self._publish()
        finally:
            super().close()
            if self._is_staged and not isinstance(self._failure, Unsaved):
                warn_unsaved(self.name, self._failure)
            if self._is_staged and self._partial is not None:
                io.RawIOBase.close(self._file)  # without waiting for a sync
            else:
                self._file.close()
            self._replacement.discard(self._connect())

    def _publish(self) -> None:
        if not self._is_staged or self._failure is not None:
            return
        try:
            offset = self._file.tell()
            handle = self._rename() or self._copy_in_place()
        except BaseException as error:
            self._failure = error
            raise
        self._file, self._is_staged = self._open_handle(handle), False
        self._file.seek(offset)

    def _rename(self) -> Handle | None:
        if self._partial is None:
            return None
        self._file.close()
        try:
            return self._replacement.commit(self._connect(), self._interruption)
        except PermissionError:  # another user's file in a sticky directory
            if self._existing is None:
                raise
            self._file = self._open_handle(self._partial)
            return None

    def _copy_in_place(self) -> Handle:
        assert self._existing is not None
        if self._interruption is not None and self._replacement.has_older_content(self._connect()):
            raise Unsaved.explain(self.name, self._keep_locally(), self._interruption) from self._interruption
        with self._file as staged, self._open_handle(self._existing) as target:
            target.truncate(staged.seek(0, os.SEEK_END))  # exceeds a quota before anything is overwritten
            staged.seek(0)
            shutil.copyfileobj(staged, target, FILE_PIECE_BYTES)
        return self._existing

    def _keep_locally(self) -> str:
        """Copy the staged content to a file of this machine, and return its path."""
        with tempfile.NamedTemporaryFile(prefix="zlb-unsaved-", delete=False) as kept:
            self._file.seek(0)
            shutil.copyfileobj(self._file, kept, FILE_PIECE_BYTES)
        return kept.name


class StagedBuffer(io.BufferedWriter):
    """Tells its `StagedFile` about `flush` and exceptions, which the built-in buffers do not."""

    raw: StagedFile

    def flush(self) -> None:
        super().flush()
        self.raw.on_flush()

    def __exit__(self, *error: Any) -> None:
        self.raw.on_exit(error[1])
        self.close()


class StagedRandomBuffer(io.BufferedRandom):
    """The same for `w+` and `x+`."""

    raw: StagedFile

    def flush(self) -> None:
        super().flush()
        self.raw.on_flush()

    def __exit__(self, *error: Any) -> None:
        self.raw.on_exit(error[1])
        self.close()


class StagedText(io.TextIOWrapper):
    """The text layer over either buffer."""

    def __exit__(self, *error: Any) -> None:
        cast(StagedBuffer, self.buffer).raw.on_exit(error[1])
        self.close()
