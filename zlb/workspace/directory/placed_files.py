"""Creates the files of a tree: as clones where the file system can, as hard links if they are shared, else as copies.

Clones and links need a whole file to start from. That is the store's entry if possible. Otherwise the first worker
puts one into a *pool*, where the others find it by its version. The user's own file is never linked, because that would
change its link count and ctime, and let a call write to it.

Root, or a call that uses chmod, can write to a shared file anyway, and may even restore its time. No later run gets
such a file: the store verifies its entries, and a project's pool compares a file whose ctime it has not caused itself.
"""

import os
import shutil
import stat
from collections.abc import Mapping
from contextlib import suppress
from functools import cached_property
from hashlib import sha256
from pathlib import Path

from zlb.core import limits
from zlb.drivers.system.locks import lock_file
from zlb.drivers.system.raw_files import copy_range
from zlb.drivers.system.whole_files import clone_file, remove_entry
from zlb.store.buffers import Source
from zlb.store.file_memory import recall, remember
from zlb.store.lending import lend, require_intact
from zlb.store.moves import MOVED_SUFFIX
from zlb.store.versions import sign_copy
from zlb.workspace.directory.file_tree import FileTree, TreeSurvey
from zlb.workspace.directory.sent_entries import Entries, SentEntry, open_bytes
from zlb.workspace.manifest import LOCK_SUFFIX, UserFile
from zlb.workspace.notices import notices

CLONED_BYTES_MIN = 4096
"""A clone of less than a block saves nothing."""


