"""Sets up a process that runs nothing but zlb, as each command does. Programs that import zlb need not."""

import os
import sys
from contextlib import suppress
from pathlib import Path

NUMBA_VARIABLE = "NUMBA_CACHE_DIR"
NUMBA_MARK = "ZLB_NUMBA_CACHE_DIR"
"""Has the same value if zlb has set that variable, and not the user."""
KERNEL_DIR_VARIABLES = ("ZLB_KERNEL_DIR", NUMBA_VARIABLE)
"""Where zlb's own kernels, and those written in numba, look for the directory of compiled code."""
BLAS_VARIABLE = "OPENBLAS_NUM_THREADS"
"""Threads for linear algebra, which numpy starts and no kernel uses: each spins for 30 ms before it sleeps."""
SWITCH_S = 0.0002
"""A thread that comes back from its kernel waits no longer than this for the interpreter. Python's 5 ms would be long
beside subjobs of 1 ms (4 % more throughput there, measured by bench/subjob_size.py)."""


def prepare_process(kernel_dir: Path | None = None) -> None:
    """Allow as many open files as the system does. With `kernel_dir`, also get ready to compute.

    Compiled kernels are kept in that directory, unless the environment names another one.
    """
    from zlb.drivers.system.file_descriptors import raise_limit  # workers need only the rest of this module

    raise_limit()
    if kernel_dir is not None:
        keep_kernels_in(kernel_dir)
        os.environ.setdefault(BLAS_VARIABLE, "1")
        sys.setswitchinterval(SWITCH_S)


def keep_kernels_in(directory: Path) -> None:
    """Keep compiled kernels there, unless the environment names another directory."""
    if NUMBA_VARIABLE not in os.environ:
        os.environ[NUMBA_MARK] = str(directory)
    for variable in KERNEL_DIR_VARIABLES:
        os.environ.setdefault(variable, str(directory))
    remove_empty_numba_files(Path(os.environ[NUMBA_VARIABLE] or directory))


def remove_empty_numba_files(directory: Path) -> None:
    """numba does not flush its cache, and a file that a power failure has emptied would fail each later compilation."""
    with suppress(OSError):  # another process is doing the same, or numba cannot use the directory either
        for path in directory.glob("*/*.nb[ci]"):
            if not path.stat().st_size:
                path.unlink()


def restore_numba_default() -> None:
    """In a child of such a process: let numba use `__pycache__` again, unless the user has named a directory."""
    if os.environ.pop(NUMBA_MARK, None) == os.environ.get(NUMBA_VARIABLE):
        os.environ.pop(NUMBA_VARIABLE, None)
