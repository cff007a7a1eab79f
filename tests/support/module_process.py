"""Real processes that start quickly: `python -m MODULE`, forked from a process that has imported most of zlb.

Importing it takes 0.3 s of processor time, more than most tests need for all else. Tests of how a command is started,
or of what it imports, use `subprocess`.
"""

from __future__ import annotations

import atexit
import gc
import os
import runpy
import signal
import subprocess
import sys
from collections.abc import Mapping
from contextlib import suppress
from multiprocessing import get_context
from multiprocessing.connection import Connection
from typing import IO

from tests.support import reused_rates

IMPORTED = (
    "zlb.search.result_checker",
    "zlb.peer.run_peer",
    "zlb.search.direct_search",
    "zlb.api.catalog.catalog",
    "zlb.api.command_job",
    "zlb.cli.commands.collect",
    "zlb.cli.commands.jobs",
    "zlb.cli.commands.peer",
    "zlb.cli.commands.run",
    "zlb.cli.commands.submit",
    "zlb.cli.commands.tracker",
    "zlb.cli.commands.tracker_members",
    "zlb.cli.main",
    "zlb.gateway.serving",
    "zlb.kernels.hashes.candidates_compiled",
)
"""Modules that most commands need. Others are imported by those that use them."""
_PATH = tuple(sys.path)
"""Where modules are found, unless PYTHONPATH adds something."""

_context = get_context("forkserver")
_context.set_forkserver_preload([*IMPORTED])


class ModuleProcess:
    """A running `python -m MODULE ARGUMENTS`, with that part of `subprocess.Popen` that tests use."""

    def __init__(
        self,
        module: str,
        arguments: tuple[str, ...],
        env: Mapping[str, str],
        stdout: int = subprocess.PIPE,
        stderr: int = 2,
    ) -> None:
        """Start it. `stdout` and `stderr` are file descriptors, or PIPE and STDOUT as for `Popen`."""
        self.args = [module, *arguments]
        self.stdout: IO[str] | None = None
        written = os.dup(stdout) if stdout != subprocess.PIPE else self._open_pipe()
        errors = os.dup(written if stderr == subprocess.STDOUT else stderr)
        outputs = Connection(written), Connection(errors)  # which multiprocessing can pass on
        added = [place for place in env.get("PYTHONPATH", "").split(os.pathsep) if place]
        given = self.args, dict(env), [*added, *_PATH], os.getcwd(), outputs
        self._process = _context.Process(target=_run, args=given)
        self._process.start()
        for output in outputs:
            output.close()

    def _open_pipe(self) -> int:
        read, write = os.pipe()
        self.stdout = os.fdopen(read, encoding="utf-8")
        return write

    @property
    def pid(self) -> int:
        """Its process id."""
        assert self._process.pid is not None
        return self._process.pid

    def poll(self) -> int | None:
        """Return the exit code, or None while it runs."""
        return self._process.exitcode

    def wait(self, timeout: float | None = None) -> int:
        """Return the exit code, which is negative after a signal. Raise TimeoutExpired if it runs for longer."""
        self._process.join(timeout)
        if (code := self.poll()) is None:
            raise subprocess.TimeoutExpired(self.args, timeout or 0)
        return code

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal, unless it has ended."""
        if self.poll() is None:
            with suppress(ProcessLookupError):  # the fork server has reaped it, and not yet reported that
                os.kill(self.pid, number)

    def kill(self) -> None:
        """kill -9."""
        self.send_signal(signal.SIGKILL)


def _run(
    args: list[str], env: dict[str, str], path: list[str], cwd: str, outputs: tuple[Connection, ...]
) -> None:
    """Be that process."""
    gc.freeze()  # what all forks share is never looked at, and so never copied
    for number, output in enumerate(outputs, 1):
        os.dup2(output.fileno(), number)
        output.close()
    os.chdir(cwd)
    os.environ.clear()
    os.environ.update(env)
    sys.argv, sys.path = [*args], path
    sys.stdout.reconfigure(line_buffering=True)
    reused_rates.install()
    sys.modules.pop(args[0], None)  # it is executed anew, as __main__
    try:
        runpy.run_module(args[0], run_name="__main__", alter_sys=True)
    finally:
        atexit._run_exitfuncs()
