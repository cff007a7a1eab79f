"""Lists the paths that servers may take a request's path for. They disagree about `.` and `..`."""

import re
from urllib.parse import unquote

DOT_SEGMENT = re.compile(r"[/\\]\.\.?(?:[/\\;]|\Z)")
"""In a percent-decoded path, whatever some server resolves."""
REWRITES = (
    (re.compile(";[^/]*"), ""),
    (re.compile(r"\\"), "/"),
    (re.compile("%2[eE]"), "."),
    (re.compile("%2[fF]"), "/"),
    (re.compile("%5[cC]"), "/"),
    (re.compile("(;|%3[bB])[^/]*"), ""),
    (re.compile("//+"), "/"),
)
"""What a server may or may not do before it resolves dot segments."""
SPELLINGS_MAX = 16
"""Bounds the work for one path. Only one that mixes most of those oddities has more."""


class AmbiguousTarget(Exception):
    """A backend might take a request's target for a path of another pool."""


def list_readings(path: str) -> set[tuple[str, ...]]:
    """Return the decoded segments of each reading of a path as it was sent. May raise `AmbiguousTarget`."""
    spellings = {path}
    for pattern, replacement in REWRITES:
        spellings |= {pattern.sub(replacement, spelling) for spelling in spellings}
        if len(spellings) > SPELLINGS_MAX:
            raise AmbiguousTarget
    readings = [path, *map(_resolve_dots, sorted(spellings))]
    return {tuple(filter(None, unquote(reading).split("/"))) for reading in readings}


def _resolve_dots(path: str) -> str:
    """As in RFC 3986, `..` also removes an empty segment."""
    segments: list[str] = []
    for segment in path.split("/"):
        if segment == "..":
            del segments[-1:]
        elif segment != ".":
            segments.append(segment)
    return "/".join(segments)
