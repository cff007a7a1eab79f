"""Turns the rows of a manifest into the entries of a tree: checks their names, and decides which files are shared."""

import errno
import io
import os
import posixpath
import stat
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from hashlib import sha256
from typing import BinaryIO, NamedTuple

from zlb.drivers.file_names import check_name, encode_name
from zlb.drivers.system.fresh_status import fresh_stat
from zlb.drivers.system.raw_files import has_range
from zlb.store.buffers import Source
from zlb.store.digests import has_digest, read_digest
from zlb.store.moves import take_offered
from zlb.store.versions import sign_copy
from zlb.workspace.file_patterns import PARENTS_MAX, ROOT, split_anchor
from zlb.workspace.manifest import PRESERVED_SUFFIX, FileEntry, Manifest, ManifestRules, UserFile
from zlb.workspace.parts import ProjectParts

LINKS_MAX = 40
UNSHARED_REST_BYTES = 16 << 20
"""Of a project that is too large to copy, the smallest files stay private up to this total."""


class SentEntry(NamedTuple):
    """A file, link or directory that a tree should have. A file's `entry` always has a version."""

    entry: FileEntry
    source: Source = b""
    original: UserFile | None = None
    """Set if `source` is the user's own file."""
    target: str = ""
    """Where a link leads in this worker."""
    taken: os.stat_result | None = None
    """Set if the file is moved into the tree, and so is no longer at `source`. See `store/moves.py`."""
    untranslated: SentEntry | None = None
    """Set for a script whose paths were replaced: the file as it was sent."""

    @property
    def key(self) -> object:
        """What was placed for one key serves for an equal one. All directories have the same."""
        entry = self.entry
        if entry.blob:
            return entry.version, entry.size, entry.mtime_ns, entry.mode, entry.is_shared
        return self.target

    @property
    def mode(self) -> int:
        """The mode of a copy, which the worker must be able to read and delete."""
        return self.entry.mode | (stat.S_IRUSR if self.entry.blob else stat.S_IRWXU)

    def with_sharing(self, is_shared: bool) -> SentEntry:
        return self._replace(entry=self.entry._replace(is_shared=is_shared))

    def read[T](self, reader: Callable[[Source], T]) -> T:
        """Call `reader` with its source, and again if the user's file was replaced meanwhile. Raise `OSError`."""
        original = self.original
        if original is None:
            return reader(self.source)
        preserved = original.copy + PRESERVED_SUFFIX
        try:
            self._check_original(original)
            result = reader(original.path)
            self._check_original(original)
        except OSError:
            if not os.path.exists(preserved):
                raise
            result = reader(preserved)
        return result

    def _check_original(self, original: UserFile) -> None:
        if sign_copy(fresh_stat(original.path)) != (self.entry.size, original.mtime_ns):
            raise OSError(f"{self.entry.name} has changed since the call was submitted")

    def stored_at(self, path: str) -> SentEntry:
        """Return this file with a whole copy of it as its source."""
        return SentEntry(self.entry._replace(offset=0), path)

    def is_whole_source(self) -> bool:
        """Return whether its source is a file with nothing else in it."""
        if isinstance(self.source, bytes) or self.entry.offset:
            return False
        return self.original is not None or os.path.getsize(self.source) == self.entry.size

    def is_start_of(self, path: str) -> bool:
        def compare(source: Source) -> bool:
            with open(path, "rb") as file, open_bytes(source) as sent:
                return has_range(sent, self.entry.offset, self.entry.size, file)

        with suppress(OSError):
            if self.taken:
                return has_digest(path, read_digest(os.fsdecode(self.source)), self.entry.size)
            return self.read(compare)
        return False


Entries = dict[str, SentEntry]
"""By name."""


def open_bytes(source: Source) -> BinaryIO:
    return io.BytesIO(source) if isinstance(source, bytes) else open(source, "rb", buffering=0)


def take_movable(entries: Entries) -> Entries:
    """Take the writable files that the peer offers out of its store, and return them. Raise `OSError`."""
    uses = Counter(sent.entry.blob for sent in entries.values())
    taken = {}
    for name, sent in entries.items():
        is_private = uses[sent.entry.blob] == 1 and not (sent.entry.is_shared or sent.original)
        if is_private and isinstance(sent.source, str) and (status := take_offered(sent.source)):
            taken[name] = sent._replace(taken=status)
    return taken


def parent_of(name: str) -> str:
    return name.rpartition("/")[0]


def list_parents(name: str) -> Iterator[str]:
    """Yield the directories that a name lies in, innermost first, but not the root or its parents."""
    while not _is_level(name := parent_of(name)):
        yield name


