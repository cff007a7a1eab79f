"""Expands the patterns, lists and trees of an fsspec operation into single paths, before anything is changed."""

import errno
import logging
import os
import posixpath
from collections.abc import Iterable
from itertools import filterfalse
from pathlib import PurePath
from typing import Any

from fsspec import AbstractFileSystem
from fsspec.implementations.local import trailing_sep
from fsspec.utils import common_prefix, other_paths

from zlb.drivers.system.errors import os_error
from zlb.files.client import link_error
from zlb.files.listings import LOST_AND_FOUND, Info, Listings
from zlb.files.moves import Pair, list_parents, normalize
from zlb.files.patterns import Use, expand, find_pattern

log = logging.getLogger(__name__)


class DryRun(Listings):
    """A file system for one operation, whose `copy`, `get` and `put` only note what they would do."""

    cachable = False

    def __init__(self, origin: Listings, follows_links: bool, **_configured: Any) -> None:
        """fsspec adds the configured options, such as `FSSPEC_ZLB_HOST`. `origin` has them already."""
        super().__init__()
        self.connect(origin.client, origin.addresses)
        self.follows_links = follows_links
        self.needs_whole_trees = follows_links  # only copies follow them
        self.pairs: list[Pair] = []
        """All that would be copied, in order."""
        self.files: list[Pair] = []
        """The same without directories."""
        self.links: list[str] = []
        """The remote sources that are links, and the local ones that are links to directories."""
        self._listed: dict[str, Info] = {}
        """Saves a round trip for each file of a tree."""

    def ls(self, path: str, detail: bool = True, **options: Any) -> list[Any]:
        listed = {info["name"]: info for info in super().ls(path)}
        self._listed.update(listed)
        return list(listed.values() if detail else listed)

    def info(self, path: str, **options: Any) -> Info:
        return self._listed.get(path) or super().info(path)

    def cp_file(self, path1: str, path2: str, **options: Any) -> None:
        self._note_remote(Pair(self._normalize(path1), self._normalize(path2)))

    def get_file(self, rpath: str, lpath: Any, **options: Any) -> None:
        self._note_remote(Pair(self._normalize(rpath), lpath))

    def put_file(self, lpath: Any, rpath: str, **options: Any) -> None:
        pair = Pair(lpath, self._normalize(rpath))
        self.pairs.append(pair)
        if not os.path.isdir(lpath):
            self.files.append(pair)
        elif os.path.islink(lpath):
            self.links.append(self._normalize(lpath))
        elif os.path.basename(lpath) != LOST_AND_FOUND:
            os.scandir(lpath).close()  # fsspec takes an unreadable directory for an empty one

    def refuse_links(self, allowed: Iterable[Any] = ()) -> None:
        """Raise `OSError` if one of the sources is a link, unless its path is among `allowed`."""
        refused = set(self.links) - {self._normalize(path) for path in allowed}
        if refused:
            raise OSError(errno.ELOOP, "a recursive copy does not follow symbolic links", min(refused))

    def warn_of_listed(self, sources: list[Any]) -> None:
        """Say where fsspec's recursive copy of a list differs from `cp -r`, which users would not notice."""
        paths = [self._normalize(source) for source in sources if not find_pattern(self, source, Use.READ)]
        if directory := next(filter(self.isdir, paths), None):
            text = "%r is a directory in a list, so its files are copied without their directories: copy it alone"
            log.warning(text, directory)

    def pair_moves(self, sources: Any, target: Any, recursive: bool, maxdepth: int | None) -> list[Pair]:
        """Return what `mv` does with a pattern, a list or a limited depth. Directories move as a whole."""
        if isinstance(target, list):
            if not isinstance(sources, list):
                sources = self._match(sources, recursive)
            check_lengths(sources, target)
            return list(map(Pair, self._strip_protocol(sources), self._strip_protocol(target), strict=False))
        if maxdepth is not None:
            self.copy(*pair_copies(self, sources, self, target, recursive, maxdepth, Use.REMOVE))
            return self.files
        directory = self._normalize(target)
        if isinstance(sources, list):
            paths = [path for source in sources for path in self._match(source, recursive)]
            return [Pair(path, posixpath.join(directory, posixpath.basename(path))) for path in paths]
        paths = self._match(sources, recursive)
        if not paths:
            return []
        # As in fsspec's copies, matches from several directories keep their paths below the common one.
        common = posixpath.commonpath([posixpath.dirname(path) for path in paths])
        return [Pair(path, f"{directory}/{path.removeprefix(common)}") for path in paths]

    def _match(self, source: Any, recursive: bool) -> list[str]:
        """Return the outermost matches of a pattern. Directories match only if `recursive`."""
        name = self._normalize(source)
        pattern = find_pattern(self, f"{name}/" if os.fspath(source).endswith("/") else name, Use.REMOVE)
        if pattern is None:
            return [name]
        matches = set(self.glob(pattern)) - set(list_parents(name))  # `d/**` matches `d` too
        if not matches:
            raise os_error(errno.ENOENT, name)
        if not recursive:
            matches = {path for path in matches if not self.isdir(path)}
        return sorted(path for path in matches if matches.isdisjoint(list_parents(path)))

    def _note_remote(self, pair: Pair) -> None:
        info = self.info(pair.source)
        self.pairs.append(pair)
        if info["type"] != "directory":
            self.files.append(pair)
        if info["islink"]:
            self.links.append(pair.source)

    def _normalize(self, path: Any) -> str:
        return normalize(self._strip_protocol(path))


