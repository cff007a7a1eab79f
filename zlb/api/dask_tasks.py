"""Keeps Dask's disk shuffle exact when a grid of several machines is its scheduler.

Without a distributed client, Dask shuffles through files in one temporary directory (the library partd), and assumes
that all its workers see it. On a grid each machine would read back only the rows that it wrote. Dask picks the method
when it builds a graph, which may be before the grid exists, so changing its configuration would come too late.
Instead, the tasks that use partd run in the submitter.
"""

from collections.abc import Callable, Sequence
from typing import Any

from zlb.calls.future import Future
from zlb.calls.packing.pickled_calls import pack
from zlb.workspace.warned import warn_once


def is_disk_shuffle(arguments: Sequence[Any]) -> bool:
    """Return whether a call of `dask.local` has a task that creates or uses a shuffle's files."""
    if not arguments:
        return False
    return any(_uses_partd(task_and_inputs) for _, task_and_inputs, *_ in arguments[0])


def _uses_partd(task_and_inputs: bytes | tuple[object, dict[object, object]]) -> bool:
    if isinstance(task_and_inputs, bytes):  # `dask.multiprocessing` has pickled them
        return b"partd" in task_and_inputs
    task, inputs = task_and_inputs
    if any(type(value).__module__.startswith("partd.") for value in inputs.values()):
        return True
    try:
        return b"partd" in pack(task, [])
    except Exception:  # noqa: BLE001 - `submit` will say what cannot be sent
        return False


def run_shuffle_here(function: Callable[..., object], arguments: Sequence[Any]) -> Future[Any]:
    """Return a finished future. Dask's function catches the exceptions of its tasks."""
    warn_once(
        "dask shuffle",
        "Dask's disk shuffle needs one file system, so its steps run in this process. To run them on the grid, call "
        'dask.config.set({"dataframe.shuffle.method": "tasks"}) before you build the graph.',
    )
    future: Future[Any] = Future(lambda _: None)
    future.finish(function(*arguments), None)
    return future
