"""Glob patterns for output files. A worker selects files by them, and the submitter checks what it is sent."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from fnmatch import fnmatchcase


def matches(name: str, patterns: Iterable[str]) -> bool:
    """Return whether a relative path, or a directory that it lies in, matches a pattern. `**` spans directories."""
    parts = name.split("/")
    return any(_begins_with(parts, pattern.split("/")) for pattern in patterns)


def _begins_with(parts: Sequence[str], pattern: Sequence[str]) -> bool:
    if not pattern:
        return True
    if pattern[0] == "**":
        return any(_begins_with(parts[start:], pattern[1:]) for start in range(len(parts)))
    return bool(parts) and fnmatchcase(parts[0], pattern[0]) and _begins_with(parts[1:], pattern[1:])
