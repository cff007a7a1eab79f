"""A directory that is kept equal to a list of entries, at a cost that depends only on what differs.

    fill      puts in place what is missing or outdated
    survey    finds what a call has changed since
    clean     removes that again, so that the next `fill` replaces it

Each placed file has a signature, so `lstat` tells whether it is untouched. In a large tree, inotify names the entries
that are worth a look. Where it cannot, the whole tree is scanned, which gives the same survey.

Files are never rewritten in place, because an output may have been linked elsewhere. Links are never followed.
"""

import errno
import marshal
import os
import stat
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from zlb.core import limits
from zlb.drivers.system.errors import NO_ROOM_ERRORS
from zlb.drivers.system.inotify import DirectoryWatch
from zlb.drivers.system.raw_files import file_type
from zlb.drivers.system.whole_files import remove_entry
from zlb.store.place import SPACE_LINK, explain_full
from zlb.store.tree_usage import Overhead
from zlb.store.versions import TICK_NS, Signature, is_settled_at, read_clock, sign_copy, sign_file
from zlb.workspace.directory.running_call import running
from zlb.workspace.directory.sent_entries import SentEntry, list_parents, parent_of

COMPARED_BYTES_MAX = 8 << 20
"""Waiting for the file system's clock is faster than comparing a larger file afterwards."""
SCANNED_MAX = 64
"""So many entries are looked at for every call. An account often has only 128 inotify instances."""
WATCHED_S_PER_ENTRY = 200e-6
"""After a call that took this long, a scan adds only a few percent, and also finds what a watch cannot see."""

Placer = Callable[[SentEntry, str], bool]
"""Creates a file at a path. Returns whether that is a link to a copy which other trees share."""


class _PlacedEntry(NamedTuple):
    """An entry as it was put into the tree. Workers of other releases read these fields from a record."""

    key: object
    """See `SentEntry.key`."""
    inode: int
    size: int
    mtime_ns: int
    mode: int
    ctime_ns: int

    @classmethod
    def from_status(cls, key: object, status: os.stat_result) -> _PlacedEntry:
        return cls(key, status.st_ino, status.st_size, status.st_mtime_ns, status.st_mode, status.st_ctime_ns)

    @property
    def signature(self) -> Signature:
        """The `sign_file` that it had."""
        return self.mode, self.inode, self.size, self.mtime_ns, self.ctime_ns


class TreeSurvey(NamedTuple):
    """How a tree differs from its entries."""

    seen: dict[str, os.stat_result]
    """All that was looked at."""
    changed: dict[str, os.stat_result]
    """What is new or different. A directory differs only by its mode."""
    missing: set[str]
    damaged: list[str]
    """The shared files that were changed in place, perhaps by the call of another worker."""


