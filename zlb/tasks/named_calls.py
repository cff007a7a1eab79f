"""Calls of named tasks by `zlb.Grid`: a job, as a search is, in which each integer is a call."""

from __future__ import annotations

import threading
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, TypeGuard

from zlb.calls.client.options import DEFAULT_OPTIONS, Options
from zlb.core.ids import JobId
from zlb.core.limits import SECOND
from zlb.membership.grid_target import GridTarget

if TYPE_CHECKING:
    from zlb.calls.named_tasks import NamedTask
    from zlb.search.job import TaskJob


def find_name(function: object) -> str | None:
    """Return the name of a named task; None for any other function."""
    if isinstance(function, str):
        return function
    if type(function).__name__ != "NamedTask":  # so that others do not load what tasks need
        return None
    return str(function.__name__)  # type: ignore[attr-defined]


def name_request(function: object) -> str:
    """Return the name under which `--tasks` serves a function. Raise `TypeError` if it is no task."""
    if isinstance(function, str):
        return function
    if not _is_task(function):
        raise TypeError(f"with balance=True, submit a @zlb.task or its name, not {function!r:.80}")
    return function.__name__


def _is_task(function: object) -> TypeGuard[NamedTask]:
    return type(function).__name__ == "NamedTask"  # so that others do not load what tasks need


def check_request_options(options: Options) -> None:
    """Raise `ValueError` for an option that requests do not take."""
    for name in ("verify", "priority", "memory", "cores", "gpus", "outputs"):
        if getattr(options, name) != getattr(DEFAULT_OPTIONS, name):
            raise ValueError(f"balance=True takes only timeout, retries and labels, not {name}")


def check_call(target: GridTarget, name: str, params: dict[str, object], options: Options) -> bytes:
    """Return the packed parameters. Raise `TypeError` for arguments that are not plain data, or too large.

    Raise `ValueError` for options that do not apply, or if the task has to run here and is not installed.
    """
    from zlb.calls.named_tasks import is_installed, load_task
    from zlb.wire import values

    if options._replace(priority=DEFAULT_OPTIONS.priority, verify=None) != DEFAULT_OPTIONS:
        refused = "timeout, retries, wait, memory, cores, gpus, labels or outputs"
        raise ValueError(f"named tasks take only priority and verify, not {refused}")
    if not (target.endpoints or is_installed(name)):
        load_task(name)
    try:
        return values.pack(params)
    except ValueError as error:
        raise TypeError(f"cannot call the task {name} with these arguments: {error}") from None


def start_task(
    target: GridTarget,
    name: str,
    iterables: Iterable[Iterable[Any]],
    keywords: dict[str, Any] | list[dict[str, Any]],
    options: Options,
    timeout: float | None,
) -> TaskJob:
    """Call a task with each row of arguments. Raise what `check_call` does."""
    from zlb.calls.named_tasks import Arguments, load_task, pack_iterables
    from zlb.core.events import JobEnded
    from zlb.search.grid_search import make_request, start_job
    from zlb.search.job import TaskJob

    params = pack_iterables(iterables, keywords)
    check_call(target, name, params, options)
    if not target.endpoints:
        load_task(name)
    count = Arguments(params).count
    if not count:
        ended = JobEnded(JobId(""), "complete", "", 0, 0, 0, 0, 0, ())
        return TaskJob(ended.job, 0, lambda on_event, stop: ended)
    if timeout is not None:  # as in `Executor.map`, any number is valid
        timeout = min(max(timeout, 1 / SECOND), threading.TIMEOUT_MAX)
    request = make_request(
        target, f"task:{name}", range(count), "all", options._replace(timeout=timeout), params
    )
    return start_job(request, TaskJob)
