"""Calls of named tasks by `zlb.Grid`: a job, as a search is, in which each integer is a call."""

import sys
import threading
from collections.abc import Iterable
from functools import lru_cache
from typing import TYPE_CHECKING, Any, NamedTuple, Self, TypeGuard

from zlb.calls.client.options import DEFAULT_OPTIONS, Options
from zlb.core.ids import JobId
from zlb.core.limits import SECOND
from zlb.core.task_origins import is_same_origin
from zlb.core.work import NO_SECOND_COPY
from zlb.drivers.feed_versions import feed_versions
from zlb.log_once import log_once
from zlb.membership.grid_target import GridTarget

if TYPE_CHECKING:
    from importlib.metadata import EntryPoint

    from zlb.calls.named_tasks import NamedTask
    from zlb.search.job import TaskJob

STILL_REPEATED = (
    "with retries=0, a named call is still repeated if its process or peer is lost."
    " To run it at most once, use options(balance=True)"
)


class CalledTask(NamedTuple):
    """The name under which peers know a task, and its origin, which is empty if the program has given only the name."""

    name: str
    origin: str = ""

    @classmethod
    def parse(cls, text: str) -> Self:
        """Read `NAME`, `MODULE:NAME`, or a whole entry point, `NAME = MODULE:FUNCTION`."""
        alias, _, target = text.rpartition("=")
        module, colon, function = target.strip().partition(":")
        if not colon:
            return cls(text)
        return cls(alias.strip() or function, f"{module}.{function}")


def find_task(function: object) -> CalledTask | None:
    """Return what a named call of it runs; None for any other function than a task."""
    if isinstance(function, str):
        return CalledTask.parse(function)
    if not _is_task(function):
        return None
    return CalledTask(_find_entry_name(function), _find_origin(function))


@lru_cache
def _find_origin(task: NamedTask) -> str:
    from zlb.calls.named_tasks import find_origin

    return find_origin(task)


@lru_cache
def _find_installed_origin(name: str) -> str:
    """Return which function a mere name means on peers. Raise `ValueError` if this machine cannot tell.

    Peers may have different functions under one name, and join a job at any time. Each compares its own with this one.
    """
    from zlb.calls.named_tasks import find_origin, is_installed, load_task

    if not is_installed(name):
        raise ValueError(
            f"no package on this machine has the task {name[:60]}, and peers may have several of that name: "
            f"add the module that defines it, as in 'MODULE:{name[:60]}'"
        )
    return find_origin(load_task(name))


@lru_cache
def _find_entry_name(task: NamedTask) -> str:
    """Return the task's own name, unless this machine has registered that for another function.

    Any other renaming could send a name that the peers lack. No module is imported to find out.
    Raise `ValueError` if it has no other name, unless its own package may export it. Peers compare in any case.
    """
    from importlib.metadata import entry_points

    from zlb.calls.named_tasks import GROUP

    name = task.__name__
    entries = entry_points(group=GROUP)
    own_names = sorted(entry.name for entry in entries if _names_task(entry, task))
    if name in own_names or name not in entries.names:
        return name
    if own_names:
        return own_names[0]
    entry, origin = entries[name], _find_origin(task)
    is_own_package = entry.module.partition(".")[0] == origin.partition(".")[0]
    if is_own_package or is_same_origin(origin, f"{entry.module}.{entry.attr}"):
        return name
    raise ValueError(
        f"{origin} has no entry point, and the task {name} is {entry.value}: declare one with another name"
    )


def _names_task(entry: EntryPoint, task: NamedTask) -> bool:
    if (entry.module, entry.attr) == (task.__module__, task.__qualname__):
        return True
    exported = getattr(sys.modules.get(entry.module), "__dict__", {}).get(entry.attr)
    return exported is task or exported is task.function


def name_request(function: object) -> CalledTask:
    """Return the name under which `--tasks` serves a function. Raise `TypeError` if it is no task."""
    if isinstance(function, str):
        return CalledTask.parse(function)
    if not _is_task(function):
        raise TypeError(f"with balance=True, submit a @zlb.task or its name, not {function!r:.80}")
    return CalledTask(function.__name__, _find_origin(function))


def _is_task(function: object) -> TypeGuard[NamedTask]:
    return type(function).__name__ == "NamedTask"  # so that others do not load what tasks need


def check_request_options(options: Options) -> None:
    """Raise `ValueError` for an option that requests do not take."""
    for name in ("verify", "priority", "memory", "cores", "gpus", "outputs"):
        if getattr(options, name) != getattr(DEFAULT_OPTIONS, name):
            raise ValueError(
                f"balance=True takes only timeout, queue_timeout, retries and labels, not {name}"
            )


def pack_call(
    target: GridTarget,
    task: CalledTask,
    iterables: Iterable[Iterable[Any]],
    keywords: dict[str, Any] | list[dict[str, Any]],
    options: Options,
) -> bytes:
    """Return the packed parameters of a job. Raise `TypeError` for arguments that are not plain data, or too large.

    Raise `ValueError` for options that do not apply, or if the task has to be installed here and is not.
    """
    from zlb.calls.named_tasks import FEEDS, ORIGIN, is_installed, load_task, pack_columns, pair_columns
    from zlb.wire import values

    name = task.name
    terms: dict[str, object] = {}
    if trailer := feed_versions.pack_trailer():
        terms[FEEDS] = trailer
    if not options.retries:
        options = options._replace(retries=DEFAULT_OPTIONS.retries)
        terms[NO_SECOND_COPY] = True
        log_once(STILL_REPEATED)
    if options._replace(priority=DEFAULT_OPTIONS.priority, verify=None) != DEFAULT_OPTIONS:
        refused = "timeout, other retries, wait, memory, cores, gpus, labels or outputs"
        advice = "for timeout, retries and labels, use options(balance=True)"
        raise ValueError(f"named tasks take only priority and verify, or retries=0, not {refused}: {advice}")
    if not (target.endpoints or is_installed(name)):
        load_task(name)
    if task.origin:
        terms[ORIGIN] = task.origin
    elif target.endpoints:
        terms[ORIGIN] = _find_installed_origin(name)
    columns = pair_columns(iterables)  # an iterator's own exceptions must stay as they are
    try:
        return values.pack(pack_columns(columns, keywords) | terms)
    except ValueError as error:
        raise TypeError(f"cannot call the task {name} with these arguments: {error}") from None


def start_task(
    target: GridTarget,
    task: CalledTask,
    iterables: Iterable[Iterable[Any]],
    keywords: dict[str, Any] | list[dict[str, Any]],
    options: Options,
    timeout: float | None,
    uses_volunteers: bool,
) -> TaskJob:
    """Call a task with each row of arguments. Raise what `pack_call` does."""
    from zlb.calls.named_tasks import Arguments, load_task
    from zlb.core.events import JobEnded
    from zlb.search.grid_search import make_request, start_job
    from zlb.search.job import TaskJob
    from zlb.wire import values

    name = task.name
    params = values.unpack(pack_call(target, task, iterables, keywords, options))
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
    return start_job(request.with_options(uses_volunteers=uses_volunteers), TaskJob)
