"""Plans moves within a server as renames, and refuses those that would lose a file before anything has changed.

Paths here are absolute within the server.
"""

import errno
import posixpath
from collections.abc import Iterator
from typing import NamedTuple

from zlb.core.files import Attributes, FileKind
from zlb.drivers.file_names import decode_name, encode_name
from zlb.drivers.system.errors import os_error
from zlb.files.client import FileClient
from zlb.files.replacement import refuse_linked_directory


class Pair(NamedTuple):
    """The two paths of one move or copy."""

    source: str
    target: str

    def refuse(self, number: int, reason: str) -> OSError:
        """Return an error that names both paths."""
        return OSError(number, reason, self.source, None, self.target)


def normalize(path: str) -> str:
    """Return the one spelling of a path, so that paths can be compared."""
    return posixpath.normpath("/" + path.lstrip("/"))


def list_parents(path: str) -> Iterator[str]:
    """Yield the directories above a normalized path, the nearest first."""
    while path != "/":
        path = posixpath.dirname(path)
        yield path


def check_distinct_targets(pairs: list[Pair]) -> None:
    """Raise `FileExistsError` if different sources would get the same name."""
    sources: dict[str, str] = {}
    for pair in pairs:
        other = sources.setdefault(pair.target, pair.source)
        if other != pair.source:
            raise pair.refuse(errno.EEXIST, f"{other!r} has the same target")


def check_sources_survive(pairs: list[Pair]) -> None:
    """Raise `FileExistsError` if a source would be written to before its own turn."""
    turns = {pair.source: turn for turn, pair in enumerate(pairs)}
    for turn, pair in enumerate(pairs):
        for path in (pair.target, *list_parents(pair.target)):
            if turns.get(path, turn) > turn:
                raise pair.refuse(errno.EEXIST, f"this would change {path!r}, which is a later source")


def check_dots(client: FileClient, path: str) -> None:
    """Refuse a `..` that a local file system would resolve otherwise. The server only drops the name before it."""
    names = path.split("/")
    for depth, name in enumerate(names):
        if name != "..":
            continue
        left = normalize("/".join(names[:depth]))
        found = _find(client, left)
        if found is None:  # `makedirs` accepts such a path
            continue
        target = client.stat(left, follow_links=True)
        if target.kind is not FileKind.DIRECTORY:
            raise os_error(errno.ENOTDIR, path)
        if posixpath.dirname(target.handle.path) != posixpath.dirname(found.handle.path):
            raise OSError(errno.ELOOP, "'..' after a symbolic link is ambiguous", path)


def choose_target(client: FileClient, source: str, target: str) -> str:
    """Return the new name of `source` after `mv SOURCE TARGET`."""
    check_dots(client, target)
    kind = client.stat(source).kind
    existing = _find(client, target)
    if existing is None:
        is_directory = target.endswith("/") and kind is not FileKind.DIRECTORY
    else:
        is_directory = target.endswith("/") or existing.kind is FileKind.DIRECTORY
    if is_directory:
        return posixpath.join(normalize(target), posixpath.basename(normalize(source)))
    return normalize(target)


class MovePlan:
    """The checked steps that move each source to its target. Raises `OSError` if there are none that are safe.

    With `merges`, a directory whose target exists is moved entry by entry.
    """

    def __init__(self, client: FileClient, pairs: list[Pair], merges: bool) -> None:
        self.renames: list[Pair] = []
        self.emptied: list[str] = []
        """The merged directories, to be removed in this order after the renames."""
        self._client, self._merges = client, merges
        self._vacated: set[str] = set()
        pairs = _drop_implied([Pair(*map(normalize, pair)) for pair in pairs])
        check_distinct_targets(pairs)
        for pair in pairs:
            self._add(pair, client.stat(pair.source))
        staying = [pair for pair in pairs if pair.source == pair.target]
        check_distinct_targets(staying + self.renames)
        check_sources_survive([pair for pair in pairs if pair.source != pair.target])
        check_sources_survive(self.renames)
        targets = {pair.target for pair in self.renames}
        for pair in self.renames:
            if not targets.isdisjoint(list_parents(pair.target)):
                raise pair.refuse(errno.EINVAL, "the target lies inside another target")

    def _add(self, pair: Pair, moved: Attributes) -> None:
        if pair.source == pair.target:
            return
        if pair.source in list_parents(pair.target):
            raise pair.refuse(errno.EINVAL, "cannot move a directory into itself")
        replaced = None if pair.target in self._vacated else _find(self._client, pair.target)
        if replaced is not None:
            self._check_replaceable(pair, moved, replaced)
            if moved.kind is FileKind.DIRECTORY and self._merges:
                for entry in self._client.list(pair.source):
                    name = decode_name(entry.name)
                    self._add(Pair(*(posixpath.join(path, name) for path in pair)), entry.attributes)
                self.emptied.append(pair.source)
                return
        self.renames.append(pair)
        self._vacated.add(pair.source)

    def _check_replaceable(self, pair: Pair, moved: Attributes, replaced: Attributes) -> None:
        if moved.kind is FileKind.DIRECTORY and replaced.kind is not FileKind.DIRECTORY:
            raise os_error(errno.ENOTDIR, pair.target)
        if moved.kind is not FileKind.DIRECTORY and replaced.kind is FileKind.DIRECTORY:
            raise os_error(errno.EISDIR, pair.target)
        if moved.kind is FileKind.SYMLINK:
            linked = _find(self._client, pair.source, follow_links=True)
            if linked is not None and linked.handle == replaced.handle:
                raise pair.refuse(errno.EINVAL, "a link cannot replace the file that it leads to")
            if linked is None or linked.kind is FileKind.DIRECTORY:  # as when `latest` is switched
                return
        if replaced.kind is FileKind.SYMLINK:
            refuse_linked_directory(self._client.connection, encode_name(pair.target), pair.target)


def _drop_implied(pairs: list[Pair]) -> list[Pair]:
    """Drop repetitions, and entries that arrive at their target with their directory."""
    targets = dict(pairs)
    needed = []
    for pair in dict.fromkeys(pairs):
        if targets[pair.source] != pair.target:
            raise pair.refuse(errno.EINVAL, "the source has two targets")
        moving = (path for path in list_parents(pair.source) if targets.get(path, path) != path)
        parent = next(moving, None)
        if parent is None:
            needed.append(pair)
        elif pair.target != targets[parent] + pair.source.removeprefix(parent):
            raise pair.refuse(errno.EINVAL, f"the source lies inside {parent!r}, which is moved too")
    return needed


def _find(client: FileClient, path: str, follow_links: bool = False) -> Attributes | None:
    try:
        return client.stat(path, follow_links=follow_links)
    except FileNotFoundError:
        return None
    except OSError as error:
        if follow_links and error.errno in (errno.ELOOP, errno.ENOLINK):
            return None
        raise
