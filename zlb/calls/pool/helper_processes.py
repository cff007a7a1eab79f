"""The processes that a worker's calls have started, which may hold a GPU's memory after the worker has gone."""

from contextlib import suppress
from typing import TYPE_CHECKING

from zlb.core.timers import NEVER
from zlb.drivers.system.process_trees import find_guard
from zlb.drivers.system.process_usage import list_group, list_processes

if TYPE_CHECKING:
    from psutil import Process


def find_helpers(worker: int) -> set[Process]:
    """Return the running processes that a worker's calls have started, including orphans in its process group."""
    import psutil

    helpers = set()
    for pid in {*list_processes(worker)[0], *list_group(worker, NEVER)} - {worker}:
        with suppress(psutil.Error):  # it has ended
            helpers.add(psutil.Process(pid))
    return set(filter(holds_memory, helpers))


def has_foreign_helpers(worker: int) -> bool:
    """zlb's own process for a GPU does not count: it is idle between two slices, and ends with its worker."""
    import psutil

    from zlb.drivers.devices.messages import CHILD_MODULE

    helpers = {process.pid: process for process in find_helpers(worker)}
    for process in list(helpers.values()):
        with suppress(psutil.Error, ProcessLookupError):  # it has ended, or is another user's
            if CHILD_MODULE in process.cmdline():
                helpers.pop(process.pid)
                helpers.pop(find_guard(process.pid), None)
    return bool(helpers)


def kill_helpers(worker: int) -> set[Process]:
    import psutil

    helpers = find_helpers(worker)
    for process in helpers:
        with suppress(psutil.Error):  # it has ended, or is another user's and has to be waited for
            process.kill()
    return helpers


def holds_memory(process: Process) -> bool:
    import psutil

    try:
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False
