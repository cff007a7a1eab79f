"""Blobs that are large files of the user's. They are neither copied nor held in memory, but read as they are sent."""

import errno
import os
import shutil
import threading
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from weakref import WeakSet, WeakValueDictionary

from zlb.core import limits
from zlb.drivers.system.fresh_status import fresh_stat
from zlb.drivers.system.raw_files import has_range
from zlb.store.blobs import Blob, reserve_path
from zlb.store.buffers import Source
from zlb.store.digests import BLAKE3, DigestFunction, hash_pieces, read_through
from zlb.store.file_memory import recall_signed, remember_signed
from zlb.store.signature_trust import SignatureTrust, secure_signature
from zlb.store.versions import sign_contents, sign_file
from zlb.workspace.manifest import LOCK_SUFFIX, PRESERVED_SUFFIX, UserFile

SAMPLE_BYTES = 4096

_by_identity: WeakValueDictionary[object, FileBlob] = WeakValueDictionary()
_by_sample: WeakValueDictionary[object, FileBlob] = WeakValueDictionary()
_readers: WeakValueDictionary[object, WeakSet[FileBlob]] = WeakValueDictionary()
"""The blobs that read each version of a file. They keep their sets alive."""


class FileBlob(Blob):
    """The content that a file had when it had `status`. Equal files share it, and any of them can supply it."""

    def __init__(self, path: str, status: os.stat_result) -> None:
        super().__init__(b"")
        self.size, self.original = status.st_size, path
        self.places: dict[str, os.stat_result] = {}
        self._fellows: list[WeakSet[FileBlob]] = []
        self.add_place(path, status)
        self._preserved: tuple[str, os.stat_result] | None = None
        self._preserving = threading.Lock()
        self._digests: dict[DigestFunction, bytes] = {}
        self.is_streamed = True
        self.is_damaged = False
        """The file has changed while it was being read. The sender cannot stop there, so it has sent zeros, and the
        results of all calls with this blob are void."""

    def add_place(self, path: str, status: os.stat_result) -> None:
        self.places[path] = status
        readers = _readers.setdefault(sign_contents(status), WeakSet())
        if self not in readers:
            readers.add(self)
            self._fellows.append(readers)

    def preserve(self, source: Path, may_link: bool) -> None:
        """Keep the content of `source` while this blob lives. Raise `OSError`."""
        with self._preserving:
            if self._preserved is None:
                path = self._shared_copy + PRESERVED_SUFFIX
                _duplicate(source, path, may_link)
                self._preserved = path, os.stat(path)

    def _list_places(self, preferred: str = "") -> Iterator[tuple[str, os.stat_result]]:
        """The preserved file is looked up last, because it appears just before another one changes."""
        first = preferred or self.original
        yield first, self.places[first]
        if not self._preserved:
            yield from list(self.places.items())
        if self._preserved:
            yield self._preserved

    def find_current(self, preferred: str = "") -> tuple[str, os.stat_result] | None:
        """Return a file that still has this content, and its status when it was added."""
        for path, status in self._list_places(preferred):
            with suppress(OSError):
                if sign_contents(fresh_stat(path)) == sign_contents(status):
                    return path, status
        return None

    def has_content_of(self, path: str) -> bool:
        if self.is_damaged or not (current := self.find_current()):
            return False
        with suppress(OSError), open(current[0], "rb") as own, open(path, "rb") as other:
            # Only the ctime shows a change whose author has restored the time.
            is_intact = sign_file(os.fstat(own.fileno())) == sign_file(current[1])
            return is_intact and has_range(own, 0, self.size, other)
        return False

    def read(self, offset: int, size: int) -> memoryview:
        size = min(size, self.size - offset)
        for path, status in self._list_places():
            with suppress(OSError), open(path, "rb") as file:
                file.seek(offset)
                data = file.read(size)
                if len(data) == size and sign_contents(os.fstat(file.fileno())) == sign_contents(status):
                    return memoryview(data)
        self.is_damaged = True
        return memoryview(bytes(size))

    def to_bytes(self) -> bytes:
        """Only engines need the whole."""
        data = self.read(0, self.size).obj
        assert isinstance(data, bytes)
        return data

    def to_source(self, own_path: str = "") -> Source:
        """A worker reads the file later. By then, other calls may have replaced all but the call's `own_path`."""
        if not (current := self.find_current(own_path)):
            self.is_damaged = True
            raise OSError(f"{self.original} has changed")
        return UserFile(current[0], current[1].st_mtime_ns, self._shared_copy).to_source()

    @cached_property
    def _shared_copy(self) -> str:
        return reserve_path(self, LOCK_SUFFIX, PRESERVED_SUFFIX)

    def _compute_digest(self, function: DigestFunction) -> bytes:
        if function not in self._digests:
            self._digests[function] = self._digest_any_place(function)
        return self._digests[function]

    def _digest_any_place(self, function: DigestFunction) -> bytes:
        while current := self.find_current():
            try:
                return _digest_file(*current, function)
            except OSError:
                if self.find_current() == current:  # else a call has just replaced that file
                    raise
        return _digest_file(self.original, self.places[self.original], function)


