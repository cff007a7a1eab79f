"""Keeps large input files on a peer between runs, so that tomorrow's run need not send them again.

An entry is a directory with the file `data`, and its time is that of the last use. Its name is derived from the
submitter's key and the digest that the submitter has stated. So nobody can read or replace another's entry by knowing
its digest. The file is a hard link to the run's blob where possible, which costs no room but lets a call damage it. So
it is hashed before each use. All peers of one user share the cache.
"""

from __future__ import annotations

import hashlib
import os
import shutil
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

from zlb.calls.packing.blobs import Blob, create_file_blob
from zlb.core import limits
from zlb.drivers.step_thread import StepThread
from zlb.drivers.system.directories import cache_directory
from zlb.drivers.system.locks import lock_file, lock_folder

CACHE_NAME = "inputs-v1"


class FileCache:
    """The entries of the submitter with this key."""

    def __init__(self, key: bytes) -> None:
        self._key = key

    def take(self, digest: bytes, size: int) -> Blob | None:
        """Return a blob with this content, if the cache has it intact."""
        entry, blob = self._locate(digest), create_file_blob(size)
        data, path = entry / "data", blob.path
        try:
            with lock_file(entry / "lock"):
                # The calls of two runs must not share a file: either could damage it.
                _link_or_copy(data, path, may_link=data.stat().st_nlink == 1)
                with open(path, "rb") as file:
                    is_intact = hashlib.file_digest(file, "sha256").digest() == digest and file.tell() == size
                if not is_intact:
                    data.unlink()
                    return None
            os.utime(entry)
        except FileNotFoundError:
            return None
        return blob

    def keep(self, digest: bytes, blob: Blob) -> None:
        """Add a blob, unless it is too large. Delete the entries that were used least recently to make room."""
        entry = self._locate(digest)
        entry.parent.mkdir(0o700, exist_ok=True)
        with lock_folder(entry.parent):
            if not _make_room(entry.parent, blob):
                return
            entry.mkdir(exist_ok=True)
        with lock_file(entry / "lock"):
            (entry / "data").unlink(missing_ok=True)
            _link_or_copy(blob.path, entry / "data", may_link=True)

    def _locate(self, digest: bytes) -> Path:
        return cache_directory() / CACHE_NAME / hashlib.sha256(self._key + digest).hexdigest()


class CacheThread(StepThread):
    """Hashes and copies the files of one run."""

    def __init__(self, key: bytes) -> None:
        super().__init__("zlb-file-cache", "the cache of input files cannot be used")
        self._cache = FileCache(key)

    def take(self, digest: bytes, size: int, on_taken: Callable[[Blob | None], None]) -> None:
        def step() -> None:
            blob = None
            try:
                blob = self._cache.take(digest, size)
            finally:
                on_taken(blob)

        self.submit(step)

    def keep(self, digest: bytes, blob: Blob) -> None:
        self.submit(partial(self._cache.keep, digest, blob))


def _link_or_copy(source: Path | str, target: Path | str, may_link: bool) -> None:
    if may_link:
        with suppress(OSError):  # another file system
            os.link(source, target)
            return
    try:
        shutil.copyfile(source, target)
    except OSError:
        Path(target).unlink(missing_ok=True)
        raise


def _make_room(cache: Path, blob: Blob) -> bool:
    entries = sorted(filter(Path.is_dir, cache.iterdir()), key=os.path.getmtime)
    sizes = {entry: sum(file.stat().st_size for file in entry.glob("data")) for entry in entries}
    used = sum(sizes.values())
    room = shutil.disk_usage(cache).free + used
    if os.stat(blob.path).st_dev == cache.stat().st_dev:  # it has taken its room already
        room += blob.size
    size_max = min(limits.CACHED_FILES_BYTES_MAX, room // 2)
    if blob.size > size_max:
        return False
    for entry in entries:
        if used + blob.size <= size_max:
            break
        shutil.rmtree(entry, ignore_errors=True)
        used -= sizes[entry]
    return True
