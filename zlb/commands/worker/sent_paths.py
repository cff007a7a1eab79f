"""Keeps the absolute paths of `--send` and `--return` absolute, so that a command may change its directory.

The submitter writes `/data/a` as `.zlb-root/data/a`, because only the worker knows the private directory.
"""

from __future__ import annotations

import os
import re

from zlb.workspace.file_patterns import ROOT
from zlb.workspace.notices import notices, restore_text

_PLACED = re.compile(rf"(?<!/){re.escape(ROOT)}/")
_NEEDS_NO_QUOTES = re.compile(r"[\w/.:@+-]+")


def needs_quotes(path: str) -> bool:
    return not _NEEDS_NO_QUOTES.fullmatch(path)


def _find_root() -> str:
    return f"{os.getcwd().replace(os.sep, '/')}/{ROOT}/"


def make_absolute(text: str) -> str:
    """Return a script, word or variable with the working directory before each such path."""
    if ROOT not in text:
        return text
    root = _find_root()
    if needs_quotes(root):  # it is unknown how many shells will read the text
        why = f"{root} has special characters: set ZLB_STORE_DIR there"
        notices.add(f"absolute paths that were sent become relative ones, because {why}", "relative paths")
        return text
    return _PLACED.sub(root, text)


def find_originals() -> dict[str, str]:
    """Return the replacement that gives printed text the user's paths. It follows that of a project's copy."""
    return {restore_text(_find_root()): "/"}
