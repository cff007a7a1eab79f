"""Recognizes the few fsspec clients that would lose data, and whose arguments are those of any other client.

No rule about paths or arguments can replace this, because the same call needs opposite answers:

* `open(path, "wb").close()` must empty a file, but it is also what `touch` does on a mount.
* `find(path, withdirs=True, detail=True)` must call a link a file for pyarrow, but `rsync` would then delete it.
* `find(path)` must get past a venv's `bin/python`, but for Dask such a link may be a partition.
* `info(url)` must refuse another server's URL, but with a configured server, those of `rsync` may have any host.

Any other client, or one that has renamed its module, gets the ordinary behaviour. Tests run each of the real ones.
"""

from __future__ import annotations

import inspect
import sys
import traceback

MOUNT = frozenset({"fsspec.fuse"})
RSYNC = frozenset({"fsspec.generic"})
TABLE_READERS = frozenset({"pyarrow.fs", "dask.dataframe.io.parquet.arrow"})


def is_called_by(modules: frozenset[str]) -> bool:
    """Return whether a function of one of `modules` is on this thread's stack."""
    if sys.modules.keys().isdisjoint(modules):
        return False
    frames = traceback.walk_stack(inspect.currentframe())
    return any(frame.f_globals.get("__name__") in modules for frame, _ in frames)
