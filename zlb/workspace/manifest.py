"""The list of a call's input files, which the submitter packs and a worker reads. It needs only the standard library.

A manifest is two pickles of plain values: the rows with the patterns of the outputs, and a dict of rules. The blobs
that the rows point into follow it. Other releases read it, and detached jobs store it.
"""

import io
import pickle
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from zlb.store.buffers import Source, open_source
from zlb.workspace.parts import OtherParts

PLAIN_FIELDS = 7
"""The fields of a row outside a project."""
LOCK_SUFFIX = ".lock"
PRESERVED_SUFFIX = ".sent"
"""Beside `UserFile.copy`: the submitted version, once a delivery has changed the user's file."""


class FileEntry(NamedTuple):
    """A row: a file if it has a `blob`, a symbolic link if it has a `link`, and otherwise a directory."""

    name: str
    """With slashes. It is relative to `ManifestRules.root` if the manifest has one, else to the working directory."""
    mode: int = 0
    mtime_ns: int = 0
    """A directory whose mode and time are 0 gets the usual ones."""
    blob: int = 0
    offset: int = 0
    size: int = 0
    is_shared: bool = False
    """Calls may get a link instead of a copy, and must not change it. In a project, the worker decides that."""
    link: str = ""
    """Only in a project: the target, as `os.readlink` returns it."""
    version: bytes = b""
    """Only in a project: files of one name and version have equal contents, in any run. Empty if it is unknown."""

    @property
    def signature(self) -> tuple[int, int]:
        """The `sign_copy` of the submitter's file, and of each unchanged copy."""
        return self.size, self.mtime_ns

    @property
    def is_directory(self) -> bool:
        return not (self.blob or self.link)


class ManifestRules(NamedTuple):
    """What holds for all rows, and for the outputs. Workers ignore the fields that they do not know."""

    directory: str = ""
    """The submitter's working directory."""
    keeps_failed: bool = False
    inode: int = 0
    """Of `directory`, or of a mirrored `root`. It is the same on a machine that shares that, as over NFS."""
    root: str = ""
    """The real, absolute path of a project on the submitter's machine. Common files that have one are a project."""
    workdir: str = ""
    """Where items start: relative to `root`, with slashes. Empty for the root itself."""
    aliases: tuple[str, ...] = ()
    """Other absolute paths of `root`, such as the one through a symbolic link that `$PWD` shows."""
    avoids_overlay: bool = False
    """The submitter has set `ZLB_OVERLAY=0`."""
    writable: tuple[str, ...] = ()
    """The files and directories of a project that are never shared."""
    parts: OtherParts = ()
    """What the project includes outside `root`."""
    spellings: tuple[tuple[str, str], ...] = ()
    """Each absolute path by which items may reach a part, with the name that it leads to. If there are any, the copy
    mirrors the submitter's directories: see `directory/mirror.py`."""
    home: str = ""
    """The submitter's home directory, if a part lies in it."""
    home_name: str = ""
    """The name of its real path, from `root`."""
    service: str = ""
    """A program that the command names, and that could not see an overlay."""
    completes_moves: bool = False
    """Whether the submitter removes the spares of a successful item: see `moved_in/`."""
    peer_paths: tuple[str, ...] = ()
    """The outside paths of which each machine has its own, so that their use is not reported. `~` is the worker's."""
    is_detached: bool = False
    """Whether results may wait long for their delivery. Later runs must then not find what an item has moved in."""
    releases_spares: bool = False
    """Whether the submitter also removes spares from a peer's own disk. Older stored jobs do not say so."""
    spare_tag: str = ""
    """Begins the names of spares, and says that the submitter removes `OutputRow.second_spares`. It stands for the
    project, because a manifest that differed in each run would be sent each time. Commands bring that of their run."""
    spare_home: tuple[str, int] | None = None
    """The result of `describe_home`. It also says that the submitter's hints find spares in hidden places."""


class UserFile(NamedTuple):
    """A source that is the user's own file, which must have this time. A shared copy of it belongs at `copy`."""

    path: str
    mtime_ns: int
    copy: str

    def to_source(self) -> str:
        return f"{self.path}\0{self.mtime_ns}\0{self.copy}"

    @classmethod
    def from_source(cls, source: str) -> UserFile | None:
        """Return None for the path of a blob."""
        path, *rest = source.split("\0")
        return cls(path, int(rest[0]), rest[1]) if rest else None


class Manifest(NamedTuple):
    """A manifest in a worker. A row's `blob` is an index into `sources`."""

    entries: Sequence[FileEntry] = ()
    sources: Sequence[Source] = ()
    patterns: Sequence[str] = ()
    rules: ManifestRules = ManifestRules()


def pack_manifest(entries: Iterable[FileEntry], patterns: Sequence[str], rules: ManifestRules) -> bytes:
    """Sort the rows, so that each directory precedes its contents."""
    width = len(FileEntry._fields) if rules.root else PLAIN_FIELDS
    rows = sorted(entry[:width] for entry in entries)
    fields = {name: value for name, value in rules._asdict().items() if value}
    return pickle.dumps((rows, patterns)) + pickle.dumps(fields)


def mark_detached(packed: bytes) -> bytes:
    """Return a project's manifest for a detached job."""
    manifest = read_manifest([packed])
    return pack_manifest(manifest.entries, manifest.patterns, manifest.rules._replace(is_detached=True))


def read_manifest(sources: Sequence[Source]) -> Manifest:
    """`sources` are the manifest and its blobs, or empty."""
    if not sources:
        return Manifest()
    file = io.BytesIO(open_source(sources[0]))
    rows, patterns = pickle.load(file)
    rest = file.read()
    fields = pickle.loads(rest) if rest else {}
    rules = ManifestRules(**{name: fields[name] for name in ManifestRules._fields if name in fields})
    width = len(FileEntry._fields)
    return Manifest([FileEntry(*row[:width]) for row in rows], sources, patterns, rules)
