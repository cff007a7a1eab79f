"""Immutable data that many calls may share: pickled functions, array contents, modules.

Equal data becomes the same `Blob`, so it is stored once and sent once per machine. Candidates are found by a sample of
their bytes and then compared, which is several times as fast as hashing. A blob lives as long as it is referenced.
"""

import itertools
import os
import re
import sys
import threading
import weakref
from collections.abc import Container, Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from zlb.core.limits import RECENT_BLOB_BYTES_MAX, RECENT_BLOBS_MAX
from zlb.drivers.system.memory import allocate
from zlb.drivers.system.private_files import is_own_temporary
from zlb.drivers.system.raw_files import write_reserved
from zlb.protocols.calls.result_part import ResultPart
from zlb.store.buffers import BUFFER_BYTES_MIN, Source, open_source
from zlb.store.digests import BLAKE3, DigestFunction, find_function, hash_pieces, mark_pin, read_digest
from zlb.store.result_origins import RemoteResult, find_origin, is_equal, take_sample
from zlb.store.scratch import PREFIX, scratch_directory

COPIED_BYTES = 16 << 20
"""Data is copied in steps, between which other threads can run."""

_unremoved: set[str] = set()
_ids = itertools.count(1)
_by_sample: weakref.WeakValueDictionary[object, Blob] = weakref.WeakValueDictionary()
_by_memory: weakref.WeakValueDictionary[int, Blob] = weakref.WeakValueDictionary()


class Blob:
    """Data in memory, or in a file that the blob owns."""

    __slots__ = (
        "__weakref__",
        "_data",
        "_path",
        "cache_name",
        "holder",
        "id",
        "is_being_named",
        "is_lent",
        "is_streamed",
        "origin",
        "remote",
        "size",
    )

    def __init__(self, data: bytes | memoryview) -> None:
        self.id, self.size = next(_ids), len(data)
        self._data: bytes | memoryview | None = data
        self._path = ""
        self.cache_name = b""
        self.is_being_named = False
        self.holder: bytes | None = None
        """See `BlobData` in `protocols/calls/channel.py` for these three. `FileNamer` sets them, for a large blob in a
        thread of its own. Code that already knows the digest may set `cache_name` first."""
        self.is_lent = False
        """Whether a handle of the program decides how long it lives."""
        self.is_streamed = False
        """Whether it holds the contents of files, which `read` never keeps in memory. Its creator sets it."""
        self.remote: RemoteResult | None = None
        """The result on a peer that it is, or that it probably comes from. `origin` is the place in the latter."""
        self.origin: ResultPart | None = None

    @classmethod
    def from_file(cls, path: str, size: int) -> Blob:
        blob = cls(b"")
        blob.size = size
        blob._own_file(path)
        return blob

    @property
    def path(self) -> str:
        """Of its file; empty if it has none."""
        return self._path

    @property
    def location(self) -> str:
        """Names its file for `link_file_blob` in another process."""
        return "/".join(Path(self._path).parts[-2:])

    @property
    def digest(self) -> bytes:
        """The name of its content in a store. Raise `OSError`."""
        return self.cache_name or self.find_digest(BLAKE3)

    def find_digest(self, function: DigestFunction) -> bytes:
        """Raise `OSError`."""
        if self.cache_name and find_function(self.cache_name) is function:
            return self.cache_name
        return self._compute_digest(function)

    def _compute_digest(self, function: DigestFunction) -> bytes:
        offsets = range(0, self.size, COPIED_BYTES)
        return hash_pieces((self.read(offset, COPIED_BYTES) for offset in offsets), function)

    def write(self, offset: int, data: memoryview) -> None:
        with open(self._path, "r+b" if offset else "wb") as file:
            file.seek(offset)
            write_reserved(file, data)

    def view(self) -> memoryview:
        data = self._data
        if data is None:
            data = self._data = open_source(self._path)
        return memoryview(data)

    def read(self, offset: int, size: int) -> memoryview:
        if not self.is_streamed:
            return self.view()[offset : offset + size]
        with open(self._path, "rb") as file:  # a mapping would count as this process's memory
            file.seek(offset)
            return memoryview(file.read(size))

    def lend(self) -> memoryview:
        """Return a read-only view that `intern` recognises without reading it."""
        view = self.view()
        _by_memory[id(view.obj)], self.is_lent = self, True
        return view.toreadonly()

    def to_bytes(self) -> bytes:
        data = self._data
        if not isinstance(data, bytes):
            data = self._data = bytes(self.view())
        return data

    def to_source(self) -> Source:
        """Return what a worker process needs to read it. Large data moves to a file, which may raise `OSError`."""
        if self.size < BUFFER_BYTES_MIN:
            return self.to_bytes()
        if not self._path:
            path = _new_path()
            try:
                with open(path, "wb") as file:
                    write_reserved(file, self.view())
            except OSError:
                _remove(os.getpid(), path)
                raise
            self._own_file(path)
        return self._path

    def link_into(self, directory: str) -> str:
        """Let a large blob's file appear in `directory` too, while the blob lives. Return its name there."""
        name = f"blob-{self.id}"
        with suppress(FileExistsError):
            os.link(self.to_source(), path := os.path.join(directory, name))
            weakref.finalize(self, _remove, os.getpid(), path)
        return name

    def _own_file(self, path: str) -> None:
        self._path, self._data = path, None
        weakref.finalize(self, _remove, os.getpid(), path)


