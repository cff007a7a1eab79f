"""What a task can find out about the engine's worker that runs it. Only Dask and Ray tell anything."""

import sys
from typing import Any


def name_worker() -> str:
    """Return the `worker` for `Cluster.submit` that stands for this one."""
    if worker := find_dask_worker():
        return str(worker.address)
    if (ray := sys.modules.get("ray")) and ray.is_initialized():
        return str(ray.get_runtime_context().get_node_id())
    return ""


def is_task_abandoned() -> bool:
    """Return whether nobody waits for the Dask task of this thread. Ray interrupts its tasks instead."""
    worker = find_dask_worker()
    if worker is None:
        return False
    task = worker.state.tasks.get(worker.get_current_task())
    return task is None or task.state == "cancelled" or is_worker_closing()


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
