"""Real processes that start quickly: `python -m MODULE`, forked from a process that has imported most of zlb.

Importing it takes 0.3 s of processor time, more than most tests need for all else. Tests of how a command is started,
or of what it imports, use `subprocess`.
"""

import atexit
import ctypes
import gc
import os
import runpy
import signal
import subprocess
import sys
from collections.abc import Mapping
from contextlib import suppress
from multiprocessing import forkserver, get_context
from multiprocessing.connection import Connection
from typing import IO

from tests.support import reused_rates

_PATH = tuple(sys.path)
"""Where modules are found, unless PYTHONPATH adds something."""

NETWORK = "/proc/self/ns/net"
_FIRST_NETWORK = os.readlink(NETWORK)
"""The namespace of the fork server."""

_context = get_context("forkserver")
_context.set_forkserver_preload(["tests.support.preloaded", __name__])


def start_fork_server() -> None:
    """Start it now, unless it runs."""
    forkserver._forkserver.ensure_running()


def share_fork_server() -> None:
    """Start the fork server for this process and its forks, each of which would spend seconds on its own."""
    start_fork_server()
    forkserver._forkserver.ensure_running = lambda: None  # only its parent can wait for it


class ModuleProcess:
    """A running `python -m MODULE ARGUMENTS`, with that part of `subprocess.Popen` that tests use."""

    def __init__(
        self,
        module: str,
        arguments: tuple[str, ...],
        env: Mapping[str, str],
        stdout: int = subprocess.PIPE,
        stderr: int = 2,
        prefix: tuple[str, ...] = (),
    ) -> None:
        """Start it. `stdout` and `stderr` are file descriptors, or PIPE and STDOUT as for `Popen`.

        It gets the namespaces and the directory of a command behind `prefix`, for which `only_enters` must hold.
        """
        self.args = [module, *arguments]
        self.stdout: IO[str] | None = None
        written = os.dup(stdout) if stdout != subprocess.PIPE else self._open_pipe()
        errors = os.dup(written if stderr == subprocess.STDOUT else stderr)
        outputs = Connection(written), Connection(errors)  # which multiprocessing can pass on
        added = [place for place in env.get("PYTHONPATH", "").split(os.pathsep) if place]
        cwd, namespaces = _open_namespaces(prefix, env) if prefix else (os.getcwd(), _open_network())
        given = self.args, dict(env), [*added, *_PATH], cwd, outputs, namespaces
        self._process = _context.Process(target=_run, args=given)
        self._process.start()
        for descriptor in (*outputs, *namespaces):
            descriptor.close()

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


def only_enters(prefix: tuple[str, ...]) -> bool:
    """Return whether a prefix is that of a pretended machine, or empty. Others set what a fork would not get."""
    return not prefix or prefix[0] in ("nsenter", "ip")


def _open_network() -> list[Connection]:
    """Return this process's network namespace, if `namespaces.own_network` has given it another."""
    return [] if os.readlink(NETWORK) == _FIRST_NETWORK else [Connection(os.open(NETWORK, os.O_RDONLY))]


def _open_namespaces(prefix: tuple[str, ...], env: Mapping[str, str]) -> tuple[str, list[Connection]]:
    command = *prefix, "sh", "-c", "pwd -P; read end"
    with subprocess.Popen(
        command, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as shell:
        cwd = shell.stdout.readline().removesuffix("\n")
        assert cwd, f"{prefix} has failed"
        paths = {kind: f"/proc/{shell.pid}/ns/{kind}" for kind in ("user", "net", "uts", "mnt")}
        others = [path for kind, path in paths.items() if not os.path.samefile(path, f"/proc/self/ns/{kind}")]
        return cwd, [Connection(os.open(path, os.O_RDONLY)) for path in others]


def _run(
    args: list[str],
    env: dict[str, str],
    path: list[str],
    cwd: str,
    outputs: tuple[Connection, ...],
    namespaces: list[Connection],
) -> None:
    """Be that process."""
    gc.freeze()  # what all forks share is never looked at, and so never copied
    for number, output in enumerate(outputs, 1):
        os.dup2(output.fileno(), number)
        output.close()
    for namespace in namespaces:
        with namespace:
            assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0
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