def _is_level(name: str) -> bool:
    return name.rpartition("/")[2] in ("", "..")


def list_entries(manifest: Manifest, parents_max: int = PARENTS_MAX) -> Entries:
    """Raise `OSError` for a name that leads elsewhere."""
    entries: Entries = {}
    source_digests: dict[int, bytes] = {}
    for entry in manifest.entries:
        if entry.is_directory and _is_level(entry.name):
            continue
        _check(entry.name, entries, parents_max)
        if not entry.blob:
            entries[entry.name] = SentEntry(entry, target=entry.link)
            continue
        source = manifest.sources[entry.blob]
        if not entry.version:  # the path of a blob is never used for another one
            if entry.blob not in source_digests:
                source_digests[entry.blob] = sha256(os.fsencode(source)).digest()
            entry = entry._replace(version=source_digests[entry.blob] + b"%d" % entry.offset)
        original = UserFile.from_source(source) if isinstance(source, str) else None
        entries[entry.name] = SentEntry(entry, original.path if original else source, original)
    return entries


def _check(name: str, checked: Mapping[str, object], parents_max: int) -> None:
    parent, _, last = name.rpartition("/")
    if parent in checked and os.name != "nt" and last.strip("."):  # the usual case
        return
    anchor, parts = split_anchor(name)
    if len(anchor) > parents_max:
        raise OSError(errno.EINVAL, "this name leads too far up", name)
    for part in parts:
        check_name(encode_name(part))


def add_parents(entries: Entries, common: Mapping[str, SentEntry]) -> Entries:
    """Return the entries and their parents. No parent is a link, and the directories of `common` are preferred."""
    complete = dict(entries)
    folders = {name for name, sent in entries.items() if sent.entry.is_directory}
    for parent in set(map(parent_of, entries)):
        folders.update(list_parents(f"{parent}/"))
    for name in folders:
        known = (sent for sent in (common.get(name), entries.get(name)) if sent and sent.entry.is_directory)
        complete[name] = next(known, None) or SentEntry(FileEntry(name))
    return complete


def rebase(manifest: Manifest, project: ManifestRules, common: Mapping[str, SentEntry]) -> Manifest:
    """Return a call's own manifest with names that are relative to the project's root."""
    root = "/" + project.root.replace("\\", "/").lstrip("/")
    start = root if manifest.rules.root else posixpath.join(root, project.workdir)
    parts = ProjectParts(project.root, project.parts)
    entries = []
    for entry in manifest.entries:
        path = posixpath.join(start, entry.name)
        if entry.name.startswith(f"{ROOT}{root}/"):
            path = entry.name.removeprefix(ROOT)
        elif f"{ROOT}{root}/".startswith(f"{entry.name}/"):
            continue
        name = _resolve(posixpath.relpath(path, root), root, parts, common)
        if name != ".":
            entries.append(entry._replace(name=name))
    return manifest._replace(entries=entries)


def _resolve(name: str, root: str, parts: ProjectParts, common: Mapping[str, SentEntry]) -> str:
    """Follow the project's links as far as they stay inside it."""
    for _ in range(LINKS_MAX):
        way = (common[part].entry for part in (name, *list_parents(name)) if part in common)
        link = next((entry for entry in way if entry.link), None)
        if link is None:
            break
        target = posixpath.join(root, parent_of(link.name), link.link) + name.removeprefix(link.name)
        resolved = posixpath.relpath(target, root)
        if not parts.has(resolved):
            break
        name = resolved
    return name


def find_stranger(entries: Iterable[FileEntry], rules: ManifestRules) -> str:
    """Return a name that is in no part of the project. A mirror has such links and directories on the way to them."""
    parts = ProjectParts(rules.root, rules.parts)
    names = (entry.name for entry in entries if entry.blob or not rules.spellings)
    return next((name for name in names if not parts.has(name)), "")


def share_largest(entries: Entries, writable: Sequence[str], whole_max: int | None) -> Entries:
    """If the files exceed `whole_max` bytes, share all but the smallest and those in `writable`."""
    marked = {
        name: sent.with_sharing(False) if sent.entry.is_shared else sent for name, sent in entries.items()
    }
    if whole_max is None or sum(sent.entry.size for sent in entries.values()) <= whole_max:
        return marked
    exempt = set(writable)
    total = 0
    for size, name in sorted((sent.entry.size, name) for name, sent in entries.items() if sent.entry.blob):
        if exempt.isdisjoint(("", name, *list_parents(name))) and not entries[name].untranslated:
            total += size
            if total > UNSHARED_REST_BYTES:
                marked[name] = entries[name].with_sharing(True)
    return marked
