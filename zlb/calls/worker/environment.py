"""Keeps the environment variables of a worker on the program's own machine equal to the program's.

Such a worker starts with the variables that the program had at its first call, and gets the changes since then.
"""

import marshal
import os
import time

from zlb.calls.exchange.host_variables import RESERVED_THREAD_VARIABLES
from zlb.calls.program.common.process_settings import WORKERS_LOCK, EnvironmentChanges, Settings
from zlb.drivers.system.gpus import list_assigned_variables


def set_zone(zone: str) -> None:
    if os.environ.get("TZ") != zone:
        os.environ["TZ"] = zone
        _read_zone()


def _read_zone() -> None:
    if hasattr(time, "tzset"):  # Windows has no such function
        time.tzset()


class HomeEnvironment:
    """The changes that one worker has applied."""

    def __init__(self) -> None:
        self._applied: EnvironmentChanges = {}
        self._is_registered = False

    def apply(self, settings: Settings) -> list[str]:
        """Return the names of the variables that this has changed."""
        wanted = settings.environment
        if settings.home_folder and not self._is_registered:
            self._register(settings.home_folder)
        if settings.home_changes:
            with open(os.path.join(settings.home_folder, settings.home_changes), "rb") as file:
                wanted = marshal.load(file)
        changed = []
        for name, (first, _) in {**self._applied, **wanted}.items():
            _, old = self._applied.get(name, (first, first))
            _, new = wanted.get(name, (first, first))
            if old != new and self._change(name, old, new):
                changed.append(name)
        self._applied = wanted
        if "TZ" in changed:
            _read_zone()
        return changed

    def _change(self, name: str, old: str | None, new: str | None) -> bool:
        present = os.environ.get(name)
        is_for_zlb = name in (*RESERVED_THREAD_VARIABLES, *list_assigned_variables())
        if is_for_zlb and present != old:  # zlb has given this worker its own value
            return False
        if new is None:
            os.environ.pop(name, None)
        elif name.endswith("PATH") and old and present and old in present:
            os.environ[name] = present.replace(old, new)  # zlb may have put the run's packages in front
        else:
            os.environ[name] = new
        return True

    def _register(self, folder: str) -> None:
        """Hold a lock until this process has ended. The program waits for that: see `EnvironmentFile.close`."""
        from zlb.drivers.system.locks import try_lock

        try_lock(os.open(os.path.join(folder, WORKERS_LOCK), os.O_RDONLY), shared=True)
        self._is_registered = True