def _digest_file(path: str, status: os.stat_result, function: DigestFunction) -> bytes:
    key = path, sign_file(status), function.value
    if digest := recall_signed(key):
        return digest
    with open(path, "rb") as file:
        trust = secure_signature(file.fileno(), status)
        digest = hash_pieces(read_through(file), function)
        if sign_contents(os.fstat(file.fileno())) != sign_contents(status):
            raise OSError(f"{path} has changed while it was being read")
    remember_signed(key, digest, trust)
    return digest


def open_pinned(path: str, digest: bytes) -> FileBlob:
    """Return a blob for a private pin, whose digest is known. Raise `OSError`."""
    blob = FileBlob(path, os.stat(path))
    blob.cache_name = digest
    return blob


def open_file_blob(path: str) -> FileBlob:
    """Return a blob with the content that the file has now: one that is in use already, if that is equal."""
    return open_with_trust(path)[0]


def open_with_trust(path: str) -> tuple[FileBlob, SignatureTrust]:
    """Like `open_file_blob`, and also return how long the file's signature vouches for that content."""
    with open(path, "rb") as file:
        status = os.fstat(file.fileno())
        trust = secure_signature(file.fileno(), status)
        sample = status.st_size, file.read(SAMPLE_BYTES)
        file.seek(-min(SAMPLE_BYTES, status.st_size), os.SEEK_END)
        sample_end = file.read(SAMPLE_BYTES)
    # Two writes may fall into one tick of the clock.
    identity: object = status.st_dev, sign_file(status), sample, sample_end
    # Calls may get a link to a very large one, and links cannot differ in mode or time.
    is_linked = status.st_size >= limits.SHARED_FILE_BYTES_MIN
    key: object = sample, sample_end, (status.st_mode, status.st_mtime_ns) if is_linked else None
    if trust is SignatureTrust.MAPPABLE:  # only the digest tells its versions apart
        _by_identity.pop(identity, None)
        _by_sample.pop(key, None)
        identity = key = identity, _digest_file(path, status, BLAKE3)
    if (blob := _by_identity.get(identity)) and blob.find_current() and not blob.is_damaged:
        blob.add_place(path, status)  # it may be another hard link
    elif (blob := _by_sample.get(key)) and blob.has_content_of(path):
        blob.add_place(path, status)
    else:
        blob = _by_sample[key] = FileBlob(path, status)
    _by_identity[identity] = blob
    return blob, trust


def preserve_submitted(path: Path, is_in_place: bool = False) -> None:
    """Keep a file's version for the calls that were submitted with it, because a delivery is about to change it.

    A link suffices unless the change `is_in_place`.
    """
    if not _readers:
        return
    with suppress(OSError):  # usually no further call needs it, and one that does fails with the file's name
        status = path.stat()
        is_alone = status.st_nlink == 1 and not path.is_symlink()
        for blob in list(_readers.get(sign_contents(status), ())):
            blob.preserve(path, may_link=is_alone and not is_in_place)


def _duplicate(source: Path, target: str, may_link: bool) -> None:
    """Workers look for `target`, so it appears complete."""
    if may_link:
        with suppress(OSError):  # another file system
            os.link(source, target)
            return
    if shutil.disk_usage(os.path.dirname(target)).free < 2 * source.stat().st_size:
        raise OSError(errno.ENOSPC, "a copy would take the room of running calls")
    draft = Path(f"{target}.part")
    try:
        shutil.copyfile(source, draft)
        draft.replace(target)
    finally:
        draft.unlink(missing_ok=True)
