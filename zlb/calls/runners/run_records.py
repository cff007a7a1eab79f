"""Remembers on which peers a job or a checkpointed map runs, for the process that continues it after a crash.

A peer cannot tell a dead submitter from a disconnected one, so it lets its calls go on for minutes. Their repeats would
then write the same files. So each such run has a file in the state directory, which it keeps locked while it lives. An
unlocked file stands for a dead run, and has two uses:

* Whoever continues the same job or checkpoint first ends that run on its peers (`end_earlier_runs`).
* Every later run names it in `RunOpen.replaces`, which reaches the peers that could not be reached then.

The file is a log of JSON lines, because replacing it would lose the lock.
"""

import logging
import os
import threading
import time
from collections.abc import Container
from contextlib import suppress
from pathlib import Path
from typing import IO, NamedTuple

import msgspec

from zlb.core import humanize
from zlb.core.errors import ZlbError
from zlb.core.formats import RUN_RECORD, NewerFormat
from zlb.core.limits import DEAD_RUNS_MAX, RUN_GRACE_NS
from zlb.drivers.system.durable_files import sync_file
from zlb.drivers.system.host_name import read_host_name
from zlb.drivers.system.locks import is_claimed, lock_descriptor

FORMAT = RUN_RECORD
FOLDER = "peer-runs"

log = logging.getLogger("zlb")


class _Line(msgspec.Struct, omit_defaults=True):
    """An update of a record."""

    node: str = ""
    """The id of the submitter's node."""
    subject: str = ""
    """A job's id, or the real path of a checkpoint, as `ascii` shows it."""
    routes: dict[str, str] = {}
    """Where peers were reached. An empty route means that nobody needs to wait for that peer any more."""
    entries: tuple[str, ...] = ()
    """The endpoints from which the run has found its peers and their relays."""
    ended_wall_ns: int = 0
    """Unknown after a crash."""


class RunRecord:
    """The record of a live run, for any thread. It has no file until it has a subject."""

    def __init__(self, state_dir: Path, name: str, node: str, entries: tuple[str, ...]) -> None:
        self._path = _find_folder(state_dir) / name
        self._node = node
        self._entries = entries
        self._routes: dict[str, str] = {}
        self._file: IO[bytes] | None = None
        self._lock = threading.Lock()

    def add_subject(self, subject: str) -> None:
        with self._lock:
            try:
                if self._file is None:
                    self._path.parent.mkdir(0o700, parents=True, exist_ok=True)
                    self._file = self._path.open("ab", buffering=0)
                    lock_descriptor(self._file.fileno(), wait=True)
                self._file.write(_encode(_Line(self._node, ascii(subject), self._routes, self._entries)))
                sync_file(self._file.fileno())
            except OSError as error:
                log.warning("after a crash, this run's calls may go on beside their repeats: %s", error)

    def set_route(self, peer: str, route: str) -> None:
        """See `_Line.routes`."""
        with self._lock:
            if self._routes.get(peer, "") == route:
                return
            self._routes[peer] = route
            if self._file is not None:
                with suppress(OSError):  # that peer still learns of the end from `RunOpen.replaces`
                    self._file.write(_encode(_Line(routes={peer: route})))

    def close(self, silent: Container[str]) -> None:
        """The file stays for the `silent` peers, which have not heard of the end."""
        with self._lock:
            file, self._file = self._file, None
            if file is None:
                return
            self._routes |= {peer: "" for peer in self._routes if peer not in silent}
            with suppress(OSError), file:  # else it counts as a crash
                file.write(_encode(_Line(routes=self._routes, ended_wall_ns=time.time_ns())))
            if not any(self._routes.values()):
                _delete(self._path)


class DeadRun(NamedTuple):
    """A run whose process has ended, and that some peers may still have."""

    path: Path
    node: str
    subjects: set[str]
    routes: dict[str, str]
    """Of the peers that a successor waits for."""
    entries: tuple[str, ...]

    def end_on_peers(self, state_dir: Path) -> list[str]:
        """Return the peers that did not answer. The record is deleted if there are none."""
        from zlb.calls.runners.farewell import say_goodbye

        try:
            silent = say_goodbye(self.path.name, state_dir, self.entries, self.routes)
        except ZlbError:  # this machine has left their grid
            return sorted(self.routes)
        if not silent:
            _delete(self.path)
        return silent


def list_dead_runs(state_dir: Path) -> list[DeadRun]:
    """Return the latest ones, and delete the others."""
    found = []
    for path in _find_folder(state_dir).glob("*"):
        with suppress(OSError, NewerFormat):  # another process has deleted it, or it is not ours to read
            status = path.stat()
            if status.st_size and not is_claimed(path):  # an empty one may be about to be locked
                found.append((status.st_mtime_ns, _read(path)))
    runs = [run for _, run in sorted(found, reverse=True)]
    for old in runs[DEAD_RUNS_MAX:]:
        _delete(old.path)
    return runs[:DEAD_RUNS_MAX]


def end_earlier_runs(state_dir: Path, subject: str) -> None:
    """End the dead runs of a job or checkpoint on their peers. A peer that does not answer is awaited only once."""
    for run in list_dead_runs(state_dir):
        if ascii(subject) in run.subjects and run.routes and (silent := run.end_on_peers(state_dir)):
            log.warning(
                "cannot reach %s, where items of an earlier run may go on and write into shared directories",
                humanize.shorten(", ".join(silent)),
            )
            with suppress(OSError), run.path.open("ab") as file:  # else the next run waits again
                file.write(_encode(_Line(routes=dict.fromkeys(run.routes, ""))))


def _find_folder(state_dir: Path) -> Path:
    """Hosts that share a state directory need not see each other's locks."""
    return state_dir.absolute() / FOLDER / os.fsencode(read_host_name()).hex()


def _delete(path: Path) -> None:
    with suppress(OSError):  # another process was faster, or on Windows is reading it
        path.unlink()


def _encode(line: _Line) -> bytes:
    return FORMAT.encode_json(line) + b"\n"


def _read(path: Path) -> DeadRun:
    node = ""
    entries: tuple[str, ...] = ()
    subjects = set()
    routes: dict[str, str] = {}
    for text in path.read_bytes().splitlines():
        FORMAT.check_json(text, path)
        with suppress(msgspec.MsgspecError, UnicodeError):  # the crash has torn it
            line = msgspec.json.decode(text, type=_Line)
            node = node or line.node
            subjects.add(line.subject)
            entries = entries or line.entries
            routes |= line.routes
            if 0 < line.ended_wall_ns < time.time_ns() - RUN_GRACE_NS:  # its peers have given it up
                routes = {}
    return DeadRun(path, node, subjects, {peer: route for peer, route in routes.items() if route}, entries)
