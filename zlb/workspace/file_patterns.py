"""Glob patterns for output files. A worker selects files by them, and the submitter checks what it is sent.

Names and patterns are relative to the working directory, with slashes. One that lies outside it begins with an anchor:
some `..`, or `ROOT`. Wildcards never match an anchor, so a name leads outside only where a pattern says so.
"""

from collections.abc import Iterable, Sequence
from fnmatch import fnmatchcase

ROOT = ".zlb-root"
"""Stands for the root of the submitter's file system."""
OUTSIDE = ".zlb-inputs"
"""Where a call finds files that are not below the submitter's working directory."""
PARENTS_MAX = 4
"""A call's working directory has this many private parents, so that names can begin with as many `..`."""


def split_anchor(name: str) -> tuple[list[str], list[str]]:
    """Return the parts of a name's anchor, and the other parts."""
    parts = name.split("/")
    count = int(parts[0] == ROOT)
    while count < len(parts) and parts[0] == parts[count] == "..":
        count += 1
    return parts[:count], parts[count:]


def matches(name: str, patterns: Iterable[str]) -> bool:
    """Return whether a name, or a directory that it lies in, matches a pattern. `**` spans directories."""
    anchor, parts = split_anchor(name)
    return any(start == anchor and _begins_with(parts, rest) for start, rest in map(split_anchor, patterns))


def _begins_with(parts: Sequence[str], pattern: Sequence[str]) -> bool:
    if not pattern:
        return True
    if pattern[0] == "**":
        return any(_begins_with(parts[start:], pattern[1:]) for start in range(len(parts)))
    return bool(parts) and _matches_part(parts[0], pattern[0]) and _begins_with(parts[1:], pattern[1:])


def _matches_part(part: str, pattern: str) -> bool:
    """Each item may have a pattern of its own, and compiling one takes longer than storing a small file."""
    if "*" in pattern or "?" in pattern or "[" in pattern:
        return fnmatchcase(part, pattern)
    return part == pattern