class FilePlacer:
    """The maker of one worker's files. The directory `pool` is common to workers, and `private` is this one's.

    Shared files are read-only, unless they are only seen through an overlay. The methods raise `OSError`.
    """

    def __init__(self, pool: str, private: str, is_below_overlay: bool = False) -> None:
        self._pool = pool
        self._lock = Path(pool + LOCK_SUFFIX)
        self._private = private
        self._is_below_overlay = is_below_overlay
        self._pooled: Entries = {}
        """The common files that come from the pool."""
        self._outlives_run = False
        """Whether the pool does, as that of a project."""

    @cached_property
    def can_clone(self) -> bool:
        os.makedirs(self._private, exist_ok=True)
        probe = Path(self._private, f"probe-{os.urandom(4).hex()}")
        probe.write_bytes(b"?")
        return clone_file(str(probe), f"{probe}.clone")

    def set_common(self, entries: Mapping[str, SentEntry], is_project: bool) -> None:
        """Drop all other versions from the pool. A worker that still needs one makes it again."""
        self._outlives_run = is_project
        self._pooled = {name: sent for name, sent in entries.items() if self._needs_pool(sent, is_project)}
        if os.path.isdir(self._pool):
            wanted = set(map(_name_version, self._pooled.values()))
            with lock_file(self._lock):
                for name in os.listdir(self._pool):
                    if name.partition("-")[0] not in wanted:
                        remove_entry(os.path.join(self._pool, name))

    def measure_pool(self) -> int:
        """Return the bytes that the common files take in the pool. Those that the store lends are its own."""
        pooled = self._pooled.values()
        return sum(sent.entry.size for sent in pooled if sent.original or not sent.is_whole_source())

    def _needs_pool(self, sent: SentEntry, is_project: bool) -> bool:
        if sent.entry.is_shared:
            return is_project or not sent.original
        is_cloned = sent.entry.size >= CLONED_BYTES_MIN and not self._is_below_overlay and self.can_clone
        return is_cloned and bool(sent.original or not sent.is_whole_source())

    def place(self, sent: SentEntry, path: str) -> bool:
        """Return whether the file is a link to one that other workers have too."""
        if sent.taken:
            os.rename(os.fsdecode(sent.source) + MOVED_SUFFIX, path)
            os.chmod(path, sent.mode)
            os.utime(path, ns=(sent.entry.mtime_ns, sent.entry.mtime_ns))
            return False
        may_link = sent.entry.is_shared and os.name != "nt"  # there, a read-only link cannot be removed
        is_pooled = self._pooled.get(sent.entry.name) is sent
        if may_link and not sent.original and sent.is_whole_source() and self._lend(sent, path):
            return True
        if may_link and sent.original and not is_pooled:
            return self._share_original(sent, sent.original, path)
        if may_link or (is_pooled and self.can_clone):
            return self._take_from_pool(sent, path, may_link)
        self._copy(sent, path, sent.mode)
        return False

    def has_lost_original(self, tree: FileTree, survey: TreeSurvey | None) -> bool:
        """Return whether a missing link has lost its other name too. An item cannot have deleted that."""
        missing = survey.missing & tree.linked if survey else ()
        return any(map(self._is_original_gone, filter(None, map(tree.find, missing))))

    def _is_original_gone(self, sent: SentEntry) -> bool:
        if not sent.original and isinstance(sent.source, str) and not os.path.exists(sent.source):
            return True
        if self._pooled.get(sent.entry.name) is sent and (sent.original or not sent.is_whole_source()):
            return not os.path.exists(self._locate_pooled(sent))
        return False

    def _lend(self, sent: SentEntry, path: str) -> bool:
        source = os.fsdecode(sent.source)
        if os.access(os.path.dirname(source), os.W_OK):
            return lend(source, path, sent.mode, sent.entry.mtime_ns, self._is_below_overlay)
        # It is on a sandbox's read-only mount.
        if is_usable := not sent.mode & stat.S_IXUSR:
            os.symlink(source, path)
        return is_usable

    def _share_original(self, sent: SentEntry, original: UserFile, path: str) -> bool:
        """The copy is at a place that the submitter clears once no call needs the file."""
        with lock_file(Path(original.copy + LOCK_SUFFIX)):
            folder = os.path.dirname(original.copy)
            if os.path.exists(original.copy) or shutil.disk_usage(folder).free > sent.entry.size:
                return self._take(sent, original.copy, path, may_link=True)
        os.symlink(sent.read(os.fsdecode), path)
        text = f"{sent.entry.name} does not fit into {folder}, so calls get a link to your own file"
        notices.add(f"{text}, which is not protected from them", "no room for a shared copy")
        return True

    def _take_from_pool(self, sent: SentEntry, path: str, may_link: bool) -> bool:
        os.makedirs(self._pool, exist_ok=True)
        pooled = self._locate_pooled(sent)
        with lock_file(self._lock):
            if self._outlives_run and not _is_unedited(pooled, sent):
                remove_entry(pooled)
            is_linked = self._take(sent, pooled, path, may_link)
            if self._outlives_run:
                _vouch_for(pooled)
        return is_linked

    def _locate_pooled(self, sent: SentEntry) -> str:
        return os.path.join(self._pool, f"{_name_version(sent)}-{self._choose_shared_mode(sent):o}")

    def is_intact_link(self, sent: SentEntry, path: str) -> bool:
        """Return whether a shared file that an earlier run has placed still has the contents that were sent."""
        with suppress(FileNotFoundError):
            if not sent.original and sent.is_whole_source() and os.path.samefile(path, sent.source):
                return True  # the store has verified it for this run
            pooled = self._locate_pooled(sent)
            with lock_file(self._lock):
                return os.path.samefile(path, pooled) and _is_unedited(pooled, sent)
        return False

    def _take(self, sent: SentEntry, shared: str, path: str, may_link: bool) -> bool:
        """Make `shared` unless it is intact, and then `path` from it. Return whether that is a link."""
        mode = self._choose_shared_mode(sent)
        if not _is_intact(shared, sent):
            remove_entry(shared)
            self._copy(sent, shared, mode)
        if may_link:
            os.chmod(shared, mode)
            with suppress(OSError):  # the file system has no hard links
                os.link(shared, path)
                return True
        self._copy(sent.stored_at(shared), path, sent.mode)
        return False

    def _choose_shared_mode(self, sent: SentEntry) -> int:
        return sent.mode if self._is_below_overlay else sent.mode & 0o555

    def _copy(self, sent: SentEntry, path: str, mode: int) -> None:
        """The time is set last, so it also tells that a copy is complete."""
        entry = sent.entry
        is_whole = sent.is_whole_source()
        may_clone = is_whole and entry.size >= CLONED_BYTES_MIN and self.can_clone
        is_created = False

        def create(source: Source) -> None:
            nonlocal is_created
            if is_created:
                remove_entry(path)
            is_created = True
            if not (may_clone and clone_file(os.fsdecode(source), path)):
                with open_bytes(source) as file, open(path, "xb") as target:
                    copy_range(file, entry.offset, entry.size, target)

        sent.read(create)
        if is_whole and not sent.original:
            require_intact(os.fsdecode(sent.source), entry.mtime_ns)
        os.chmod(path, mode)
        os.utime(path, ns=(entry.mtime_ns, entry.mtime_ns))


def _name_version(sent: SentEntry) -> str:
    entry = sent.entry
    return sha256(ascii((entry.name, entry.version, entry.size, entry.mtime_ns)).encode()).hexdigest()[:32]


def _is_intact(path: str, sent: SentEntry) -> bool:
    try:
        status = os.stat(path)
    except FileNotFoundError:
        return False
    return sign_copy(status) == sent.entry.signature


def _is_unedited(pooled: str, sent: SentEntry) -> bool:
    """Return whether a file of a pool exists with the sent contents. It is read only if its ctime is a surprise."""
    if not _is_intact(pooled, sent):
        return False
    ctime = _read_ctime(pooled)
    if recall(("pooled", pooled)) == ctime:
        return True
    if not sent.is_start_of(pooled):
        return False
    remember(("pooled", pooled), ctime)
    return True


def _vouch_for(pooled: str) -> None:
    """Note the ctime that the making or linking of an intact file has caused."""
    remember(("pooled", pooled), _read_ctime(pooled))


def _read_ctime(path: str) -> bytes:
    return os.stat(path).st_ctime_ns.to_bytes(limits.DIGEST_BYTES)