class FileTree:
    """The tree at `root`. As many as `parents` directories above it are private too, for names that begin with `..`.

    The methods raise `OSError`. Lists of entries must include their parents.
    """

    def __init__(self, root: str, place: Placer, parents: int = 0) -> None:
        self.parents = parents
        self.root = root
        self._place_file = place
        self._levels = ["../" * count for count in range(parents + 1)]
        self._way_down = set(map(str.__add__, self._levels[1:], reversed(Path(root).parts), strict=False))
        """The names under which the private parents have each other, and the root."""
        self.common: Mapping[str, SentEntry] = {}
        self.own: dict[str, SentEntry] = {}
        """The entries of one call, which hide common ones."""
        self._kept: dict[str, int] = {}
        """Entries that are nobody's change, and that stay, with their file types."""
        self.linked: set[str] = set()
        """The files that other trees share."""
        self.size = 0
        """The bytes of the others."""
        self._placed: dict[str, _PlacedEntry] = {}
        self._pending: set[str] = set()
        """The names at which the tree may not have what it should."""
        self._unsettled: set[str] = set()
        """Files to which a write could still fall into the same tick of the clock, and so keep their ctime."""
        self._watch: DirectoryWatch | None = None
        self._suspects: set[str] | None = None
        """What the watch has named since `clean`. None stands for everything."""
        self._scan_at = 0.0

    def find(self, name: str) -> SentEntry | None:
        return self.own.get(name) or self.common.get(name)

    def locate(self, name: str) -> str:
        return os.path.normpath(f"{self.root}/{name}")

    def set_common(self, entries: Mapping[str, SentEntry]) -> None:
        self._pending.update(entries, self._placed)
        self.common = entries

    def set_own(self, entries: Mapping[str, SentEntry]) -> None:
        self._pending.update(entries, self.own)
        self.own = dict(entries)

    # -- before a call

    def fill(self) -> None:
        if not self._placed:
            os.makedirs(self.root, exist_ok=True)
        if len(self.linked) <= SCANNED_MAX:  # another worker's call may have changed one
            self._drop_damaged()
        self.drop_outdated()
        self.is_untouched()  # later, the events of a removed directory would seem to be about its successor
        names = sorted(self._pending | set(map(parent_of, self._pending)))
        wanted = list(filter(None, map(self.find, names)))
        missing = [sent for sent in wanted if sent.entry.name not in self._placed]
        if len(missing) > limits.FREE_INODES_MIN:
            _make_room(missing)
        for sent in missing:
            self._add(sent)
        for sent in wanted:
            if sent.entry.is_directory:
                self._stamp_directory(sent)
        self._pending.clear()
        self._scan_at = time.monotonic() + max(1, WATCHED_S_PER_ENTRY * len(self._placed))
        self._settle()

    def drop_outdated(self) -> None:
        """Remove what is no longer wanted in this version."""
        for name in sorted(self._pending & self._placed.keys(), reverse=True):
            sent = self.find(name)
            if sent is None and name in self._kept:
                del self._placed[name]
            elif sent is None or sent.key != self._placed[name].key:
                self._remove(name)

    def watch(self, is_urgent: bool = False) -> None:
        """Begin to watch a tree that was just filled, if it is large or calls are short."""
        if self._watch is None and (is_urgent or len(self._placed) > SCANNED_MAX):
            self._watch = DirectoryWatch()
        if self._watch is None or self._suspects is not None:
            return
        folders = [name for name, placed in self._placed.items() if stat.S_ISDIR(placed.mode)]
        folders += [name for name, kind in self._kept.items() if kind == stat.S_IFDIR]
        for prefix in (*self._levels, *(f"{name}/" for name in folders)):
            self._watch_folder(prefix)
        self._suspects = self._watch.take_names()

    def keep(self, names: Iterable[str]) -> None:
        """Let these new entries stay, whatever is written to them later."""
        for name in names:
            for part in (name, *list_parents(name)):
                if part not in self._placed:
                    self._kept[part] = file_type(os.lstat(self.locate(part)))
            self._suspects = None

    def unshare(self, name: str) -> None:
        """Give the running call its own copy of a shared file, unless it has replaced that already."""
        sent = self.find(name)
        status = self._look(name)
        if sent and status and name in self.linked and status.st_ino == self._placed[name].inode:
            self._remove(name)
            self.own[name] = sent.with_sharing(False)
            self._add(self.own[name])
            self._settle()

    def _watch_folder(self, prefix: str) -> None:
        if self._watch is not None:
            # A write through another tree's link causes no event here, so of many, those that were read are checked.
            self._watch.add(self.locate(prefix), prefix, sees_reads=len(self.linked) > SCANNED_MAX)

    def _drop_damaged(self) -> None:
        for name in self.linked - self._pending:
            status = self._look(name)
            if status is None or not self._is_as_placed(name, status):
                self._remove(name)

    def _add(self, sent: SentEntry) -> None:
        entry = sent.entry
        path = self.locate(entry.name)
        if entry.name in self._kept and not (entry.is_directory and self._is_folder(entry.name)):
            del self._kept[entry.name]
            remove_entry(path)
        try:
            if entry.link:
                os.symlink(sent.target, path)
            elif entry.is_directory:
                os.makedirs(path, exist_ok=True)
                self._watch_folder(f"{entry.name}/")
            elif self._place_file(sent, path):
                if len(self.linked) == SCANNED_MAX:
                    self._suspects = None  # the watches must now see reads
                self.linked.add(entry.name)
            else:
                self._unsettled.add(entry.name)
                self.size += entry.size
        except OSError as error:
            if entry.blob and not isinstance(error, FileExistsError):
                remove_entry(path)  # or the next try would find half a file in its way
            if error.errno not in NO_ROOM_ERRORS:
                raise
            raise OSError(error.errno, f"{entry.name} does not fit: {explain_full()}") from None
        self._placed[entry.name] = _PlacedEntry.from_status(
            sent.key, os.stat(path, follow_symlinks=not entry.link)
        )

    def _stamp_directory(self, sent: SentEntry) -> None:
        entry = sent.entry
        if entry.mode:
            path = self.locate(entry.name)
            os.chmod(path, sent.mode)
            os.utime(path, ns=(entry.mtime_ns, entry.mtime_ns))
            self._placed[entry.name] = _PlacedEntry.from_status(sent.key, os.lstat(path))

    def _settle(self) -> None:
        """Find the files whose ctime will show any write from now on. The others have to be compared."""
        if not self._unsettled:
            return
        if any(self._placed[name].size > COMPARED_BYTES_MAX for name in self._unsettled):
            time.sleep(TICK_NS / 1e9)
        clock_ns = read_clock(os.path.dirname(self.locate(self._levels[-1])))
        self._unsettled = {
            name for name in self._unsettled if not is_settled_at(self._placed[name].ctime_ns, clock_ns)
        }

    # -- after a call

    def is_untouched(self) -> bool:
        """Return True only if the watch has seen nothing."""
        names = self._watch.take_names() if self._watch else None
        if names is None:
            self._suspects = None
        elif self._suspects is not None:
            self._suspects |= names
        return self._suspects is not None and not self._suspects

    def survey(self, still_open: Collection[str] = ()) -> TreeSurvey:
        """The files `still_open` may have been written through a memory map, which a watch does not see."""
        self.is_untouched()
        if time.monotonic() > self._scan_at:
            self._suspects = None
        if self._suspects is not None and self._way_down.isdisjoint(self._suspects):
            names = {name for name in (*self._suspects, *still_open) if self._is_folder(parent_of(name))}
            names |= set(map(parent_of, names)) & self._placed.keys()
            if len(self.linked) <= SCANNED_MAX:
                names |= self.linked
            survey = self._compare(names, is_complete=False)
            # Nor does it see a write through a new hard link.
            if not any(stat.S_ISREG(new.st_mode) and new.st_nlink > 1 for new in survey.changed.values()):
                return survey
        self._suspects = None
        names = {name for level in reversed(self._levels) for name in self._list(level)}
        return self._compare(names - self._way_down, is_complete=True)

    def _is_folder(self, name: str) -> bool:
        """Return whether the tree is known to have this directory. Any other parent might be a link."""
        if placed := self._placed.get(name):
            return stat.S_ISDIR(placed.mode)
        return not name or f"{name}/" in self._levels or self._kept.get(name) == stat.S_IFDIR

    def _compare(self, names: Iterable[str], is_complete: bool) -> TreeSurvey:
        survey = TreeSurvey({}, {}, set(), [])
        queue = sorted(names)
        for name in queue:  # which grows by the contents of directories
            if name in survey.seen or (status := self._look(name)) is None:
                continue
            survey.seen[name] = status
            is_changed = self._kept.get(name) != file_type(status) and not self._is_as_placed(name, status)
            if is_changed:
                survey.changed[name] = status
            if (
                is_changed
                and name in self.linked
                and self._follow(name, status).st_ino == self._placed[name].inode
            ):
                survey.damaged.append(name)
            if file_type(status) == stat.S_IFDIR and (is_complete or is_changed):
                queue += self._list(f"{name}/")
        expected = self._placed.keys() if is_complete else self._placed.keys() & queue
        for name in self._kept.keys() - survey.seen.keys() if is_complete else ():
            del self._kept[name]
        survey.missing.update(expected - survey.seen.keys())
        return survey

    def _look(self, name: str) -> os.stat_result | None:
        try:
            return os.lstat(f"{self.root}/{name}")
        except FileNotFoundError:
            return None

    def _follow(self, name: str, status: os.stat_result) -> os.stat_result:
        """In a sandbox, a shared file is a symbolic link."""
        if file_type(status) == stat.S_IFLNK:
            with suppress(OSError):
                return os.stat(self.locate(name))
        return status

    def _list(self, prefix: str) -> list[str]:
        path = self.locate(prefix)
        status = os.lstat(path)
        if file_type(status) != stat.S_IFDIR:
            raise NotADirectoryError(errno.ENOTDIR, "a call has replaced its working directory")
        if ~status.st_mode & stat.S_IRWXU:
            os.chmod(path, stat.S_IMODE(status.st_mode) | stat.S_IRWXU)
        return [prefix + name for name in os.listdir(path)]

    def _is_as_placed(self, name: str, status: os.stat_result) -> bool:
        placed = self._placed.get(name)
        if placed is None:
            return False
        if stat.S_ISDIR(placed.mode):
            return file_type(status) == stat.S_IFDIR and status.st_mode == placed.mode
        sent = self.find(name)
        if sent is None:
            return False
        if sent.entry.link:
            return stat.S_ISLNK(status.st_mode) and os.readlink(self.locate(name)) == sent.target
        if name in self.linked:
            status = self._follow(name, status)
        elif status.st_mode != placed.mode:
            return False
        if status.st_ino != placed.inode or sign_copy(status) != (placed.size, placed.mtime_ns):
            return False
        if sign_file(status) == placed.signature and name not in self._unsettled:
            return True
        path = self.locate(name)
        if name in self.linked:
            # The links of other workers change its ctime too, so that counts only if this call could write.
            if not (running.call.find_opened(path).is_written and os.access(path, os.W_OK)):
                return True
            return sent.original is not None and sent.is_start_of(path)
        if is_equal := sent.is_start_of(path):
            self._placed[name] = placed._replace(ctime_ns=status.st_ctime_ns)
            self._unsettled.add(name)
        return is_equal

    def clean(self, survey: TreeSurvey) -> None:
        for name in survey.missing:
            self._forget(name)
        for name in survey.damaged:
            if not stat.S_ISLNK(survey.seen[name].st_mode):
                os.utime(
                    self.locate(name)
                )  # others must notice, although the call may have restored the time
        for name, status in sorted(
            survey.seen.items(), reverse=True
        ):  # the contents of a directory come first
            placed = self._placed.get(name)
            if placed and stat.S_ISDIR(placed.mode) and file_type(status) == stat.S_IFDIR:
                if status.st_mode != placed.mode:
                    os.chmod(self.locate(name), stat.S_IMODE(placed.mode))
                if status.st_mtime_ns != placed.mtime_ns:
                    self._pending.add(name)
            elif name in survey.changed and self._kept.get(name) != file_type(status):
                self._kept.pop(name, None)
                self._remove(name)
            elif (
                placed
                and name in self.linked
                and stat.S_ISREG(status.st_mode)
                and status.st_mode != placed.mode
            ):
                os.chmod(self.locate(name), stat.S_IMODE(placed.mode))
        if self._suspects is not None:
            self._suspects.clear()

    def _remove(self, name: str) -> None:
        self._forget(name)
        remove_entry(self.locate(name))

    def _forget(self, name: str) -> None:
        self._pending.add(name)
        placed = self._placed.pop(name, None)
        if placed and stat.S_ISREG(placed.mode) and name not in self.linked:
            self.size -= placed.size
        self.linked.discard(name)
        self._unsettled.discard(name)
        if self._watch is not None:
            self._watch.forget(f"{name}/")

    # -- between processes

    def save(self, record: Path) -> None:
        """Later repairs need not be saved: their files have other signatures, and are placed again."""
        placed = {name: tuple(placed) for name, placed in self._placed.items()}
        record.write_bytes(marshal.dumps((placed, self.linked, self._unsettled)))

    def load(self, record: Path, is_intact_link: Callable[[SentEntry, str], bool]) -> None:
        """Take over the files of an earlier process that are still wanted. A survey must follow.

        That cannot tell an edit of a shared file whose time was restored, because other links change its ctime too.
        """
        try:
            rows, linked, unsettled = marshal.loads(record.read_bytes())
        except FileNotFoundError, EOFError, ValueError:  # it was killed, so nothing is known
            return
        for name, row in rows.items():
            placed = _PlacedEntry(*row)
            sent = self.find(name)
            if sent is None or sent.key != placed.key:
                continue
            if name not in linked or is_intact_link(sent, self.locate(name)):
                self._placed[name] = placed
                self.size += sent.entry.size * (name not in linked)
                if sent.entry.blob:  # a directory may have another mode or time
                    self._pending.discard(name)
        self.linked = linked & self._placed.keys()
        self._unsettled = unsettled & self._placed.keys()


def _make_room(entries: Sequence[SentEntry]) -> None:
    """Evict cached files for the inodes and partly filled blocks of many entries. An item reserves only their bytes."""
    from zlb.store import upkeep

    space = os.path.join(os.path.dirname(running.work_path), SPACE_LINK)
    if running.work_path and os.path.islink(space):  # a sandbox has no store
        overhead = Overhead.from_sizes([sent.entry.size for sent in entries])
        upkeep.make_room(overhead.padding, overhead.inodes, os.path.dirname(os.path.realpath(space)))
