"""What all service managers share: a definition file, and commands that register it."""

import os
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryFile
from typing import NamedTuple

from zlb.core.errors import ExitCode, ZlbError
from zlb.core.humanize import escape_controls
from zlb.core.limits import REQUEST_STOP_NS, SECOND
from zlb.drivers.system.durable_files import replace_file, sync_folder, sync_tree
from zlb.drivers.system.shell import join_command

MARKER = "Written by zlb service install, format 1."
DESCRIPTIONS = {
    "peer": "zlb peer: lends this machine's cores to a compute grid",
    "tracker": "zlb tracker: keeps the searches of a compute grid",
}
MANAGER_TIMEOUT_S = 120
"""Longer than the 90 s that systemd waits for a unit to stop."""
START_S, SETTLE_S, POLL_S = 10, 5, 0.1
"""A peer has come up if it runs within `START_S`, and then for `SETTLE_S`. Managers report only its start."""


class ServiceInstance(NamedTuple):
    """A service of `zlb grid add`. It has a name of its own, and its command sets up its own environment."""

    name: str
    role: str
    """The zlb command that it runs: peer or tracker."""
    make_command: Callable[[Sequence[str]], Sequence[str]]
    """Returns the whole command line for the arguments of `LoginService.install`."""
    machine_id: str = ""
    """If given, the service also starts after this machine's host name has changed."""


class LoginService(ABC):
    """A peer's or a tracker's entry in the system's service manager.

    Methods raise `ZlbError` if the service manager refuses, and `OSError` if the file cannot be used.
    """

    kind: str
    role: str
    """The zlb command that it runs. The methods say "peer" for either."""
    path: Path
    """The definition file."""
    log: str
    """A file, or the command that shows the peer's output."""
    encoding = "utf-8"
    starts_at_boot = False
    """Whether the peer starts without a login, after `prepare_unattended` has succeeded."""

    def install(self, arguments: Sequence[str], undo: Callable[[], None] = lambda: None) -> None:
        """Start `zlb ROLE ARGUMENTS` now and at each login.

        If the peer fails, call `undo`, and then restore and start the former definition.
        """
        former = self._read_own()
        self.path.parent.mkdir(parents=True, exist_ok=True)
        replace_file(self.path, self._define(arguments).encode(self.encoding), 0o644)
        try:
            self._start()
            self._await_peer()
        except ZlbError as error:
            why = "; ".join(filter(None, (str(error), self._advise())))
            with suppress(ZlbError):  # the first error is the one to report
                undo()
                if former is not None:
                    replace_file(self.path, former, 0o644)
                    self._start()
                else:
                    self._stop()
            if former is None:
                self.path.unlink()
            raise ZlbError(why, error.exit_code) from None
        sync_tree(self.path.parent)  # with the link by which systemd has enabled it

    def remove(self) -> bool:
        """Stop the peer and delete the definition. Return False if there was none."""
        if self._read_own() is None:
            return False
        self._stop()
        self.path.unlink()
        sync_folder(self.path.parent)
        return True

    def is_own(self) -> bool:
        """Return whether zlb has written a definition. An operator may have saved another under the same name."""
        try:
            return self._read_own() is not None
        except ZlbError:
            return False

    @abstractmethod
    def is_running(self) -> bool: ...

    def is_enabled(self) -> bool:
        """Return whether the manager would start it again by itself."""
        return self.path.exists()

    def kills_at_logout(self) -> bool:
        """Return whether the system ends the processes of a login that are no services."""
        return False

    def prepare_unattended(self) -> str:
        """Let a service that is installed over SSH outlive that login. Return why it cannot; empty if it can."""
        return self._advise()

    def find_warning(self) -> str:
        """Return why the installed peer may stop unexpectedly; empty if there is no such reason."""
        return ""

    @abstractmethod
    def _define(self, arguments: Sequence[str]) -> str:
        """Return the definition, which contains `MARKER`."""

    @abstractmethod
    def _start(self) -> None:
        """Register the definition, and start or restart the peer."""

    @abstractmethod
    def _stop(self) -> None:
        """Stop the peer and unregister it."""

    def _advise(self) -> str:
        """Return the likely cause of a failed start that is specific to this system; empty if there is none."""
        return ""

    def _read_log(self) -> str:
        try:
            return Path(self.log).read_text("utf-8", "replace")
        except FileNotFoundError:  # the peer was never started
            return ""

    def _await_peer(self) -> None:
        deadline = time.monotonic() + START_S
        while not self.is_running() and time.monotonic() < deadline:
            time.sleep(POLL_S)
        deadline = time.monotonic() + SETTLE_S
        while self.is_running():
            if time.monotonic() >= deadline:
                return
            time.sleep(POLL_S)
        last = "".join(f": {escape_controls(line)}" for line in self._read_log().strip().splitlines()[-1:])
        raise ZlbError(f"the {self.role} did not come up{last} (log: {self.log})", ExitCode.FAILED)

    def _read_own(self) -> bytes | None:
        if not self.path.exists():
            return None
        content = self.path.read_bytes()
        if MARKER not in content.decode(self.encoding, "replace"):
            why = f"{self.path} was not written by this version of zlb service; remove it yourself first"
            raise ZlbError(why, ExitCode.USAGE)
        return content


def serves_tasks(arguments: Sequence[str]) -> bool:
    return any(word.partition("=")[0] == "--tasks" for word in arguments)


def find_stop_s(has_tasks: bool) -> int:
    """Return how long a manager must let a service stop. A peer with tasks first finishes its requests."""
    return REQUEST_STOP_NS // SECOND + 5 if has_tasks else 10


def read_search_path() -> str:
    """Return this terminal's `PATH` for a definition. A manager's own lacks the tools of conda or Homebrew.

    Relative entries would mean other directories in the service, and a definition cannot hold control characters.
    """
    entries = [entry for entry in os.get_exec_path() if os.path.isabs(entry) and entry.isprintable()]
    return os.pathsep.join(entries) or os.defpath


def run_manager(*command: str, check: bool = True) -> str | None:
    """Return a command's output. If it fails, raise `ZlbError` (FAILED), or return None without `check`."""
    try:
        with TemporaryFile("w+", errors="replace") as file:  # a process that it starts may keep a pipe open
            code = subprocess.call(
                command, stdin=subprocess.DEVNULL, stdout=file, stderr=file, timeout=MANAGER_TIMEOUT_S
            )
            file.seek(0)
            output = file.read()
    except subprocess.TimeoutExpired:
        why = f"{join_command(*command)} did not finish within {MANAGER_TIMEOUT_S:g} s"
        raise ZlbError(why, ExitCode.FAILED) from None
    except OSError as error:
        raise ZlbError(f"cannot run {command[0]}: {error.strerror}", ExitCode.FAILED) from None
    if code and check:
        why = " ".join(output.split()) or f"exit code {code}"
        raise ZlbError(f"{join_command(*command)} failed: {why}", ExitCode.FAILED)
    return None if code else output
