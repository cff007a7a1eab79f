"""Tells names from patterns, for all operations that take both: the part of a path that exists is literal.

To fsspec, `run[12]` is always a pattern, which matches `run1`. Here it is one only if no file has that name. The rule
also holds for the local sources of an upload, so these functions take any file system. `glob` always takes a pattern.

To remove or move files, a pattern also needs `*` or `?`: programs remove a name such as `run[12]` before they create
it. zarr and mappers never mean a pattern. `callers.py` recognizes them.
"""

import errno
import logging
import os
import re
from collections.abc import Callable
from enum import Enum, auto
from glob import escape, has_magic
from typing import Any

from fsspec import AbstractFileSystem

from zlb.drivers.system.errors import os_error
from zlb.files.callers import MAPPER, is_called_by

log = logging.getLogger(__name__)
INDEX = re.compile(r"\[\w\]")
"""Brackets that offer no choice make no pattern, except for a read that finds nothing otherwise."""
WILDCARD = re.compile("[*?]")
BRACKETS_ALONE = "brackets alone make no pattern for rm and mv: to match files, pass the result of glob()"


class Use(Enum):
    """What an operation does with the files that a path stands for."""

    READ = auto()
    """This includes the sources of a copy."""
    REMOVE = auto()
    """This includes the sources of a move."""
    UNKNOWN = auto()


def find_pattern(files: AbstractFileSystem, path: Any, use: Use) -> str | None:
    """Return `path` as a pattern for `glob`, or None if it is a name.

    Raise `FileNotFoundError` for a name to remove that is missing, and would match other files as a pattern.
    """
    name = files._strip_protocol(path)
    if not has_magic(name) or is_called_by(MAPPER):
        return None
    pattern = _escape_existing(files, path, _has_choice)
    if use is Use.REMOVE and not WILDCARD.search(name):
        if pattern and files.glob(pattern, on_error="omit"):  # a list would skip a missing name in silence
            raise FileNotFoundError(errno.ENOENT, f"No such file or directory, and {BRACKETS_ALONE}", name)
        return None
    if use is not Use.READ or not INDEX.search(name):
        return pattern
    wider = _escape_existing(files, path, has_magic)
    if wider == pattern or (pattern and files.glob(pattern, on_error="omit")):
        return pattern
    return wider if files.glob(wider, on_error="omit") else pattern


def _warn_if_meant_as_name(files: AbstractFileSystem, path: Any, pattern: str, matches: list[str]) -> None:
    text = f"nothing is called {path!r}, so it is a pattern for {matches[0]!r} ({len(matches)} in all)"
    has_matched_index = INDEX.search(pattern) and pattern != _escape_existing(files, path, _has_choice)
    if has_matched_index:
        log.warning("%s: to get FileNotFoundError instead, write [[] for [, or use open()", text)
    elif not WILDCARD.search(pattern):
        log.warning("%s", text)


def _escape_existing(files: AbstractFileSystem, path: Any, is_pattern: Callable[[str], bool]) -> str | None:
    """Return a pattern in which only missing parts that satisfy `is_pattern` are special, or None without any."""
    names = files._strip_protocol(path).split("/")
    for depth, name in enumerate(names):
        if is_pattern(name) and not files.lexists("/".join(names[: depth + 1])):
            rest = [part if is_pattern(part) else escape(part) for part in names[depth:]]
            pattern = "/".join([*map(escape, names[:depth]), *rest])
            if os.fspath(path).endswith("/"):  # it matches only directories
                pattern += "/"
            return pattern
    return None


def _has_choice(name: str) -> bool:
    return has_magic(INDEX.sub("", name))


def expand(
    files: AbstractFileSystem,
    paths: Any,
    use: Use,
    recursive: bool,
    maxdepth: int | None,
    assume_literal: bool = False,
    **options: Any,
) -> list[str]:
    """Return what fsspec's `expand_path` would, if it knew the rule."""
    if maxdepth is not None and maxdepth < 1:
        raise ValueError("maxdepth must be at least 1")
    if isinstance(paths, str | os.PathLike):
        paths = [paths]
    found: set[str] = set()
    for path in paths:
        tops = [files._strip_protocol(path)]
        depth = maxdepth
        if not assume_literal and (pattern := find_pattern(files, path, use)):
            tops = files.glob(pattern, maxdepth=maxdepth, **options)
            if recursive and not tops:
                raise os_error(errno.ENOENT, path)
            if tops:
                _warn_if_meant_as_name(files, path, pattern, tops)
            if depth is not None:
                depth -= 1
        elif recursive and not files.exists(path):
            continue
        found.update(tops)
        if recursive and depth != 0:
            for top in tops:
                found.update(files.find(top, maxdepth=depth, withdirs=True, **options))
    if not found:
        raise FileNotFoundError(paths)
    return sorted(found)
