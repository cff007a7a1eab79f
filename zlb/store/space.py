"""One submitter's part of the store. Nothing here looks into another's, so knowing a digest gives no access.

A *pin* is a hard link that keeps an entry from being evicted. A *seal* is a modification time that marks a file as
verified (`store/seals.py`).
"""

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache

from zlb.core import limits
from zlb.drivers.system.inotify import WriteWatch
from zlb.store.digests import BLAKE3, DigestFunction, find_function, has_digest, hash_bytes
from zlb.store.entry_states import read_state
from zlb.store.place import TREES, find_space, is_foreign, open_store
from zlb.store.seals import is_sealed, lock_attributes, seal, write_sealed


class Space:
    """The entries of the submitter with this key. Without a key, the snapshots that this account makes of its files.

    A worker, which may have other variables than its peer, passes the space's `directory` instead.

    Any thread may use it. Its methods raise `OSError`, and `pin` and `add` may read a whole file.
    """

    def __init__(self, key: bytes = b"", *, directory: str = "") -> None:
        self.directory = directory or find_space(key)
        self._create()

    def locate(self, digest: bytes) -> str:
        return os.path.join(self.directory, digest.hex())

    def open_trees(self) -> str:
        """Return the directory for unpacked directories that outlive their run."""
        self._create()
        trees = os.path.join(self.directory, TREES)
        os.makedirs(trees, 0o700, exist_ok=True)
        return trees

    def pin(self, digest: bytes, size: int, target: str, is_private: bool = False) -> bool:
        """Create `target` with this content, and return True, if the entry is here and intact.

        With `is_private`, no item ever gets a link to that file, and its time stays as it is.
        """
        self._create()
        entry = self.locate(digest)
        try:
            _link_or_copy(entry, target)
        except FileNotFoundError:
            return False
        with _removed_on_error(target):
            if self._adopt(digest, size, target, is_private):
                return True
        remove_file(target)
        remove_file(entry)
        return False

    def _adopt(self, digest: bytes, size: int, pin: str, is_private: bool) -> bool:
        """Return whether a new pin is intact. Seal it if that disturbs no other holder."""
        with lock_attributes(pin) as status:
            if status.st_size != size or not self._verify(digest, pin, status):
                return False
            before = read_state(status, without_own_pin=True)
            if not before.is_held or (is_private and before.is_sealed):
                seal(pin, is_private)
                return True
        if not is_private:
            return True
        # It is lent, so items could write to it. The job gets a copy.
        with _draft_of(pin) as draft:
            shutil.copyfile(pin, draft)
            seal(draft, is_private)
        return has_digest(pin, digest)

    def _verify(self, digest: bytes, path: str, status: os.stat_result) -> bool:
        if status.st_size <= limits.READ_FILE_BYTES_MAX:
            return is_sealed(status) or has_digest(path, digest)
        # It may be lent. The watch then stands in for the seal, for as long as this process lives.
        watch = _open_watch()
        mark = watch.mark(path)
        if is_sealed(os.stat(path)) or watch.recall(mark) == digest or has_digest(path, digest):
            watch.remember(mark, digest)
            return True
        return False

    def read(self, digest: bytes, size: int) -> bytes | None:
        """Return a small entry, if it is here and intact."""
        entry = self.locate(digest)
        with suppress(FileNotFoundError):
            with open(entry, "rb", buffering=0) as file:
                data = file.read(size + 1)
                state = read_state(os.fstat(file.fileno()))
            if len(data) == size and hash_bytes(data, find_function(digest)) == digest:
                if not state.is_held:
                    seal(entry)  # this counts as a use
                return data
        return None

    def add(self, path: str, digest: bytes) -> None:
        """Make a file that was sealed, and is known to have this digest, an entry. The file remains as a pin."""
        status = os.stat(path)
        if is_sealed(status):
            self._verify(digest, path, status)  # which begins to watch it
        self._create()
        with _draft_of(self.locate(digest)) as draft:
            _link_or_copy(path, draft)

    def recover(self, path: str, digest: bytes, size: int, may_link: bool) -> None:
        """Make a former entry that an item has had an entry again, if it is unchanged.

        A seal does not prove that. If the item has edited the file and returned it as an output, the peer has sealed
        it again, with its new contents. So only the watch or the digest counts.
        """
        watch = _open_watch()
        mark = watch.mark(path)
        if os.path.getsize(path) != size or (watch.recall(mark) != digest and not has_digest(path, digest)):
            return
        watch.remember(mark, digest)
        self._create()
        # It is not sealed here, because the item may still have a link. `pin` verifies it again.
        with _draft_of(self.locate(digest)) as draft:
            if may_link:
                os.link(path, draft)
            elif shutil.disk_usage(self.directory).free > 2 * size:
                shutil.copyfile(path, draft)
            else:
                raise OSError("a copy would take the room of running calls")

    def add_bytes(self, data: bytes, function: DigestFunction = BLAKE3) -> bytes:
        """Make an entry without a pin, and return its digest."""
        digest = hash_bytes(data, function)
        self._create()
        try:
            write_sealed(self.locate(digest), data)  # a draft would cost more than the writing
        except FileExistsError:
            if self.read(digest, len(data)) is None:  # ext4 flushes a file that replaces another
                with _draft_of(self.locate(digest)) as draft:
                    write_sealed(draft, data)
        return digest

    def _create(self) -> None:
        """A cache may be deleted at any time, and another account may then take its name."""
        store = os.path.dirname(self.directory)
        if is_foreign(store) or not os.path.isdir(self.directory):
            open_store(store)
            with suppress(FileExistsError):
                os.mkdir(self.directory, 0o700)


def remove_file(path: str) -> None:
    with suppress(FileNotFoundError):
        os.unlink(path)


def _link_or_copy(source: str, target: str) -> None:
    try:
        os.link(source, target)
    except FileNotFoundError, FileExistsError:
        raise
    except OSError:  # another file system, or one without links
        with _removed_on_error(target):
            shutil.copyfile(source, target)
            if is_sealed(os.stat(source)):
                seal(target)


@contextmanager
def _draft_of(path: str) -> Iterator[str]:
    """Yield a name for a file that then replaces `path`. If the process is killed, it is evicted like an entry."""
    draft = f"{path}.{os.urandom(6).hex()}"
    try:
        yield draft
        os.replace(draft, path)
    finally:
        remove_file(draft)  # renaming also leaves it if both are links to one file


@contextmanager
def _removed_on_error(path: str) -> Iterator[None]:
    try:
        yield
    except BaseException:
        remove_file(path)
        raise


@cache
def _open_watch() -> WriteWatch:
    return WriteWatch(limits.WATCHED_FILES_MAX)
