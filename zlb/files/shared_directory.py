"""Shares a directory with other machines. Paths are opened name by name, and never through a symbolic link.

Each name is opened below the directory that was opened before (`openat`, `O_NOFOLLOW`). So neither `..` nor a link, nor
a rename at the wrong moment, leads out of the shared directory. For readers, `links` first rewrites a path with links
into one without.
"""

import errno
import logging
import os
import stat
import threading
import time
from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from hashlib import blake2b
from pathlib import Path

from zlb.core import files
from zlb.core.files import (
    Attributes,
    FileKind,
    FileResult,
    Follow,
    Handle,
    Listing,
    NamedFile,
    is_partial,
    split_names,
)
from zlb.core.limits import FILE_PATH_BYTES_MAX, OPEN_FILES_MAX, PARTIAL_FILE_KEPT_NS
from zlb.drivers.file_names import check_name
from zlb.drivers.system.birth_times import birth_time_ns
from zlb.drivers.system.durable_files import sync_file
from zlb.drivers.system.errors import os_error
from zlb.drivers.system.fresh_status import fresh_stat
from zlb.drivers.system.raw_files import (
    O_DIRECTORY,
    O_NOFOLLOW,
    O_NONBLOCK,
    walk_below,
)
from zlb.files.file_batches import read_batch, write_batch
from zlb.files.file_contents import FileContents, describe, handle_key
from zlb.files.links import LinkResolver
from zlb.files.permissions import check_replaceable, settle_mode
from zlb.files.quota import Quota
from zlb.membership.key_filter import KeyFilter
from zlb.store.versions import Signature, sign_contents

DIRECTORY = os.O_RDONLY | O_DIRECTORY | O_NOFOLLOW
FILE = O_NOFOLLOW | O_NONBLOCK
"""Opening a pipe must not wait for its other end."""
FIRST_SWEEP_S, SWEEP_INTERVAL_S = 10, 24 * 3600
"""When expired temporary files are looked for. That walks the whole tree."""
LISTINGS_KEPT = 8
"""Sorted names of large directories, so that their next page need not sort them again."""
RENAMED_KEPT = 1_024
"""Files that were renamed through us, so that those who have them open find them."""


