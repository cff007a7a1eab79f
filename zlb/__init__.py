"""A volunteer compute grid: peers without roles share ranges of work and prove that all of it was done.

`zlb.Grid` runs your Python functions. Names are loaded when they are first used, so that `import zlb` costs nothing.
"""

import sys

from zlb.version import __version__ as __version__

TYPE_CHECKING = False  # as in `typing`, which takes 5 ms to load
if TYPE_CHECKING:
    from zlb.api.errors import JobFailed, Refused, Unreachable, WorkerLost
    from zlb.api.future import Future
    from zlb.api.grid import Grid
    from zlb.api.job import Job
    from zlb.core.errors import ZlbError
    from zlb.core.work import Hit
    from zlb.drivers.named_tasks import task
    from zlb.kernels.function_kernel import kernel

__all__ = [
    "Future",
    "Grid",
    "Hit",
    "Job",
    "JobFailed",
    "Refused",
    "Unreachable",
    "WorkerLost",
    "ZlbError",
    "kernel",
    "task",
]

_HOMES = {
    "Future": "zlb.api.future",
    "Grid": "zlb.api.grid",
    "Hit": "zlb.core.work",
    "Job": "zlb.api.job",
    "JobFailed": "zlb.api.errors",
    "Refused": "zlb.api.errors",
    "Unreachable": "zlb.api.errors",
    "WorkerLost": "zlb.api.errors",
    "ZlbError": "zlb.core.errors",
    "kernel": "zlb.kernels.function_kernel",
    "task": "zlb.drivers.named_tasks",
}


def __getattr__(name: str) -> object:
    """Load a public name from where it is defined."""
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from importlib import import_module

    value = globals()[name] = getattr(import_module(_HOMES[name]), name)
    return value


def __dir__() -> list[str]:
    """List the public names, loaded or not."""
    return sorted({*globals(), *__all__})


if getattr(sys, "frozen", False):
    from zlb.drivers.packaged_program import become_child

    become_child()