def draw_blob_id() -> int:
    return next(_ids)


def ensure_file(blob: Blob) -> Blob:
    """Return the blob if it has a `path`, or else a copy that has one."""
    if blob.path:
        return blob
    copy = create_file_blob(blob.size)
    with open(copy.path, "wb") as file:
        file.write(blob.to_bytes())
    return copy


def create_file_blob(size: int, digest: bytes = b"", kind: type[Blob] = Blob) -> Blob:
    """Return a blob whose file the caller must create, for example with `write`. With a digest, it is to be a pin."""
    if not digest:
        return kind.from_file(_new_path(), size)
    blob = kind.from_file(f"{_new_path()}{mark_pin(digest)}", size)
    blob.cache_name = digest
    blob.is_streamed = True
    return blob


def reserve_path(owner: Blob, *suffixes: str) -> str:
    """Return a path for a file that is removed with `owner`, as are those with these suffixes."""
    path = _new_path()
    remove_with(owner, [path + suffix for suffix in ("", *suffixes)])
    return path


def remove_with(owner: Blob, paths: Iterable[str]) -> None:
    for path in paths:
        weakref.finalize(owner, _remove, os.getpid(), path)


def link_file_blob(location: str) -> Blob:
    """Return a blob that shares the file of another process of this user, and may outlive it. Raise `OSError`."""
    source = find_location(location)
    digest = read_digest(source)
    path = _new_path() + (mark_pin(digest) if digest else "")
    os.link(source, path)
    return Blob.from_file(path, os.stat(path).st_size)


def find_location(location: str) -> str:
    """Return the path for a `Blob.location`: that of a blob or pin, or of a worker's results. Raise `OSError`."""
    source = Path(scratch_directory()).parent / location
    is_valid = re.fullmatch(rf"{PREFIX}\w+/(blob-\d+(-\w+-([0-9a-f]{{2}})+)?|[\w.-]+-result-\d+)", location)
    if not (is_valid and is_own_temporary(source.parent)):
        raise FileNotFoundError(f"no blob is at {location!r}")
    return os.fspath(source)


def concatenate(parts: Iterable[bytes | memoryview]) -> Blob:
    """Return a blob with a copy of the parts."""
    views = [memoryview(part) for part in parts]
    copy, end = allocate(sum(map(len, views))), 0
    for view in views:
        _copy(view, copy[end : end + len(view)])
        end += len(view)
    return Blob(copy)


