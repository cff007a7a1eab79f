"""A systemd user unit, on Linux."""

import os
import socket
import sys
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from zlb.core.errors import ExitCode, ZlbError
from zlb.drivers.system.services.base import DESCRIPTION, MARKER, LoginService, read_search_path, run_manager

NAME = "zlb-peer.service"
_ESCAPES = str.maketrans({"\\": "\\\\", '"': '\\"', "%": "%%"})
_systemctl = partial(run_manager, "systemctl", "--user")


def define_unit(command: str, search_path: str) -> str:
    """Return the unit of a peer with this `ExecStart` and `PATH`. examples/zlb-peer.service is made from it too."""
    return f"""\
[Unit]
Description={DESCRIPTION}

[Service]
Type=exec
ExecStart={command}
Environment="PATH={search_path}"
Restart=on-failure
RestartSec=10
RestartPreventExitStatus={ExitCode.USAGE:d}
TimeoutStopSec=10
# Nice values count only within a unit.
CPUWeight=10
# A function that runs out of memory must not take the peer with it.
OOMPolicy=continue
# Lets the kernel enforce the limits of --sandbox.
Delegate=yes
NoNewPrivileges=yes

[Install]
WantedBy=default.target
"""


class SystemdUnit(LoginService):
    """A login service that the user's systemd manages."""

    kind = "systemd user unit"
    starts_at_boot = True

    def __init__(self, uid: int, instance: str = "") -> None:
        self._uid = uid
        self._name = NAME
        self._header = f"# {MARKER}"
        if instance:
            self._name = f"zlb-peer-{instance}.service"
            # All hosts that share this home directory read the unit.
            self._header += f"\n[Unit]\nConditionHost={socket.gethostname()}\n"
        self.log = f"journalctl --user -u {self._name}"
        self.path = Path(
            os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config", "systemd", "user", self._name
        )

    def is_running(self) -> bool:
        return _systemctl("is-active", self._name, check=False) is not None

    def prepare_unattended(self) -> str:
        try:
            _systemctl("show", "--property=Version")
        except ZlbError:
            return "systemd runs no services for this account"
        if self.find_warning():
            run_manager("loginctl", "--no-ask-password", "enable-linger", check=False)
        if self.find_warning():
            return f"a service needs an administrator to run: loginctl enable-linger {self._uid}"
        return ""

    def find_warning(self) -> str:
        with suppress(ZlbError):  # without loginctl there is no logind to stop the user's units
            shown = run_manager("loginctl", "show-user", str(self._uid), "--property=Linger", check=False)
            if shown is not None and "Linger=no" in shown:
                return "the peer stops at your last logout; to keep it running, run: loginctl enable-linger"
        return ""

    def _read_log(self) -> str:
        with suppress(ZlbError):  # the error names the log anyway
            options = "--user", "--quiet", "--lines=1", "--output=cat"
            return run_manager("journalctl", *options, f"_SYSTEMD_USER_UNIT={self._name}", check=False) or ""
        return ""

    def _define(self, arguments: Sequence[str]) -> str:
        # Variables are expanded in arguments, but not in the program's path.
        words = sys.executable, "-P", "-m", "zlb", "peer", *(word.replace("$", "$$") for word in arguments)
        command = " ".join(f'"{word.translate(_ESCAPES)}"' for word in words)
        search_path = read_search_path().translate(_ESCAPES)
        return f"{self._header}\n{define_unit(command, search_path)}"

    def _start(self) -> None:
        _systemctl("daemon-reload")
        _systemctl("enable", self._name)
        _systemctl("restart", self._name)

    def _stop(self) -> None:
        _systemctl("disable", "--now", self._name)
