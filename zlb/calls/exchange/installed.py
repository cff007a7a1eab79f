"""Tells installed code from a program's own."""

import os
import sys

SITES = frozenset({"site-packages", "dist-packages", "lib-dynload"})
"""Directories of installed packages."""
STANDARD_LIBRARY = (
    os.path.dirname(getattr(os, "__file__", sys.executable)),
    os.path.join(sys.base_prefix, "DLLs"),
)


def is_installed(path: str) -> bool:
    """Whether a directory or file belongs to Python, or to a package that peers can install, too."""
    return path.startswith(STANDARD_LIBRARY) or not SITES.isdisjoint(path.replace(os.sep, "/").split("/"))