def _copy(source: memoryview, target: memoryview) -> None:
    """Page faults bound a large copy, so two threads share it. That needs NumPy, which releases the GIL."""
    if len(source) <= COPIED_BYTES or not sys.modules.get("numpy"):
        for start in range(0, len(source), COPIED_BYTES):
            target[start : start + COPIED_BYTES] = source[start : start + COPIED_BYTES]
        return
    import numpy as np

    first, second = zip(
        *(np.array_split(np.frombuffer(view, np.uint8), 2) for view in (target, source)), strict=True
    )
    helper = threading.Thread(target=np.copyto, args=second, name="zlb-copy")
    try:
        helper.start()
    except RuntimeError:  # no more threads, or the interpreter is exiting
        target[:] = source
    else:
        np.copyto(*first)
        helper.join()


def intern(data: bytes | memoryview, result: object = None) -> Blob:
    """Return a blob with the content that `data` has now. `result` is the `RemoteResult` that it is from, if known."""
    if isinstance(data, bytes) and len(data) < BUFFER_BYTES_MIN:
        return _by_sample.get(data) or _by_sample.setdefault(data, Blob(data))
    view = memoryview(data)
    whole: object = view
    while isinstance(whole, memoryview):  # a PickleBuffer adds a level
        whole = whole.obj
    blob = _by_memory.get(id(whole))
    if blob is not None and blob.size == len(view):
        own = blob.view()  # another thread may have moved it to a file since it was lent
        if own.obj is whole or is_equal(own, view):
            return blob
    sample = take_sample(view)
    blob = _by_sample.get(sample)
    if blob is None or not is_equal(blob.view(), view):
        blob = Blob(whole) if type(whole) is bytes and len(whole) == len(view) else concatenate([view])
        _by_sample[sample] = blob
    if blob.origin is None and blob.size >= BUFFER_BYTES_MIN:
        blob.remote, blob.origin = find_origin(sample, view, result)
    return blob


class RecentBlobs:
    """Keeps the blobs of recent calls alive, so that consecutive calls with the same data send it once."""

    def __init__(self) -> None:
        self._blobs: dict[Blob, None] = {}
        self._size, self._size_max = 0, RECENT_BLOB_BYTES_MAX
        self._latest: Blob | None = None
        self._large_files: list[Blob] = []
        """Those of the latest call that had any beyond the limit. They take no memory here."""
        self._lock = threading.RLock()

    def keep_files(self, blobs: Sequence[Blob]) -> None:
        self._large_files = [blob for blob in blobs if blob.size > self._size_max] or self._large_files
        self.keep(blobs)

    def keep(self, blobs: Sequence[Blob]) -> None:
        if len(blobs) == 1 and blobs[0] is self._latest:  # one function again and again
            return
        with self._lock:
            self._latest = blobs[0] if len(blobs) == 1 and blobs[0].size < BUFFER_BYTES_MIN else None
            for blob in blobs:
                if blob in self._blobs:
                    self._blobs[blob] = self._blobs.pop(blob)
                elif blob.size <= self._size_max and not blob.is_lent:
                    self._blobs[blob] = None
                    self._size += blob.size
            while self._size > self._size_max or len(self._blobs) > RECENT_BLOBS_MAX:
                oldest = next(iter(self._blobs))
                self._size -= oldest.size
                del self._blobs[oldest]

    def shrink(self, needed: Container[Blob]) -> bool:
        """Keep less from now on, as a machine may lack room. Return whether large blobs besides `needed` are freed."""
        with self._lock:
            kept = (*self._blobs, *self._large_files)
            spare = sum(blob.size for blob in kept if blob.size >= BUFFER_BYTES_MIN and blob not in needed)
            if spare:
                self._blobs.clear()
                self._large_files, self._size, self._size_max = [], 0, min(spare // 4, self._size_max)
            return spare > 0


def _new_path() -> str:
    return os.path.join(scratch_directory(), f"blob-{next(_ids)}")


def _remove(pid: int, path: str) -> None:
    if pid != os.getpid():
        return
    _unremoved.add(path)
    for file in _unremoved.copy():
        with suppress(OSError):  # Windows: it is still mapped
            with suppress(FileNotFoundError):  # removed with its directory
                os.unlink(file)
            _unremoved.discard(file)


if hasattr(os, "register_at_fork"):  # the files belong to the parent
    os.register_at_fork(after_in_child=_by_sample.clear)
