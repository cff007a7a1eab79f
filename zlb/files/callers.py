"""Recognizes the few fsspec clients that would lose data, and whose arguments are those of any other client.

No rule about paths or arguments can replace this, because the same call needs opposite answers:

* `open(path, "wb").close()` must empty a file, but it is also what `touch` does on a mount.
* `find(path, withdirs=True, detail=True)` must enter a linked directory for pyarrow, but `rsync` would delete in it.
* `get_file` of a linked directory must create a directory, but `rsync` would then have left out its content.
* `find(path)` must get past a venv's `bin/python`, but for Dask such a link may be a partition.
* `close()` in an exception handler must save a file, but pandas and pyarrow also call it after a failed write.
* `rm("run?")` must take a pattern, but zarr and mappers remove such a name before they create it.
* `expand_path("p[1]")` may try the pattern for `cat`, but a program may go on to delete the result.

Any other client, or one that has renamed its module, gets the ordinary behaviour. Tests run each of the real ones.
"""

import dis
import inspect
import sys
import traceback
from collections.abc import Callable
from typing import Any

FORKED_CHILD = frozenset({"multiprocessing.popen_fork", "multiprocessing.forkserver"})
FSSPEC_METHODS = frozenset({"fsspec.spec"})
MAPPER = frozenset({"fsspec.mapping"})
MOUNT = frozenset({"fsspec.fuse"})
RSYNC = frozenset({"fsspec.generic"})
TABLE_READERS = frozenset({"pyarrow.fs", "dask.dataframe.io.parquet.arrow"})
TABLE_WRITERS = frozenset({"pandas", "pyarrow"})
"""These are whole packages."""
WRAPPER = frozenset({"fsspec.implementations.asyn_wrapper"})
ZARR = frozenset({"zarr.storage._fsspec"})
FOR_ZARR = "for_zarr"
"""Marks the storage options of a file system that zarr has opened from a URL. They survive pickling."""
_EXIT_AFTER_ERROR = dis.opmap["WITH_EXCEPT_START"]
"""Calls `__exit__` with an exception. fsspec's `OpenFile` and text wrappers turn that into a plain `close()`."""


def is_called_by(modules: frozenset[str]) -> bool:
    """Return whether a function of one of `modules` is on this thread's stack."""
    if sys.modules.keys().isdisjoint(modules):
        return False
    frames = traceback.walk_stack(inspect.currentframe())
    return any(frame.f_globals.get("__name__") in modules for frame, _ in frames)


def is_cleaning_up(error: BaseException) -> bool:
    """Return whether `error` is only passing through: it is leaving a `with` block, or a writer of tables."""
    trace = error.__traceback__
    handler = trace.tb_frame.f_globals.get("__name__", "") if trace else ""
    if handler.partition(".")[0] in TABLE_WRITERS:
        return True
    frames = traceback.walk_stack(inspect.currentframe())
    return any(frame.f_code.co_code[frame.f_lasti] == _EXIT_AFTER_ERROR for frame, _ in frames)


class MethodWithZarrVariant:
    """A method that is `variant` if zarr looks it up, and otherwise `ordinary`.

    zarr looks up all methods when it opens a store. It calls them later in other threads, whose stacks never show it.
    When a store is unpickled, only fsspec's wrapper looks them up.
    """

    def __init__(self, ordinary: Callable[..., Any], variant: Callable[..., Any]) -> None:
        self._ordinary = ordinary
        self._variant = variant

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        is_for_zarr = FOR_ZARR in getattr(instance, "storage_options", ())
        callers = ZARR | WRAPPER if is_for_zarr else ZARR
        function = self._variant if is_called_by(callers) else self._ordinary
        return function.__get__(instance, owner)
