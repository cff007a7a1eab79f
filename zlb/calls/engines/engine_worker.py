"""What a task can find out about the engine's worker that runs it. Only Dask and Ray tell anything."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from zlb.drivers.system.workers.child import identify_machine


def identify_process() -> object:
    return identify_machine(), os.getpid()


def identify_directory() -> tuple[str, int]:
    """Return the working directory with its inode, which is the same on machines that share it."""
    try:
        return os.getcwd(), os.stat(os.curdir).st_ino
    except OSError:
        return "a deleted directory", 0


def name_worker() -> str:
    """Return the `worker` for `Cluster.submit` that stands for this one."""
    if worker := find_dask_worker():
        return str(worker.address)
    if (ray := sys.modules.get("ray")) and ray.is_initialized():
        return str(ray.get_runtime_context().get_node_id())
    return ""


def count_threads() -> int:
    """Return how many tasks this process runs at once."""
    worker = find_dask_worker()
    return int(worker.state.nthreads) if worker else 1


def is_uploaded(path: str) -> bool:
    """Return whether a file comes from Dask's `upload_file`, which reloads the module with each upload."""
    worker = find_dask_worker()
    return worker is not None and os.path.dirname(path) == worker.local_directory


def is_task_abandoned() -> bool:
    """Return whether nobody waits for the Dask task of this thread. Ray interrupts its tasks instead."""
    worker = find_dask_worker()
    if worker is None:
        return False
    task = worker.state.tasks.get(worker.get_current_task())
    return task is None or task.state == "cancelled" or is_worker_closing()


@contextmanager
def lend_thread() -> Iterator[None]:
    """Let a Dask worker run another task while this one waits. Leaving the block waits for a free thread."""
    if find_dask_worker() is None:
        yield
        return
    from distributed import rejoin, secede

    secede()
    yield
    rejoin()  # not after an exception, which ends the task and its thread


def is_worker_closing() -> bool:
    """A retired Dask worker waits for its threads, while the scheduler gives their tasks to other workers."""
    worker = find_dask_worker()
    return worker is not None and worker.status.name in ("closing", "closed")


def find_dask_worker() -> Any:
    if not (distributed := sys.modules.get("distributed")):
        return None
    try:
        return distributed.get_worker()
    except ValueError:  # this thread is not a Dask worker's
        return None
