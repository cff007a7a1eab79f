"""Starts and stops the peer of a host: as a service where the account can have one, else as a detached process."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cached_property
from pathlib import Path

import psutil

from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import Endpoint
from zlb.drivers.system.process_trees import start_detached
from zlb.drivers.system.services import find_login_service
from zlb.hosts.dialogue import PeerRestart
from zlb.membership.grid_membership import find_grid
from zlb.membership.open_ports import find_listening
from zlb.membership.peer_status import survey

START_S = 180.0
"""The first start compiles bytecode, perhaps on a busy NFS server."""
STOP_S = 30.0
POLL_S = 0.2


def find_peer_processes(state_dir: Path) -> list[psutil.Process]:
    """Return this host's peers of that directory, however they were started. Each keeps its identity file open."""
    identities = {os.path.realpath(path) for path in state_dir.glob("identity-*")}
    if not identities:
        return []
    account = psutil.Process().username()
    found = []
    for process in psutil.process_iter():
        with suppress(psutil.Error, OSError):  # it has ended, or is not ours to look at
            if process.username() == account and any(
                file.path in identities for file in process.open_files()
            ):
                found.append(process)
    return found


def _find_last_line(output: bytes) -> str:
    return output.decode(errors="replace").strip().rpartition("\n")[2].removeprefix("Error: ")


class LastingPeer:
    """The peer of one host folder. Methods raise `ZlbError` and `OSError`."""

    def __init__(self, folder: Path, state_dir: Path) -> None:
        self._state_dir = state_dir
        self._log = folder / "peer.log"
        self._service = find_login_service(folder.name)

    @cached_property
    def service_obstacle(self) -> str:
        """Why it cannot be a service; empty if it can."""
        return self._service.prepare_unattended()

    @property
    def restart(self) -> PeerRestart:
        if self.service_obstacle:
            return "never"
        return "boot" if self._service.starts_at_boot else "login"

    def is_healthy(self) -> bool:
        """Return whether it answers, and is a service exactly if it can be one."""
        if self.service_obstacle:
            return not self._service.path.exists() and self.answers()
        return self._service.is_running() and self.answers()

    def answers(self) -> bool:
        grid = find_grid(self._state_dir)
        if grid is None or not grid.record.local or not find_peer_processes(self._state_dir):
            return False
        listening = find_listening([Endpoint(grid.record.local)], POLL_S)
        return bool(survey(listening, self._state_dir, only_who=True))

    def check(self, options: Sequence[str]) -> None:
        """Refuse options that cannot work here, before a running peer is stopped for them."""
        command = sys.executable, "-P", "-m", "zlb.cli.commands.peer_check", *options
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False)
        if done.returncode:
            raise ZlbError(f"its peer refuses the options: {_find_last_line(done.stderr)}", ExitCode.FAILED)

    def start(self, options: Sequence[str]) -> None:
        """Start it with this interpreter, and wait until it answers."""
        arguments = "--state-dir", str(self._state_dir), *options
        if not self.service_obstacle:
            self._service.install(arguments)
            if not self._await_answer(self._service.is_running):
                raise ZlbError(f"its peer did not come up: see {self._service.log} there", ExitCode.FAILED)
            return
        process = self._start_process(arguments)
        if not self._await_answer(lambda: process.poll() is None):
            process.kill()
            last_line = _find_last_line(self._log.read_bytes())
            raise ZlbError(f"its peer did not come up: {last_line}", ExitCode.FAILED)

    def stop(self) -> None:
        """Remove the service, and end the peer. Its jobs stay on the disk."""
        try:
            self._service.remove()
        except ZlbError:
            if not self.service_obstacle:
                raise
            self._service.path.unlink()  # there is no longer a service manager to tell
        for end in (psutil.Process.terminate, psutil.Process.kill):
            for process in find_peer_processes(self._state_dir):
                with suppress(psutil.NoSuchProcess):
                    end(process)
            deadline = time.monotonic() + STOP_S
            while time.monotonic() < deadline:
                if not find_peer_processes(self._state_dir):
                    return
                time.sleep(POLL_S)
        raise ZlbError("its peer does not stop", ExitCode.FAILED)

    def _start_process(self, arguments: Sequence[str]) -> subprocess.Popen[bytes]:
        # Jobs must not inherit a forwarded SSH agent.
        variables = {name: value for name, value in os.environ.items() if not name.startswith("SSH_")}
        command = sys.executable, "-P", "-m", "zlb", "peer", *arguments
        with self._log.open("ab") as log:
            return start_detached(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=variables)

    def _await_answer(self, is_alive: Callable[[], bool]) -> bool:
        deadline = time.monotonic() + START_S
        while is_alive() and time.monotonic() < deadline:
            if self.answers():
                return True
            time.sleep(POLL_S)
        return False
