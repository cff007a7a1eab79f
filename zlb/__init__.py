"""zlb compiles a search that you write in plain Python, and runs it on every core and GPU of your machines.

`zlb.Grid` runs your Python functions. Public names are loaded when they are first used, so `import zlb` is quick, and
starts no thread and opens no socket. It does change the interpreter:

* It adds a finder to `sys.meta_path`, which records the state of each of the program's own modules when its import
  ends. That is how a call later gets the variables that the program has changed. Own modules that were imported
  earlier are recorded at once. A module is *own* if it is part of neither Python nor an installed package.
* It adds a few forwarding modules to `sys.modules`, for the names in stored pickles (`pickled_names.py`).
* In a packaged program, such as PyInstaller's, it takes over a process that zlb has started as a worker, and does not
  return there.
"""

import sys

from zlb import pickled_names as _pickled_names
from zlb.calls.program.common import import_hooks as _import_hooks
from zlb.version import __version__

TYPE_CHECKING = False  # as in `typing`, which takes 5 ms to load
if TYPE_CHECKING:
    from zlb.api.checkpoints import read_checkpoint
    from zlb.api.detached_job import DetachedJob
    from zlb.api.grid import Grid
    from zlb.api.pool import Pool
    from zlb.api.process_pool import ProcessPoolExecutor
    from zlb.calls.future import Future
    from zlb.calls.named_tasks import task
    from zlb.calls.shared import Shared
    from zlb.core.errors import ZlbError
    from zlb.core.grid_errors import JobFailed, Refused, Unreachable, WorkerLost
    from zlb.core.work import Hit
    from zlb.kernels.function_kernel import kernel
    from zlb.search.job import Job
    from zlb.workspace.inputs.input_files import File
    from zlb.workspace.project.definition import Project

__all__ = [
    "DetachedJob",
    "File",
    "Future",
    "Grid",
    "Hit",
    "Job",
    "JobFailed",
    "Pool",
    "ProcessPoolExecutor",
    "Project",
    "Refused",
    "Shared",
    "Unreachable",
    "WorkerLost",
    "ZlbError",
    "__version__",
    "kernel",
    "read_checkpoint",
    "task",
]

_HOMES = {
    "DetachedJob": "zlb.api.detached_job",
    "File": "zlb.workspace.inputs.input_files",
    "Future": "zlb.calls.future",
    "Grid": "zlb.api.grid",
    "Hit": "zlb.core.work",
    "Job": "zlb.search.job",
    "JobFailed": "zlb.core.grid_errors",
    "Pool": "zlb.api.pool",
    "ProcessPoolExecutor": "zlb.api.process_pool",
    "Project": "zlb.workspace.project.definition",
    "Refused": "zlb.core.grid_errors",
    "Shared": "zlb.calls.shared",
    "Unreachable": "zlb.core.grid_errors",
    "WorkerLost": "zlb.core.grid_errors",
    "ZlbError": "zlb.core.errors",
    "kernel": "zlb.kernels.function_kernel",
    "read_checkpoint": "zlb.api.checkpoints",
    "task": "zlb.calls.named_tasks",
}


def __getattr__(name: str) -> object:
    """Load a public name from where it is defined."""
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from importlib import import_module

    with _import_hooks.FastImports():  # pauses the garbage collector, which would only slow the import down
        value = globals()[name] = getattr(import_module(_HOMES[name]), name)
    return value


def __dir__() -> list[str]:
    """List the public names, loaded or not."""
    return sorted({*globals(), *__all__})


_pickled_names.register_modules()
_import_hooks.record_earlier_imports()
_import_hooks.baseline_finder.install()

if getattr(sys, "frozen", False):
    from zlb.calls.pool.packaged_program import become_child as _become_child

    _become_child()