class SharedDirectory(FileContents):
    """Performs file operations below `root`, from any thread. Raises `OSError` as system calls do.

    The files there may take `bytes_max` together; None is all that the disk has. `keys` are withheld.
    """

    def __init__(
        self,
        root: Path,
        writable: bool,
        open_files_max: int = OPEN_FILES_MAX,
        bytes_max: int | None = None,
        keys: KeyFilter | None = None,
    ) -> None:
        super().__init__(open_files_max, keys)
        self._root = os.open(root, os.O_RDONLY | O_DIRECTORY)
        self._keys.check_directory(self._root)
        self._links = LinkResolver(root, self._directory)
        self._writable = writable
        self.quota = None if bytes_max is None else Quota(self._root, bytes_max)
        self._listings: OrderedDict[Signature, list[bytes]] = OrderedDict()
        self._renamed: OrderedDict[tuple[int, int], bytes] = OrderedDict()
        self._renames, self._renaming = 0, threading.Lock()
        self._reading_batch, self._writing_batch = threading.Lock(), threading.Lock()
        """Batches take turns: threads that make many short system calls only contend for the GIL."""
        found = os.fstat(self._root)
        identity = f"{found.st_dev} {found.st_ino} {birth_time_ns(self._root)}".encode()
        self.server = int.from_bytes(blake2b(identity, digest_size=8).digest())
        """The same at every start, so that handles outlive the process."""
        self._closed = threading.Event()
        self._sweeper = threading.Thread(target=self._sweep, name="zlb-sweep", daemon=True)
        if writable:
            self._sweeper.start()

    def close(self) -> None:
        """Close all files."""
        self._closed.set()
        if self._writable:
            self._sweeper.join()
        self._open.close()
        os.close(self._root)

    def _remove_abandoned(self) -> None:
        """Remove the expired temporary files of writers that were killed."""
        for _, _, names, directory in walk_below(self._root):
            if self._closed.is_set():
                return
            for name in filter(is_partial, names):
                with suppress(FileNotFoundError, PermissionError):  # finished meanwhile, or another user's
                    found = fresh_stat(name, dir_fd=directory, follow_symlinks=False, is_listed=True)
                    if time.time_ns() - found.st_ctime_ns > PARTIAL_FILE_KEPT_NS:  # copies backdate mtime
                        os.unlink(name, dir_fd=directory)
                        self._open.close(found.st_ino)

    def _sweep(self) -> None:
        pause_s = FIRST_SWEEP_S
        while not self._closed.wait(pause_s):
            try:
                self._remove_abandoned()
            except OSError as error:
                logging.getLogger(__name__).warning("cannot remove expired temporary files: %s", error)
            pause_s = SWEEP_INTERVAL_S

    def perform(self, operation: files.FileOperation) -> FileResult | None:
        """Perform one operation."""
        if isinstance(operation, files.Mutation) and not self._writable:
            raise os_error(errno.EROFS)
        match operation:
            case files.GetAttributes() | files.ReadFile():  # most are, and each case takes its time
                pass
            case files.Lookup(path, follow):
                return self._look_up_through_links(path, follow)
            case files.ListDirectory(path, after, count, follow):
                with suppress(NotADirectoryError):  # which a link causes too
                    return self._list(path, after, count)
                return self._list(self._resolve(path, follow), after, count)
            case files.ReadFiles() | files.WriteFiles():
                return self._perform_batch(operation)
            case (
                files.CreateFile()
                | files.MakeDirectory()
                | files.RemoveName()
                | files.RenameFile()
                | files.LinkFile()
            ):
                return self._change_names(operation)
        return super().perform(operation)

    def _perform_batch(self, operation: files.ReadFiles | files.WriteFiles) -> FileResult | None:
        if isinstance(operation, files.ReadFiles):
            with self._reading_batch:
                return read_batch(operation, lambda path: self._directory(split_path(path)), self._keys)
        if self.quota is not None:
            self.quota.count_soon()
        with self._writing_batch:
            write_batch(operation, lambda path: self._directory(split_path(path)), self.quota)
        return None

    # -- names

    def _change_names(self, operation: files.FileOperation) -> FileResult | None:
        if self.quota is not None:
            self.quota.count_soon()
        match operation:
            case files.CreateFile(path, exclusive, mode):
                with self._parent(path) as (parent, name):
                    flags = os.O_WRONLY | os.O_CREAT | FILE | (os.O_EXCL if exclusive else 0)
                    os.close(os.open(name, flags, mode, dir_fd=parent))
                    sync_file(parent)
            case files.MakeDirectory(path, mode):
                with self._parent(path) as (parent, name):
                    os.mkdir(name, mode, dir_fd=parent)
                    sync_file(parent)
            case files.RemoveName(path, directory, handle):
                with self._parent(path, refuses_keys=True) as (parent, name):
                    number = self._require(parent, name, handle)
                    if directory:
                        os.rmdir(name, dir_fd=parent)
                    else:
                        os.unlink(name, dir_fd=parent)
                    sync_file(parent)
                self._open.close(number)
                return None
            case files.RenameFile(path, to, handle, mode):
                self._rename(path, to, handle, mode)
                return self._look_up(to)
            case files.LinkFile(path, to):
                with (
                    self._parent(path, refuses_keys=True) as (parent, name),
                    self._parent(to) as (new_parent, new_name),
                ):
                    os.link(name, new_name, src_dir_fd=parent, dst_dir_fd=new_parent, follow_symlinks=False)
                    sync_file(new_parent)
                return self._look_up(to)
            case _:
                raise os_error(errno.ENOTSUP)
        return self._look_up(path)

    def _rename(self, path: bytes, to: bytes, handle: Handle, mode: int) -> None:
        with (
            self._parent(path, refuses_keys=True) as (parent, name),
            self._parent(to) as (new_parent, new_name),
        ):
            try:
                self._require(parent, name, handle)
            except FileNotFoundError:
                self._require(new_parent, new_name, handle)  # done before a restart, or not found either
                return
            if is_partial(name) and split_path(path)[:-1] == split_path(to)[:-1]:
                check_replaceable(new_name, parent)
                settle_mode(name, new_name, mode, parent)
            replaced = None
            with self._renaming:
                with suppress(FileNotFoundError):
                    replaced = os.stat(new_name, dir_fd=new_parent, follow_symlinks=False).st_ino
                os.rename(name, new_name, src_dir_fd=parent, dst_dir_fd=new_parent)
                self._renamed[handle_key(handle)] = to
                self._renames += 1
                if len(self._renamed) > RENAMED_KEPT:
                    self._renamed.popitem(last=False)
            if replaced is not None:
                self._open.close(replaced)
            sync_file(new_parent)
            sync_file(parent)

    def _require(self, parent: int, name: bytes, handle: Handle | None) -> int:
        """Return the number of the file of that name. Raise ESTALE if it is not the file of `handle`."""
        number = os.stat(name, dir_fd=parent, follow_symlinks=False).st_ino
        if handle is not None and (number, birth_time_ns(parent, name)) != handle_key(handle):
            raise os_error(errno.ESTALE)
        return number

    def _resolve(self, path: bytes, follow: Follow) -> bytes:
        names = split_path(path)
        if follow is Follow.ALL:
            names = self._links.resolve(names)
        elif follow is Follow.PARENTS:
            names = self._links.resolve(names[:-1]) + names[-1:]
        resolved = b"/".join(names)
        if len(resolved) > FILE_PATH_BYTES_MAX:  # it would not fit in a handle
            raise os_error(errno.ELOOP)
        return resolved

    def _look_up_through_links(self, path: bytes, follow: Follow) -> Attributes:
        with suppress(NotADirectoryError):  # most paths have no link, and need only this one pass
            found = self._look_up(path)
            if found.kind is not FileKind.SYMLINK:
                return found
        return self._look_up(self._resolve(path, follow))

    def _look_up(self, path: bytes) -> Attributes:
        names = split_path(path)
        if not names:
            return self._describe(os.fstat(self._root), birth_time_ns(self._root), b"")
        with self._parent(path) as (parent, name):
            found = fresh_stat(name, dir_fd=parent, follow_symlinks=False)
            return self._describe(found, birth_time_ns(parent, name), b"/".join(names))

    def _list(self, path: bytes, after: bytes, count: int) -> Listing:
        with self._directory(split_path(path)) as directory:
            key = sign_contents(os.fstat(directory))
            # the time stamp is too coarse for a new listing
            names = self._listings.get(key) if after else None
            if names is None:
                names = sorted(map(os.fsencode, os.listdir(directory)))
                self._listings[key] = names
                if len(self._listings) > LISTINGS_KEPT:
                    self._listings.popitem(last=False)
            first = bisect_right(names, after)
            entries = []
            for name in names[first : first + count]:
                try:
                    entry = fresh_stat(name, dir_fd=directory, follow_symlinks=False, is_listed=True)
                    entries.append(
                        NamedFile(name, self._describe(entry, birth_time_ns(directory, name), b""))
                    )
                except FileNotFoundError:  # removed since
                    continue
            return Listing(tuple(entries), first + count < len(names), batches=True)

    @contextmanager
    def _directory(self, names: list[bytes]) -> Iterator[int]:
        """Open a directory, one name of its path after the other."""
        fd = os.open(b".", DIRECTORY, dir_fd=self._root)
        try:
            for name in names:
                below = os.open(name, DIRECTORY, dir_fd=fd)
                os.close(fd)
                fd = below
                self._keys.check_directory(fd)
            yield fd
        finally:
            os.close(fd)

    @contextmanager
    def _parent(self, path: bytes, refuses_keys: bool = False) -> Iterator[tuple[int, bytes]]:
        """Open the directory that holds the last name of a path. A key is not opened, and loses or gains no name."""
        names = split_path(path)
        if not names:
            raise os_error(errno.EBUSY)  # the shared directory itself is neither created, renamed nor removed
        with self._directory(names[:-1]) as fd:
            if refuses_keys and self._keys.is_key_name(names[-1], fd):
                raise os_error(errno.EACCES)
            yield fd, names[-1]

    # -- content

    def _find_attributes(self, handle: Handle) -> Attributes:
        def find(path: bytes) -> Attributes:
            found = self._look_up(path)
            if handle_key(found.handle) != handle_key(handle):
                raise os_error(errno.ESTALE)
            return found

        return self._follow(handle, find)

    def _open_file(self, handle: Handle, writing: bool) -> int:
        return self._follow(handle, lambda path: self._open_path(path, handle, writing))

    def _follow[T](self, handle: Handle, act: Callable[[bytes], T]) -> T:
        """Call `act` with the path of a file, and again if it was renamed meanwhile. ESTALE if it is gone."""
        while True:
            renames = self._renames
            # Either path may be the outdated one: the file's directory may have been renamed since.
            for path in (self._renamed.get(handle_key(handle), handle.path), handle.path):
                try:
                    return act(path)
                except OSError as found:
                    if found.errno not in (errno.ENOENT, errno.ENOTDIR, errno.ESTALE):
                        raise
            with self._renaming:
                if renames == self._renames:
                    raise os_error(errno.ESTALE)

    def _open_path(self, path: bytes, handle: Handle, writing: bool) -> int:
        """Open the file at `path`. Raise ESTALE if it is not the file of `handle`."""
        with self._parent(path, refuses_keys=True) as (parent, name):
            named = os.stat(name, dir_fd=parent, follow_symlinks=False)
            if named.st_ino != handle.number:
                raise os_error(errno.ESTALE)
            mode = named.st_mode
            if stat.S_ISDIR(mode):
                raise os_error(errno.EISDIR)
            if not stat.S_ISREG(mode):  # a link, a pipe, a device
                raise os_error(errno.ELOOP if stat.S_ISLNK(mode) else errno.ENOTSUP)
            fd = os.open(name, FILE | (os.O_RDWR if writing else os.O_RDONLY), dir_fd=parent)
        found = os.fstat(fd)
        if not stat.S_ISREG(found.st_mode) or (found.st_ino, birth_time_ns(fd)) != handle_key(handle):
            os.close(fd)
            raise os_error(errno.ESTALE)
        if self._keys.holds_key(fd, found.st_size):
            os.close(fd)
            raise os_error(errno.EACCES)
        return fd

    def _describe(self, found: os.stat_result, born_ns: int, path: bytes) -> Attributes:
        return describe(found, Handle(self.server, found.st_ino, born_ns, path))


def split_path(path: bytes) -> list[bytes]:
    """Return the names of a path. `..` is resolved, and stays within the shared directory: `/..` is `/`."""
    names: list[bytes] = []
    for name in split_names(path):
        if name == b"..":
            del names[-1:]
        else:
            check_name(name)
            names.append(name)
    return names
