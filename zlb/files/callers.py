"""Recognizes the few fsspec clients that would lose data, and whose arguments are those of any other client."""

from __future__ import annotations

import inspect
import sys
import traceback

MOUNT = "fsspec.fuse"
"""Opens a file with the mode `wb` even to append to it."""
RSYNC = "fsspec.generic"
"""Copies and deletes whatever `find` calls a file."""
DASK_PARQUET = "dask.dataframe.io.parquet.arrow"
"""Filters the result of `find` by suffix, which drops a link that stands for a partition."""
PYARROW = "pyarrow.fs"
"""Takes anything but a file or a directory for absent."""


def is_called_by(module: str) -> bool:
    """Return whether a function of `module` is on this thread's stack."""
    if module not in sys.modules:
        return False
    frames = traceback.walk_stack(inspect.currentframe())
    return any(frame.f_globals.get("__name__") == module for frame, _ in frames)
