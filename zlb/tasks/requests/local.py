"""Turns a request into an ordinary call, for a local grid or an engine. Its data obeys the same rules as on peers."""

import sys
import time
from typing import Any

from zlb.calls.named_tasks import (
    NamedTask,
    adapt_to_single_calls,
    defined_tasks,
    find_origin,
    is_installed,
    load_task,
)
from zlb.calls.packing.resources import call_depth
from zlb.core.grid_errors import Refused
from zlb.core.task_origins import is_same_origin
from zlb.tasks.named_calls import CalledTask
from zlb.tasks.requests.payloads import answer, read_answer

NESTED_ADVICE = (
    'in a task or call, name a peer, as in Grid("tcp://127.0.0.1:7001"). A task keeps its slot while it waits, '
    "so serve it from other peers than the tasks that it calls"
)


class LocalRequest:
    """A callable that takes the packed arguments of a request. Raise `ValueError` if this program lacks the task."""

    def __init__(self, task: str | NamedTask) -> None:
        if isinstance(task, str):
            task = _find_defined(CalledTask.parse(task))
        self.__name__ = self.__qualname__ = task if isinstance(task, str) else task.__name__
        self._source: Any = task
        """The name of an entry point, the task's module, or a function that has to be pickled."""
        if isinstance(task, NamedTask):
            module = sys.modules.get(task.__module__)
            is_importable = task.__module__ != "__main__" and getattr(module, task.__name__, None) is task
            function = adapt_to_single_calls(task) if task.batch else task.function
            # A worker imports a module once. With the function, each call would carry the module's model.
            self._source = module if is_importable else function

    def __call__(self, params: bytes, start_by: float = 0) -> Any:
        """`start_by` is a `time.monotonic()`, which all processes of a machine share; 0 for no limit."""
        function = self._load()
        if 0 < start_by < time.monotonic():
            why = "no worker was free, or it was still starting"
            raise Refused(f"{self.__name__} was not started within its queue_timeout: {why}")
        return read_answer(self.__name__, *answer(self.__name__, function, params))

    def _load(self) -> Any:
        if isinstance(self._source, str):
            return load_task(self._source)
        if callable(self._source):
            return self._source
        return getattr(self._source, self.__name__)


def _find_defined(called: CalledTask) -> str | NamedTask:
    """Return the task that this program has imported, or else its name if a package provides it."""
    name, origin = called
    named = [task for task in list(defined_tasks.values()) if task.__name__ == name]
    found = [task for task in named if is_same_origin(origin, find_origin(task))]
    if len(found) > 1:
        modules = " and ".join(task.__module__ for task in found)
        raise ValueError(f"{modules} each have a task named {name}: submit the function instead of its name")
    if found:
        return found[0]
    if is_installed(name) and (not origin or is_same_origin(origin, find_origin(load_task(name)))):
        return name
    advice = 'name a peer, as in Grid("tcp://127.0.0.1:7001"), or import the module of the task first'
    if call_depth():
        advice = NESTED_ADVICE
    raise ValueError(
        f"this Grid uses no peers, and this program has no task named {origin or name!r:.70}: {advice}"
    )
