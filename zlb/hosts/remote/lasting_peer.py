"""Starts and stops a host's peer or tracker: as a service if the account can have one, else as a detached process."""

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
from zlb.drivers.running_nodes import NodeKind, list_running
from zlb.drivers.system.durable_files import replace_file
from zlb.drivers.system.process_trees import start_detached
from zlb.drivers.system.services import find_login_service
from zlb.drivers.system.services.base import ServiceInstance
from zlb.hosts.dialogue import PeerRestart
from zlb.hosts.remote import login_shell, machine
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


def explain_shadowing() -> str:
    """A peer imports these late, so it starts even if `module load` has put unsuitable ones ahead of its own."""
    if not os.environ.get("PYTHONPATH"):
        return ""
    command = sys.executable, "-P", "-c", "import numpy, numba"
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    if done.returncode == 0:
        return ""
    return f"with its PYTHONPATH, searches and functions cannot import NumPy or numba: {_find_last_line(done.stderr)}"


class LastingNode:
    """The `zlb ROLE` process of one host folder. Methods raise `ZlbError` and `OSError`."""

    def __init__(self, folder: Path, state_dir: Path, role: NodeKind) -> None:
        self._state_dir = state_dir
        self._role = role
        self._child: subprocess.Popen[bytes] | None = None
        self._log = folder / f"{role}.log"
        self._script = folder / f"{role}.sh"
        self._arguments = ["-P", "-m", "zlb", role, "--state-dir", str(state_dir)]
        # In a shared home, clones with the same machine id would start it too.
        machine_id = "" if machine.may_be_shared(Path.home()) else machine.read_machine_id()
        self._service = find_login_service(ServiceInstance(folder.name, role, self._make_command, machine_id))

    @cached_property
    def service_obstacle(self) -> str:
        """Why it cannot be a service; empty if it can."""
        return self._service.prepare_unattended()

    def find_restart(self) -> tuple[PeerRestart, str]:
        """Return when the running process would start again after a reboot, and a note for the user, if any."""
        if self.service_obstacle and self._service.kills_at_logout():
            return "never", f"it ends your processes when you log out, and {self.service_obstacle}"
        if self.service_obstacle:
            return "never", f"repeat zlb grid add after a reboot, because {self.service_obstacle}"
        if not self._service.is_enabled():
            return "never", "repeat zlb grid add after a reboot, because its service could not be enabled"
        if not self._service.starts_at_boot:
            return "login", self._service.find_warning()
        for path in (self._service.path, self._state_dir, Path(sys.prefix)):
            if why := machine.explain_late_mount(path):
                return "uncertain", f"{why}: if the host is down after a reboot, repeat zlb grid add"
        return "boot", ""

    def find_processes(self) -> list[psutil.Process]:
        found = []
        account = psutil.Process().username()
        for process in psutil.process_iter():
            with suppress(psutil.Error):  # it has ended, or is not ours to look at
                arguments = process.cmdline()[1 : 1 + len(self._arguments)]
                if arguments == self._arguments and process.username() == account:
                    found.append(process)
        return found

    def answers(self) -> bool:
        ours = {process.pid for process in self.find_processes()}
        return any(node.endpoint and node.pid in ours for node in list_running(self._state_dir))

    def is_healthy(self) -> bool:
        """Return whether it answers, and is a service exactly if it can be one."""
        if self.service_obstacle:
            return not self._service.path.exists() and self.answers()
        return self._service.is_running() and self._service.is_enabled() and self.answers()

    def list_environment_changes(self) -> list[str]:
        """Return what a restart would change. Raise if the shell would not start it, so call this before `stop`."""
        draft = self._script.with_suffix(".new")
        script = self._save_script(draft)
        try:
            variables = login_shell.probe_variables(draft)
        finally:
            draft.unlink()
        with suppress(
            psutil.Error, ValueError, FileNotFoundError
        ):  # it does not run, or not through a script
            is_same_script = self._script.read_bytes() == script
            running = min(self.find_processes(), key=psutil.Process.create_time)
            changed = login_shell.list_changed(running.environ(), variables)
            if changed or is_same_script:
                return changed
        return ["the settings of its login"]

    def explain_silence(self) -> str:
        """Return why the process, which has answered in an earlier SSH session, does so no longer; else empty."""
        if self.answers():
            return ""
        log = self._log if self.service_obstacle else self._service.log
        if self.find_processes():
            return f"its {self._role} runs, but does not answer: see {log} there"
        if self.service_obstacle:
            return (
                f"its {self._role} has ended with the SSH session (log: {log}), and {self.service_obstacle}"
            )
        return f"its {self._role} has ended: see {log} there"

    def start(self, options: Sequence[str]) -> None:
        """Start it with this interpreter, through the account's shell, and wait until it answers."""
        self._save_script(self._script)
        failure = f"its {self._role} did not come up"
        if not self.service_obstacle:
            self._service.install(options)
            if not self._await_answer(self._service.is_running):
                raise ZlbError(f"{failure}: see {self._service.log} there", ExitCode.FAILED)
            return
        with self._log.open("ab") as log:
            process = self._child = start_detached(
                self._make_command(options), stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        if not self._await_answer(lambda: process.poll() is None):
            process.kill()
            raise ZlbError(f"{failure}: {_find_last_line(self._log.read_bytes())}", ExitCode.FAILED)

    def stop(self) -> None:
        """Remove the service, and end the process. Its jobs stay on the disk."""
        try:
            self._service.remove()
        except ZlbError:
            if not self.service_obstacle:
                raise
            self._service.path.unlink()  # there is no longer a service manager to tell
        for end in (psutil.Process.terminate, psutil.Process.kill):
            for process in self.find_processes():
                with suppress(psutil.NoSuchProcess):
                    end(process)
            deadline = time.monotonic() + STOP_S
            while time.monotonic() < deadline:
                has_child = self._child is not None and self._child.poll() is None
                if not (has_child or self.find_processes()):
                    return
                time.sleep(POLL_S)
        raise ZlbError(f"its {self._role} does not stop", ExitCode.FAILED)

    def _save_script(self, path: Path) -> bytes:
        script = os.fsencode(login_shell.write_script(login_shell.read_sshd_variables()))
        replace_file(path, script, 0o600)
        return script

    def _make_command(self, options: Sequence[str]) -> list[str]:
        return login_shell.wrap_command(self._script, (sys.executable, *self._arguments, *options))

    def _await_answer(self, is_alive: Callable[[], bool]) -> bool:
        deadline = time.monotonic() + START_S
        while is_alive() and time.monotonic() < deadline:
            if self.answers():
                return True
            time.sleep(POLL_S)
        return False


class LastingPeer(LastingNode):
    """The peer of one host folder. It may have been started by hand, or by an earlier release."""

    def __init__(self, folder: Path, state_dir: Path) -> None:
        super().__init__(folder, state_dir, "peer")

    def find_processes(self) -> list[psutil.Process]:
        return find_peer_processes(self._state_dir)

    def answers(self) -> bool:
        grid = find_grid(self._state_dir)
        if grid is None or not grid.record.local or not self.find_processes():
            return False
        listening = find_listening([Endpoint(grid.record.local)], POLL_S)
        return bool(survey(listening, self._state_dir, only_who=True))

    def check(self, options: Sequence[str]) -> None:
        """Refuse options that cannot work here, before a running peer is stopped for them."""
        command = sys.executable, "-P", "-m", "zlb.cli.commands.peer_check", *options
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False)
        if done.returncode:
            raise ZlbError(f"its peer refuses the options: {_find_last_line(done.stderr)}", ExitCode.FAILED)
