"""Looks into a task queue."""

from zlb.core.ids import NodeId
from zlb.protocols.balancing.task_queue import TaskQueue


def list_given(queue: TaskQueue, node: NodeId) -> list[str]:
    """Return the tasks that `node` has from `queue`."""
    return [task for task, held in queue._tasks.given.items() if held.to == node]
