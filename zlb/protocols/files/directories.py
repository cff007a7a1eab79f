"""A tree of directories in the numbered files of a file server, which does not know of directories.

Each operation is a generator: it yields what it asks of the file server, and is sent the results. So the code reads as
if it called that server, and every request between the two servers is a `yield`.

The order of writes makes a crash harmless. A file is created before its name and removed after it: what a crash leaves
is a number without a name, never a name without a file. Such numbers are removed when the server starts again.
"""

import errno
from collections import OrderedDict
from collections.abc import Generator

from msgspec.structs import replace

from zlb.core import files, limits
from zlb.core.files import Attributes, Content, FileKind, FileResult, Handle, Listing, NamedFile, Operation
from zlb.core.limits import SECOND
from zlb.protocols.files.directory_format import PARENT, Directory, DirectoryEntry, pack_entry

NAMELESS_NS = 60 * SECOND
"""A file that is younger may be about to get its name: a request of a server that died can still be under way."""
type Steps[T] = Generator[Operation, FileResult | None, T]


class Directories:
    """The tree whose root is in the first file of a file server. Only one process at a time may change it.

    `caches`: whether directories that were read are remembered. That is only a hint: all is in the file server.
    """

    def __init__(self, caches: bool = True) -> None:
        self._caches = caches
        self._known: OrderedDict[Handle, Directory] = OrderedDict()
        self._root: DirectoryEntry | None = None
        self._changes = 0
        """Counts beginnings and ends of writes. What was read across one may be old, and is not remembered."""

    def perform(self, operation: files.FileOperation) -> Steps[FileResult | None]:
        """Perform one operation on names. Raises `OSError`. Mutations have to follow one another."""
        if isinstance(operation, files.Mutation):
            return (yield from self._change_names(operation))
        while True:
            changes = self._changes
            try:
                return (yield from self._find(operation))
            except OSError as error:  # a file may have been replaced after its name was read
                if error.errno != errno.ESTALE or changes == self._changes:
                    raise

    # -- what changes nothing

    def _find(self, operation: files.FileOperation) -> Steps[FileResult]:
        match operation:
            case files.Lookup(path):
                return (yield from self._describe((yield from self._walk(files.split_names(path)))))
            case files.ListDirectory(path, after, count):
                directory = yield from self._read((yield from self._walk(files.split_names(path))))
                entries = directory.list_after(after, count)
                described = yield files.DescribeFiles(tuple(entry.handle for entry in entries))
                assert isinstance(described, Listing)
                found = {one.attributes.handle: one.attributes for one in described.entries}
                named = (
                    NamedFile(entry.name, _name_kind(found[entry.handle], entry.kind))
                    for entry in entries
                    if entry.handle in found
                )
                return Listing(tuple(named), bool(entries) and entries[-1].name != directory.names[-1])
        raise OSError(errno.ENOTSUP, "a directory server does not store file contents")

    def _walk(self, names: list[bytes]) -> Steps[DirectoryEntry]:
        """Follow a path from the root."""
        if self._root is None:
            first = yield files.Lookup(b"")
            assert isinstance(first, Attributes)
            if first.kind is FileKind.DIRECTORY:
                raise OSError(errno.ENOTSUP, "that server has directories of its own")
            self._root = DirectoryEntry(b"", FileKind.DIRECTORY, first.handle)
        entry = self._root
        for name in names:
            entry = _find_entry((yield from self._read(entry)), name)
        return entry

    def _read(self, entry: DirectoryEntry) -> Steps[Directory]:
        """Return all entries of a directory."""
        if entry.kind is not FileKind.DIRECTORY:
            raise OSError(errno.ENOTDIR, "not a directory")
        while (known := self._known.get(entry.handle)) is None:
            changes, pieces, offset, size = self._changes, [], 0, 1
            while offset < size:
                content = yield files.ReadFile(entry.handle, offset, limits.FILE_PIECE_BYTES)
                assert isinstance(content, Content)
                pieces.append(bytes(content.data))
                offset, size = offset + limits.FILE_PIECE_BYTES, content.size
            if changes == self._changes or len(pieces) == 1:  # else it may be a mixture of old and new
                directory = Directory(entry.handle, pieces)
                if changes == self._changes:
                    self._remember(directory)
                return directory
        self._known.move_to_end(entry.handle)
        return known

    def _remember(self, directory: Directory) -> None:
        if not self._caches:
            return
        self._known[directory.handle] = directory
        self._known.move_to_end(directory.handle)
        while len(self._known) > 1 and (
            len(self._known) > limits.DIRECTORIES_CACHED_MAX
            or sum(len(one.entries) for one in self._known.values()) > limits.DIRECTORY_ENTRIES_CACHED_MAX
        ):
            self._known.popitem(last=False)

    def _describe(self, entry: DirectoryEntry) -> Steps[Attributes]:
        found = yield files.GetAttributes(entry.handle)
        assert isinstance(found, Attributes)
        return _name_kind(found, entry.kind)

    # -- what changes names

    def remove_nameless(self) -> Steps[None]:
        """Remove files that have lost all their names, and expired temporary files. No name may change meanwhile."""
        probe = yield files.CreateNumber()
        assert isinstance(probe, Attributes)
        root = yield from self._walk([])
        named, unread = {root.handle}, [root]
        while unread:
            directory = yield from self._read(unread.pop())
            for entry in list(directory.entries.values()):
                if entry.kind is FileKind.FILE and files.is_partial(entry.name):
                    age_ns = probe.created_ns - (yield from self._describe(entry)).modified_ns
                    if age_ns > limits.PARTIAL_FILE_KEPT_NS:
                        yield from self._write(directory, entry.name, None)
                        yield from self._free(entry)
                        continue
                if entry.handle not in named and entry.kind is FileKind.DIRECTORY:
                    unread.append(entry)
                named.add(entry.handle)
        after, more = b"", True
        while more:
            listing = yield files.ListDirectory(b"", after, limits.LISTING_ENTRIES_MAX)
            assert isinstance(listing, Listing)
            for numbered in listing.entries:
                after, found = numbered.name, numbered.attributes
                if found.handle not in named and probe.created_ns - found.created_ns > NAMELESS_NS:
                    yield files.RemoveNumber(found.handle)
            more = listing.more and bool(listing.entries)
        yield files.RemoveNumber(probe.handle)

    def _change_names(self, operation: files.Mutation) -> Steps[FileResult | None]:
        match operation:
            case files.CreateFile(path, exclusive):
                directory, name = yield from self._find_parent(path)
                if name in directory.entries:
                    if exclusive:
                        raise OSError(errno.EEXIST, "that name exists")
                    return (yield from self._describe(directory.entries[name]))
                return (yield from self._create(directory, name, FileKind.FILE))
            case files.MakeDirectory(path):
                directory, name = yield from self._find_parent(path)
                if name in directory.entries:
                    raise OSError(errno.EEXIST, "that name exists")
                return (yield from self._create(directory, name, FileKind.DIRECTORY))
            case files.RemoveName(path, is_directory, handle):
                directory, name = yield from self._find_parent(path)
                entry = _find_entry(directory, name, handle)
                yield from self._check_removable(entry, is_directory)
                yield from self._write(directory, name, None)
                yield from self._free(entry)
                return None
            case files.RenameFile(path, to, handle):
                return (yield from self._rename(path, to, handle))
            case files.LinkFile(path, to):
                source, name = yield from self._find_parent(path)
                target, new_name = yield from self._find_parent(to)
                entry = _find_entry(source, name)
                if entry.kind is FileKind.DIRECTORY:
                    raise OSError(errno.EPERM, "a directory cannot have hard links")
                if new_name in target.entries:
                    raise OSError(errno.EEXIST, "that name exists")
                yield from self._write(source, name, entry._replace(is_linked=True))
                yield from self._write(target, new_name, entry._replace(name=new_name, is_linked=True))
                return (yield from self._describe(entry))
        raise OSError(errno.ENOTSUP, "a directory server does not store file contents")

    def _create(self, directory: Directory, name: bytes, kind: FileKind) -> Steps[Attributes]:
        """Create a file, then its name."""
        created = yield files.CreateNumber()
        assert isinstance(created, Attributes)
        if kind is FileKind.DIRECTORY:
            parent = pack_entry(DirectoryEntry(PARENT, kind, directory.handle))
            created = yield files.WriteFile(created.handle, 0, parent, stable=True)
            assert isinstance(created, Attributes)
        yield from self._write(directory, name, DirectoryEntry(name, kind, created.handle))
        return _name_kind(created, kind)

    def _rename(self, path: bytes, to: bytes, handle: Handle) -> Steps[Attributes]:
        source, name = yield from self._find_parent(path)
        target, new_name = yield from self._find_parent(to)
        replaced = target.entries.get(new_name)
        if name not in source.entries and replaced is not None and replaced.handle == handle:
            return (yield from self._describe(replaced))  # done before a restart
        entry = _find_entry(source, name, handle)
        renamed = entry._replace(name=new_name)
        if source.handle == target.handle:
            target = source
        elif entry.kind is FileKind.DIRECTORY:
            yield from self._check_not_below(entry, target)
        if replaced is not None and replaced.handle != handle:
            yield from self._check_removable(replaced, entry.kind is FileKind.DIRECTORY)
        if target is source and replaced is None:
            yield from self._write(source, name, renamed)  # one sector: all or nothing
        elif target is not source or name != new_name:  # as UNIX began: link, then unlink
            yield from self._write(source, name, entry._replace(is_linked=True))
            yield from self._write(target, new_name, renamed._replace(is_linked=True))
            if entry.kind is FileKind.DIRECTORY and target is not source:
                moved = yield from self._read(entry)
                yield from self._write(
                    moved, PARENT, DirectoryEntry(PARENT, FileKind.DIRECTORY, target.handle)
                )
            yield from self._write(source, name, None)
            yield from self._write(target, new_name, renamed)
            if replaced is not None and replaced.handle != handle:
                yield from self._free(replaced)
        return (yield from self._describe(renamed))

    def _find_parent(self, path: bytes) -> Steps[tuple[Directory, bytes]]:
        """Return the directory of a path's last name, and that name."""
        names = files.split_names(path)
        if not names or names[-1] == PARENT:
            raise OSError(errno.EBUSY, "the root and .. cannot be changed")
        return (yield from self._read((yield from self._walk(names[:-1])))), names[-1]

    def _check_removable(self, entry: DirectoryEntry, is_directory: bool) -> Steps[None]:
        if (entry.kind is FileKind.DIRECTORY) != is_directory:
            raise OSError(errno.ENOTDIR if is_directory else errno.EISDIR, "wrong file type")
        if is_directory and (yield from self._read(entry)).names:
            raise OSError(errno.ENOTEMPTY, "it is not empty")

    def _check_not_below(self, entry: DirectoryEntry, directory: Directory) -> Steps[None]:
        """Raise `OSError` if a directory would be moved into itself."""
        while directory.handle != entry.handle:
            parent = directory.entries[PARENT]
            if parent.handle == directory.handle:
                return
            directory = yield from self._read(parent)
        raise OSError(errno.EINVAL, "a directory cannot be moved into itself")

    def _write(self, directory: Directory, name: bytes, entry: DirectoryEntry | None) -> Steps[None]:
        """Write `entry` in place of `name`, or in a free place if there is no such name. None removes it."""
        self._changes += 1
        try:
            offset = directory.find_offset(name)
            yield files.WriteFile(directory.handle, offset, pack_entry(entry), stable=True)
        except OSError:  # nobody knows what is there now
            self._known.pop(directory.handle, None)
            raise
        finally:
            self._changes += 1
        directory.change(name, entry)
        self._remember(directory)

    def _free(self, entry: DirectoryEntry) -> Steps[None]:
        self._known.pop(entry.handle, None)
        if not entry.is_linked:
            yield files.RemoveNumber(entry.handle)


def _find_entry(directory: Directory, name: bytes, handle: Handle | None = None) -> DirectoryEntry:
    """Return the entry of that name, which has to be `handle` if that is given."""
    entry = directory.entries.get(name)
    if entry is None:
        raise OSError(errno.ENOENT, "no such name")
    if handle is not None and entry.handle != handle:
        raise OSError(errno.ESTALE, "that name now refers to another file")
    return entry


def _name_kind(found: Attributes, kind: FileKind) -> Attributes:
    """Return attributes with the right kind: the file server takes directories for files."""
    return replace(found, kind=kind, mode=found.mode | 0o111) if kind is FileKind.DIRECTORY else found