def pair_copies(
    reader: AbstractFileSystem,
    source: Any,
    writer: AbstractFileSystem,
    target: Any,
    recursive: bool,
    maxdepth: int | None,
    use: Use = Use.READ,
) -> tuple[list[Any], list[Any]]:
    """Return the single sources and targets of a copy. These are fsspec's rules, except for what a pattern is."""
    if isinstance(source, list) and isinstance(target, list):
        check_lengths(source, target)
        return source, target
    source, target = spell_path(source), spell_path(target)
    paths = expand(reader, source, use, recursive, maxdepth)
    is_single = isinstance(source, str)
    if is_single and (not recursive or maxdepth is not None):
        paths = list(filterfalse(reader.isdir, paths))
    if not paths:
        return [], []
    if not isinstance(target, str):
        return pair_copies(reader, paths, writer, list(target), recursive, maxdepth, use)
    layout = paths
    if not is_single:
        keeps_name = True
    elif pattern := find_pattern(reader, source, use):
        if trailing_sep(pattern):  # fsspec also matches files, and names the copies from the parent of all
            layout = [*paths, *filterfalse(reader.isdir, reader.glob(pattern[:-1], maxdepth=maxdepth))]
        keeps_name = len(layout) == 1
    else:
        means_content = trailing_sep(source) or common_prefix(paths).endswith("/..")
        keeps_name = (trailing_sep(target) or writer.isdir(target)) and not means_content
    top = writer._strip_protocol(target)
    if isinstance(writer, DryRun) and writer.isdir(top) and writer.info(top)["islink"]:
        raise link_error(top)  # the server would only say that it is not a directory
    targets = other_paths(layout, top, exists=keeps_name, flatten=not is_single)[: len(paths)]
    for path in targets:
        if ".." in PurePath(path.removeprefix(top)).parts:  # on Windows, also within a name with backslashes
            raise ValueError(f"{path!r} would lie outside {target!r}")
    return paths, targets


def spell_path(path: Any) -> Any:
    """Return a `Path` as text, and anything else, such as a list, as it is."""
    return os.fspath(path) if isinstance(path, os.PathLike) else path


def check_listed_exist(reader: AbstractFileSystem, sources: Any) -> None:
    """Raise `FileNotFoundError` for a missing name in a list of sources, which a recursive copy would leave out."""
    if not isinstance(sources, list):
        return
    for source in sources:
        if not reader.exists(source) and not find_pattern(reader, source, Use.READ):
            raise os_error(errno.ENOENT, source)


def check_lengths(sources: list[Any], targets: list[Any]) -> None:
    """Raise `ValueError` for two lists of different lengths, whose surplus fsspec would ignore."""
    if len(sources) != len(targets):
        raise ValueError(f"there are {len(sources)} sources, but {len(targets)} targets")


def unzip(pairs: list[Pair]) -> tuple[list[str], list[str]]:
    """Return sources and targets as two lists, which fsspec takes literally."""
    return [pair.source for pair in pairs], [pair.target for pair in pairs]
