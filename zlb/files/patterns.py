"""Tells names from patterns, for all operations that take both: the part of a path that exists is literal.

To fsspec, `run[12]` is always a pattern, which matches `run1`. Here it is one only if no file has that name. The rule
also holds for the local sources of an upload, so these functions take any file system. `glob` always takes a pattern.
"""

from __future__ import annotations

import errno
import logging
import os
import re
from glob import escape, has_magic
from typing import Any

from fsspec import AbstractFileSystem

from zlb.drivers.system.errors import os_error

log = logging.getLogger(__name__)
INDEX = re.compile(r"\[\w\]")
"""Brackets that offer no choice make no pattern. zarr and mappers remove such a name before they create it."""


def find_pattern(files: AbstractFileSystem, path: Any) -> str | None:
    """Return `path` as a pattern for `glob`, or None if it is a name."""
    names = files._strip_protocol(path).split("/")
    for depth, name in enumerate(names):
        if _has_wildcards(name) and not files.lexists("/".join(names[: depth + 1])):
            rest = [part if _has_wildcards(part) else escape(part) for part in names[depth:]]
            pattern = "/".join([*map(escape, names[:depth]), *rest])
            if os.fspath(path).endswith("/"):  # it matches only directories
                pattern += "/"
            return pattern
    return None


def _has_wildcards(name: str) -> bool:
    return has_magic(INDEX.sub("", name))


def expand(
    files: AbstractFileSystem, paths: Any, recursive: bool, maxdepth: int | None, **options: Any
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
        if pattern := find_pattern(files, path):
            tops = files.glob(pattern, maxdepth=maxdepth, **options)
            if recursive and not tops:
                raise os_error(errno.ENOENT, path)
            if tops and not re.search("[*?]", pattern):  # zarr and mappers mean it as a new name
                text = "nothing is called %r, so it is a pattern for %r (%d in all)"
                log.warning(text, path, tops[0], len(tops))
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
