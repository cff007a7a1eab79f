"""Keeps the demo, the examples, the benchmarks and the tests away from the user's state and grid.

Giving each node a `--state-dir` is not enough: one that is forgotten records its cluster in the user's directory, or
joins the user's grid. So this changes the defaults instead, in the environment that all child processes inherit.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

__all__ = ["temporary_state"]


@contextmanager
def temporary_state(keep: tuple[str, ...] = ()) -> Iterator[Path]:
    """Within the block, zlb behaves as on a new machine. Yield the directory of its files, which is then deleted.

    The user's `ZLB_` variables are hidden, except those whose names begin with a prefix in `keep`.
    """
    original = dict(os.environ)
    with TemporaryDirectory(prefix="zlb-state-") as name:
        directory = Path(name)
        for variable in original:
            if variable.startswith("ZLB_") and not variable.startswith(keep):
                del os.environ[variable]
        os.environ["ZLB_STATE_DIR"] = str(directory / "zlb")
        os.environ["XDG_STATE_HOME"] = name  # for the account's locks, which ignore ZLB_STATE_DIR
        os.environ.setdefault("ZLB_KERNEL_DIR", str(directory / "kernels"))
        os.environ.setdefault("ZLB_STORE_DIR", name)
        try:
            yield directory
        finally:
            for variable in os.environ.keys() - original.keys():
                del os.environ[variable]
            os.environ.update(original)
