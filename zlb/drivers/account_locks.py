"""How the processes of one account share a machine: each GPU and each core is a file, and belongs to who has locked it.

There is no daemon and no queue. A process keeps what it has work for, those that wait try again every `RETRY_NS`, and
the system releases the locks of one that was killed. Each try opens the file, which tells its holder that it is wanted.
"""

import logging
import os
import threading
import time
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import IO
from urllib.parse import quote

from zlb.core.limits import MS
from zlb.drivers.system.directories import state_directory
from zlb.drivers.system.gpus import Gpus
from zlb.drivers.system.host_name import read_host_name
from zlb.drivers.system.inotify import DirectoryWatch
from zlb.drivers.system.locks import claim_file, release_claimed

RETRY_NS = 250 * MS


def find_lock_directory() -> Path:
    """Machines may share a home directory. Slurm has already divided a node among its allocations."""
    machine = read_host_name()
    if allocation := os.environ.get("SLURM_JOB_ID"):
        machine += f"-{allocation}"
    return state_directory() / "locks" / quote(machine, safe="")


class AccountLocks:
    """The locks that one owner holds. Any thread may use it.

    Where files cannot be locked, it warns once that `what` are not shared, and grants everything.
    """

    def __init__(self, what: str) -> None:
        self._what = what
        self._directory = find_lock_directory()
        self._held: dict[str, IO[str] | None] = {}
        self._guard = threading.RLock()
        self._has_warned = False

    def list_held(self) -> list[str]:
        with self._guard:
            return list(self._held)

    def claim(self, name: str) -> bool:
        """Return whether this owner now has the lock."""
        with self._guard:
            if name in self._held:
                return True
            try:
                self._directory.parent.parent.mkdir(0o700, parents=True, exist_ok=True)  # it also holds keys
                self._directory.mkdir(parents=True, exist_ok=True)
                file = claim_file(self._directory / quote(name, safe=""))
                if file is None:
                    return False
            except OSError as error:
                self._warn(error)
                file = None
            self._held[name] = file
            return True

    def is_available(self, name: str) -> bool:
        """Return whether `claim` would have succeeded a moment ago."""
        with self._guard:
            if name in self._held:
                return True
            is_free = self.claim(name)
            self.release([name])
            return is_free

    def release(self, names: Iterable[str]) -> None:
        with self._guard:
            for name in names:
                if file := self._held.pop(name, None):
                    release_claimed(file)

    def _warn(self, error: OSError) -> None:
        if not self._has_warned:
            self._has_warned = True
            text = "other runs may use the same %s, because files in %s cannot be locked: %s"
            logging.getLogger("zlb").warning(text, self._what, self._directory, error.strerror)


class DeviceLocks:
    """The GPUs that a peer or a local grid has to itself. Its own `DeviceAccount` divides them among calls."""

    def __init__(self, gpus: Gpus) -> None:
        self._names = {device: f"gpu-{identity}" for device, identity in gpus.identities.items()}
        self._locks = AccountLocks("GPUs")
        self._watch: DirectoryWatch | None = None
        self._wanted: set[str] = set()
        """The devices whose locks were tried since their last `claim`. A pool's lock guards these two."""

    def is_available(self, device: str) -> bool:
        return device not in self._names or self._locks.is_available(self._names[device])

    def claim(self, devices: Collection[str]) -> bool:
        """After a failure, `keep_only` returns those that it has got."""
        has_all = all(self._locks.claim(self._names[device]) for device in devices if device in self._names)
        self._read_tries()
        self._wanted.difference_update(devices)
        return has_all

    def is_wanted(self, devices: Collection[str]) -> bool:
        """Return whether another owner has asked for one of these since its last `claim`, or that is unknown."""
        self._read_tries()
        return not self._wanted.isdisjoint(devices)

    def _read_tries(self) -> None:
        opened = self._watch.take_names() if self._watch else None
        if opened is None:
            self._watch = DirectoryWatch()
            self._watch.add(os.fspath(find_lock_directory()), "", sees_reads=True)
        for device, name in self._names.items():
            if opened is None or quote(name, safe="") in opened:
                self._wanted.add(device)

    def keep_only(self, devices: Collection[str]) -> None:
        self._locks.release(name for device, name in self._names.items() if device not in devices)


class CoreLocks:
    """The cores that a detached job has, out of the `total` that it shares with the others."""

    def __init__(self, total: int) -> None:
        self._total = total
        self._locks = AccountLocks("cores")
        self._count = 0
        self._retry_at = 0

    def extend_to(self, count: int, depth: int) -> bool:
        """Return whether it now has `count` cores.

        As in `Needs.level`, each call `depth` has the whole machine: an item keeps its core while it waits for a job
        that it has submitted.
        """
        if self._count >= count:
            return True
        now = time.monotonic_ns()
        if now < self._retry_at:
            return False
        for number in range(self._total):
            self._locks.claim(f"core-{depth}-{number}")
            self._count = len(self._locks.list_held())
            if self._count >= count:
                return True
        self._retry_at = now + RETRY_NS
        return False

    def reduce_to(self, count: int) -> None:
        if self._count > count:
            self._locks.release(self._locks.list_held()[count:])
            self._count = count
