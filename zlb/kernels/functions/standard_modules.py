"""Imports the standard modules that the compiler knows, whatever a user's files are called.

A worker imports the compiler when the directory of a sent kernel is already on `sys.path`. A `json.py` there is no part
of the search.
"""

from __future__ import annotations

import os
import sys
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder

NAMES = ("binascii", "datetime", "json", "zlib")
LIBRARY = os.path.dirname(os.__file__)


class _StandardFinder:
    """Finds `NAMES` in Python's own directories."""

    def find_spec(self, fullname: str, path: object, target: object = None) -> ModuleSpec | None:
        if fullname not in NAMES:
            return None
        return PathFinder.find_spec(fullname, [LIBRARY, os.path.join(LIBRARY, "lib-dynload")])


def import_standard_modules() -> None:
    finder = _StandardFinder()
    sys.meta_path.insert(0, finder)
    try:
        for name in NAMES:
            import_module(name)
    finally:
        sys.meta_path.remove(finder)
