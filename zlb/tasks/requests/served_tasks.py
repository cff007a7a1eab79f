"""Runs in a worker of `zlb peer --tasks`: imports the modules once, and then answers requests.

The peer unpickles nothing, so both functions return bytes. `workers.py` reads them.
"""

import sys
from collections.abc import Sequence
from importlib import import_module
from typing import Annotated

import msgspec

from zlb.calls.named_tasks import NamedTask, find_origin
from zlb.calls.task_functions import describe_failure
from zlb.core.limits import DATA_TEXT_MAX, NODE_ID_BYTES_MAX, SERVED_TASKS_MAX, TEXT_BYTES_MAX
from zlb.core.message import Key, Text
from zlb.drivers.feed_versions import feed_versions
from zlb.tasks.requests.payloads import answer_batch
from zlb.wire.request_messages import BatchSize

_tasks: dict[str, NamedTask] = {}
_encode = msgspec.msgpack.Encoder().encode


class ImportReport(msgspec.Struct, frozen=True):
    """The tasks that a worker has imported, with their batch sizes, or why it has none."""

    tasks: Annotated[dict[Key, BatchSize], msgspec.Meta(max_length=SERVED_TASKS_MAX)] = {}
    failure: str = ""
    trace: str = ""
    is_usage_error: bool = False
    """Whether the peer's options are at fault, and not an exception in the user's code."""
    origins: Annotated[dict[Key, Text], msgspec.Meta(max_length=SERVED_TASKS_MAX)] = {}


class _WrongModules(Exception):
    """The modules that `--tasks` names cannot be served."""


def import_tasks(modules: Sequence[str], directory: str) -> bytes:
    """Return a packed `ImportReport`. As with `python -m`, modules in `directory` precede installed ones."""
    sys.path.insert(0, directory)
    del sys.argv[1:]  # the worker's own arguments, which a module might parse
    try:
        _tasks.update(_find_tasks(modules, directory))
        sizes = {name: task.batch or 1 for name, task in _tasks.items()}
        origins = {name: find_origin(task)[-TEXT_BYTES_MAX:] for name, task in _tasks.items()}
        report = ImportReport(sizes, origins=origins)
    except _WrongModules as error:
        report = ImportReport(failure=str(error), is_usage_error=True)
    except BaseException as error:  # noqa: BLE001 - whatever the user's module raises goes to the peer's log
        failure, trace = describe_failure(error, DATA_TEXT_MAX)
        report = ImportReport(failure=failure, trace=trace)
    return msgspec.msgpack.encode(report)


def _find_tasks(modules: Sequence[str], directory: str) -> dict[str, NamedTask]:
    found: dict[str, NamedTask] = {}
    for name in modules:
        try:
            module = import_module(name)
        except ModuleNotFoundError as error:
            if not f"{name}.".startswith(f"{error.name}."):  # something that the module imports
                raise
            raise _WrongModules(f"the module {name} is neither installed nor in {directory!a}") from None
        tasks = [value for value in vars(module).values() if type(value) is NamedTask]
        if not tasks:
            raise _WrongModules(f"{module!a} has no function with the decorator @zlb.task on top")
        for task in tasks:
            other = found.setdefault(task.__name__, task)
            if (other.function, other.batch) != (task.function, task.batch):
                where = f"in {other.__module__} and in {task.__module__}"
                raise _WrongModules(f"two tasks are named {task.__name__}, {where}: rename one")
    if len(found) > SERVED_TASKS_MAX or max(map(len, found)) > NODE_ID_BYTES_MAX:
        limit = f"{SERVED_TASKS_MAX} tasks, with names of up to {NODE_ID_BYTES_MAX} characters"
        raise _WrongModules(f"a peer serves at most {limit}")
    return found


def serve_requests(task: str, requests: Sequence[bytes], feeds: bytes) -> bytes:
    """Return the packed `Served.answers`, which are empty if this process lacks the task."""
    if task not in _tasks:  # the pool has started this process in place of one that has just died
        return _encode(())
    feed_versions.take_trailer(feeds)
    return _encode(answer_batch(task, _tasks[task], requests))


import_tasks.returns_packed = True  # type: ignore[attr-defined]
serve_requests.returns_packed = True  # type: ignore[attr-defined]
