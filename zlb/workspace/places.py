"""Translates between the user's paths and the names that calls see, and decides which links outputs may follow.

Without a project, a peer can send only regular files, so every link here is the user's. But a peer chooses the names,
and a wildcard would let it choose among the links. So a link leads outside only if a pattern spells out its name.
"""

import glob
import os
import re
from collections.abc import Callable, Sequence
from pathlib import Path, PurePath

from zlb.drivers.file_names import check_name, encode_name
from zlb.workspace.file_patterns import PARENTS_MAX, ROOT, matches, split_anchor

IGNORE_FILE = ".zlbignore"
VERSION_CONTROL = frozenset((".git", ".hg", ".svn", ".bzr", ".jj", "_darcs"))
"""Entries of a project that are neither sent nor written."""
ENVIRONMENT_MARKS = frozenset(("pyvenv.cfg", "conda-meta"))
"""Nor is a directory that has one of these entries."""
_ESCAPED = re.compile(r"\[([*?[])\]")


def normalize(path: str) -> str:
    """Like `os.path.normpath`, which is wrong where `..` follows a link."""
    short = os.path.normpath(path)
    if (
        ".." not in path
        or ".." not in PurePath(path).parts
        or os.path.realpath(short) == os.path.realpath(path)
    ):
        return short
    folder, name = os.path.split(path)
    return os.path.normpath(os.path.join(os.path.realpath(folder), name))


def is_plain(normalized: str) -> bool:
    """Return whether a path is its own name in a call. Most are, which saves each item several parses."""
    return os.sep == "/" and not normalized.startswith(("/", "."))


def place_path(path: str) -> str:
    """Return the name under which a call sees a path or pattern. A relative one stays. Raise `ValueError`."""
    short = normalize(path)
    if is_plain(short):
        return short
    pure = PurePath(short)
    if not pure.anchor and pure.parts.count("..") <= PARENTS_MAX:
        return "/".join(pure.parts)
    pure = PurePath(os.path.abspath(pure))
    if len(pure.drive) > len("C:"):
        raise ValueError(f"{path!r} is a network path: map it to a drive")
    return "/".join((ROOT, *pure.drive[:1], *pure.parts[1:]))


def to_local(name: str) -> str:
    """The inverse of `place_path`."""
    anchor, parts = split_anchor(name)
    if anchor != [ROOT]:
        return name
    return f"{parts[0]}:/{'/'.join(parts[1:])}" if os.name == "nt" and parts else f"/{'/'.join(parts)}"


def list_fixed_names(pattern: str) -> list[str]:
    """Return the names that a pattern begins with, up to its first wildcard: `a`, `a/b` for `a/b/*.png`."""
    names: list[str] = []
    for part in pattern.split("/"):
        if glob.has_magic(_ESCAPED.sub("", part)):
            break
        names.append("/".join((*names[-1:], _ESCAPED.sub(r"\1", part))))
    return names


def check_destination(pattern: str, directory: str = "") -> None:
    """Raise `ValueError` if it is certain that files which match cannot be stored."""
    names, depth = list_fixed_names(pattern), pattern.count("/")
    nearest = directory or os.curdir
    for count, name in enumerate(names):
        path = os.path.join(directory, to_local(name))
        if os.path.isdir(path):
            nearest = path
        elif count < depth and os.path.lexists(path):
            what = "is not a directory" if os.path.exists(path) else "is a link that leads nowhere"
            raise ValueError(f"{to_local(pattern)} cannot be stored: {to_local(name)} {what}")
    # After a wildcard among the directories, the files may go to a subdirectory that is writable.
    if len(names) >= depth and "**" not in pattern and not os.access(nearest, os.W_OK | os.X_OK):
        raise ValueError(f"{to_local(pattern)} cannot be stored: {nearest} is not writable")


def prepare_target(
    directory: str,
    name: str,
    patterns: Sequence[str],
    follows_last: bool,
    make_folder: Callable[[Path], None],
) -> Path:
    """Create the directories for a file that a peer has named, and return its path. Raise `OSError` or `ValueError`."""
    anchor, parts = split_anchor(name)
    for part in parts or [""]:
        check_name(encode_name(part))
    if not (matching := [pattern for pattern in patterns if matches(name, [pattern])]):
        raise ValueError(f"{name!r} is not among the declared outputs")
    spelt_out = {part for pattern in matching for part in pattern.split("/")}
    if anchor == [ROOT] and os.name == "nt":
        anchor, parts = [*anchor, *parts[:1]], parts[1:]
    path = Path(os.path.realpath(os.path.join(directory, to_local("/".join(anchor)))))
    bounds = [] if anchor else [path]
    for count, part in enumerate(parts, 1):
        path = named = path / part
        if count < len(parts):
            make_folder(path)
        elif not follows_last:
            break
        path = path.resolve()
        if path == named or any(map(path.is_relative_to, bounds)):
            continue
        if glob.escape(part) not in spelt_out:
            raise ValueError(
                f"{name!r} leads outside through the link {part!r}: spell out its name in a pattern"
            )
        bounds.append(path)
    return path
