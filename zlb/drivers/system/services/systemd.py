"""A systemd user unit, on Linux."""

import os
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
    kind = "systemd user unit"
    log = f"journalctl --user -u {NAME}"

    def __init__(self, uid: int) -> None:
        self._uid = uid
        self.path = Path(
            os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config", "systemd", "user", NAME
        )

    def is_running(self) -> bool:
        return _systemctl("is-active", NAME, check=False) is not None

    def find_warning(self) -> str:
        with suppress(ZlbError):  # without loginctl there is no logind to stop the user's units
            shown = run_manager("loginctl", "show-user", str(self._uid), "--property=Linger", check=False)
            if shown is not None and "Linger=no" in shown:
                return "the peer stops at your last logout; to keep it running, run: loginctl enable-linger"
        return ""

    def _read_log(self) -> str:
        with suppress(ZlbError):  # the error names the log anyway
            options = "--user", "--quiet", "--lines=1", "--output=cat"
            return run_manager("journalctl", *options, f"_SYSTEMD_USER_UNIT={NAME}", check=False) or ""
        return ""

    def _define(self, arguments: Sequence[str]) -> str:
        # Variables are expanded in arguments, but not in the program's path.
        words = sys.executable, "-P", "-m", "zlb", "peer", *(word.replace("$", "$$") for word in arguments)
        command = " ".join(f'"{word.translate(_ESCAPES)}"' for word in words)
        search_path = read_search_path().translate(_ESCAPES)
        return f"# {MARKER}\n{define_unit(command, search_path)}"

    def _start(self) -> None:
        _systemctl("daemon-reload")
        _systemctl("enable", NAME)
        _systemctl("restart", NAME)

    def _stop(self) -> None:
        _systemctl("disable", "--now", NAME)
