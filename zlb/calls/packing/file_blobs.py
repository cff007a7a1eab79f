"""Blobs that are large files of the user's. They are neither copied nor held in memory, but read as they are sent."""

from __future__ import annotations

import filecmp
import hashlib
import os
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from weakref import WeakValueDictionary

from zlb.calls.packing.blobs import Blob, create_file_blob
from zlb.calls.worker.buffers import Source

SAMPLE_BYTES = 4096

_by_identity: WeakValueDictionary[object, FileBlob] = WeakValueDictionary()
_bundles: WeakValueDictionary[bytes, Blob] = WeakValueDictionary()
_by_sample: WeakValueDictionary[object, FileBlob] = WeakValueDictionary()


class FileBlob(Blob):
    """The content that a file had when it had `status`."""

    def __init__(self, path: str, status: os.stat_result) -> None:
        super().__init__(b"")
        self.size, self.original, self._identity = status.st_size, path, _identify(status)
        self.is_streamed = True
        self.is_damaged = False
        """The file has changed while it was being read. The sender cannot stop there, so it has sent zeros, and the
        results of all calls with this blob are void."""

    def is_current(self) -> bool:
        with suppress(OSError):
            return _identify(os.stat(self.original)) == self._identity
        return False

    def read(self, offset: int, size: int) -> memoryview:
        size = min(size, self.size - offset)
        with suppress(OSError), open(self.original, "rb", buffering=0) as file:
            file.seek(offset)
            data = file.read(size)
            if len(data) == size and _identify(os.fstat(file.fileno())) == self._identity:
                return memoryview(data)
        self.is_damaged = True
        return memoryview(bytes(size))

    def to_bytes(self) -> bytes:
        """Only engines need the whole."""
        with suppress(OSError):
            data = Path(self.original).read_bytes()
            if self.is_current():
                return data
        self.is_damaged = True
        return bytes(self.size)

    def to_source(self) -> Source:
        if not self.is_current():
            self.is_damaged = True
            raise OSError(f"{self.original} has changed")
        return self.original

    @cached_property
    def digest(self) -> bytes:
        with open(self.original, "rb") as file:
            return hashlib.file_digest(file, "sha256").digest()


def spool_bundle(data: bytes) -> Blob:
    """Return a blob that holds the data in a temporary file, as a directory of small files may not fit the memory."""
    key = hashlib.sha256(data).digest()
    if (blob := _bundles.get(key)) is None:
        blob = create_file_blob(len(data))
        blob.write(0, memoryview(data))
        blob.is_streamed, _bundles[key] = True, blob
    return blob


def open_file_blob(path: str) -> FileBlob:
    """Return a blob with the content that the file has now: one that is in use already, if that is equal."""
    with open(path, "rb") as file:
        status = os.fstat(file.fileno())
        sample = status.st_size, file.read(SAMPLE_BYTES)
        file.seek(-min(SAMPLE_BYTES, status.st_size), os.SEEK_END)
        sample_end = file.read(SAMPLE_BYTES)
    identity = _identify(status), sample, sample_end  # two writes may fall into one tick of the clock
    if (blob := _by_identity.get(identity)) and blob.is_current() and not blob.is_damaged:
        return blob
    blob = _by_sample.get((sample, sample_end))
    if not (blob and blob.is_current() and not blob.is_damaged and filecmp.cmp(blob.original, path, False)):
        blob = _by_sample[sample, sample_end] = FileBlob(path, status)
    _by_identity[identity] = blob
    return blob


def _identify(status: os.stat_result) -> tuple[int, ...]:
    return status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns
