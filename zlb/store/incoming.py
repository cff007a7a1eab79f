"""A file that arrives in pieces, and resumes after an interruption: a peer's input, or a result that is collected."""

import os
import shutil
from collections.abc import Sequence
from contextlib import suppress

from zlb.core import limits
from zlb.drivers.system.writeback import note_written
from zlb.store.digests import Hasher, find_function, read_through
from zlb.store.entry_states import EntryState, read_state
from zlb.store.seals import PRIVATE_MODE
from zlb.store.space import remove_file

PARTIAL_SUFFIX = ".part"


class IncomingFile:
    """Fills a new file at `path`, beginning with what an interrupted transfer has left. The caller removes that file.

    Until it is complete, it has a second name, `partial`, under which the next transfer finds it. Nothing is flushed,
    so only the digest shows whether such a beginning is intact.

    One thread may `append` while another calls `check_more`. All methods raise `OSError`.
    """

    def __init__(self, digest: bytes, size: int, path: str, partial: str) -> None:
        self.digest = digest
        self.size = size
        self._path = path
        self._partial = partial
        self._hasher = Hasher(find_function(digest))
        self._checked = 0
        self.received = 0
        """The offset of the next data. At first it is a multiple of `FILE_SEGMENT_BYTES`, and some data is missing."""
        if size > limits.FILE_SEGMENT_BYTES:
            self._take_partial()
        self._is_resumed = self.received > 0
        with open(os.open(path, os.O_WRONLY | os.O_CREAT, PRIVATE_MODE), "wb") as file:
            file.truncate(self.received)
        if size > limits.FILE_SEGMENT_BYTES:
            with suppress(OSError):  # without links, a transfer cannot resume
                os.link(path, self._partial)

    def _take_partial(self) -> None:
        try:
            os.rename(self._partial, self._path)
        except OSError:  # there is none, or it is on another file system
            return
        status = os.stat(self._path)
        if read_state(status) is not EntryState.UNVERIFIED:  # its writer is still alive, or has finished it
            copy = f"{self._path}.copy"
            try:
                shutil.copyfile(self._path, copy)
                os.replace(copy, self._path)
            finally:
                remove_file(copy)
        usable = min(status.st_size, self.size - 1)
        self.received = usable - usable % limits.FILE_SEGMENT_BYTES

    def append(self, pieces: Sequence[bytes | memoryview]) -> None:
        size = sum(map(len, pieces))
        if self.received + size > self.size:
            raise OSError("a piece lies beyond the end of its file")
        with open(self._path, "r+b") as file:
            file.seek(self.received)
            file.writelines(pieces)
        note_written(self._path, self.received, self.received + size)
        self.received += size

    def check_more(self) -> None:
        """Hash what has been appended, so that `finish` has little left to do."""
        with open(self._path, "rb", buffering=0) as file:
            file.seek(self._checked)
            for data in read_through(file, self.received - self._checked):
                self._hasher.update(data)
                self._checked += len(data)

    def finish(self, trusts_source: bool = False) -> bool:
        """Return whether the file has its digest.

        A source is trusted if it is the only one, and has verified the file. Then only a resumed file is hashed.
        """
        if trusts_source and not self._is_resumed:
            is_intact = self.received == self.size
        else:
            self.check_more()
            is_intact = self._checked == self.size and self._hasher.finish() == self.digest
        remove_file(self._partial)
        return is_intact
