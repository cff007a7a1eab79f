"""Starts worker processes. It imports little, so that a program's first worker can start while zlb is still loading."""

import itertools
import os
import sys
import weakref
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from zlb.calls.exchange.host_variables import AT_HOME_VARIABLE, SEED_VARIABLE, WORKER_SEED
from zlb.calls.exchange.messages import pack_request
from zlb.calls.packing.resources import call_depth, make_worker_environment, read_hash_seed
from zlb.calls.worker import start
from zlb.drivers.system.stray_processes import MARK_VARIABLE
from zlb.drivers.system.workers.parent import WorkerProcess
from zlb.version import __version__

if TYPE_CHECKING:
    from zlb.calls.pool.submitter_environment import SubmitterEnvironment

COMMAND_MODULES = ("zlb.commands.execution",)
"""What an early worker of `zlb run` preloads."""
_run_numbers = itertools.count()


class Launch(NamedTuple):
    """The parameters of a worker process that cannot change once it has started."""

    command: list[str]
    environment: dict[str, str]
    umask: int
    path: list[str]
    """Its `sys.path`. If empty, the interpreter keeps its own."""

    def pack_greeting(self, preloaded: tuple[str, ...] = ()) -> bytes:
        """Return the first request. The worker imports the modules `preloaded` while it waits for the second."""
        return pack_request((self.path, preloaded, sys.executable, list(map(str, sys.path))))


def draw_run_name() -> str:
    """Return a name for the scratch directory of a run. None begins with another, so neither do their marks.

    It is short, as are the names below it, because the path of a Unix socket has at most 107 bytes.
    """
    return f"{next(_run_numbers)}.run"


def make_mark(scratch: str) -> str:
    """Return the value by which the processes of a run are recognised. That of "" begins those of all our runs."""
    return f"{os.getpid()}:{os.path.basename(scratch)}"


def plan_launch(
    scratch: str,
    slots: int,
    depth: int,
    variables: Mapping[str, str],
    cores: int = 0,
    python: str = "",
    submitter: SubmitterEnvironment | None = None,
    inherited: Mapping[str, str] | None = None,
) -> Launch:
    """A worker has the interpreter and environment of `submitter`, or else this process's interpreter and `inherited`.

    `python` overrides the interpreter, and `variables` the environment.
    """
    if submitter is None:
        interpreter = python or sys.executable
        inherited = os.environ if inherited is None else inherited
        path = list(map(str, sys.path))
        umask = -1
    else:
        interpreter = python or submitter.find_python()
        inherited = submitter.list_worker_variables()
        path = list(map(os.fsdecode, submitter.path))
        umask = submitter.umask
    environment = make_worker_environment(inherited, slots, cores, depth, python)
    environment.update(variables)
    environment[MARK_VARIABLE] = make_mark(scratch)
    # Without -u, C libraries buffer their output until exit.
    command = [interpreter, "-Pu", start.__file__, __version__]
    return Launch(command, environment, umask, [] if python else path)


class EarlyWorker:
    """The first worker process of a local grid, started before the pool that will use it.

    Loading zlb and starting a worker take about equally long, so they overlap. The process runs none of the user's
    code until the pool takes it, and the pool takes it only if it would have started the same. Any thread may call
    the methods. The process ends with this object, unless it was taken.
    """

    def __init__(self, slots: int, preloaded: tuple[str, ...]) -> None:
        self.run_name = draw_run_name()
        variables = {AT_HOME_VARIABLE: "1", SEED_VARIABLE: read_hash_seed() or WORKER_SEED}
        self._launch = launch = plan_launch(self.run_name, slots, call_depth(), variables)
        self._unclaimed: list[WorkerProcess] = []
        """Whoever pops the process owns it."""
        self.close = weakref.finalize(self, _end_unclaimed, self._unclaimed, os.getpid())
        with suppress(Exception):  # the pool then starts one itself, and reports why it cannot
            process = WorkerProcess(launch.command, launch.environment)
            process.unsent += launch.pack_greeting(preloaded)
            self._unclaimed.append(process)
            process.flush()

    def take(self, launch: Launch) -> WorkerProcess | None:
        """Return the process, once, if it was started in this way. Otherwise end it."""
        if launch != self._launch:
            self.close()
        return _claim(self._unclaimed)


def _claim(unclaimed: list[WorkerProcess]) -> WorkerProcess | None:
    try:
        return unclaimed.pop()
    except IndexError:
        return None


def _end_unclaimed(unclaimed: list[WorkerProcess], owner: int) -> None:
    process = _claim(unclaimed)
    if process is not None and os.getpid() == owner:  # a fork must leave it alone
        process.kill()
        process.reap()
