"""A launchd agent, on macOS."""

import plistlib
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from zlb.drivers.system.services.base import MARKER, LoginService, run_manager

LABEL = "local.zlb.peer"
EXIT_TIMEOUT_S, POLL_S = 10, 0.1


class LaunchAgent(LoginService):
    kind = "launchd agent"

    def __init__(self, uid: int) -> None:
        self.path = Path.home() / "Library" / "LaunchAgents" / f"{LABEL}.plist"
        self.log = str(Path.home() / "Library" / "Logs" / "zlb-peer.log")
        self._domain, self._target = f"gui/{uid}", f"gui/{uid}/{LABEL}"

    def is_running(self) -> bool:
        return "state = running" in (self._describe() or "")

    def _define(self, arguments: Sequence[str]) -> str:
        agent = {
            "Label": LABEL,
            "ProgramArguments": [sys.executable, "-P", "-m", "zlb", "peer", *arguments],
            "RunAtLoad": True,
            "KeepAlive": {"SuccessfulExit": False},
            "ExitTimeOut": EXIT_TIMEOUT_S,
            "ProcessType": "Background",
            "StandardOutPath": self.log,
            "StandardErrorPath": self.log,
        }
        return plistlib.dumps(agent).decode().replace("<plist", f"<!-- {MARKER} -->\n<plist", 1)

    def _start(self) -> None:
        self._stop()
        run_manager("launchctl", "enable", self._target)
        run_manager("launchctl", "bootstrap", self._domain, str(self.path))

    def _stop(self) -> None:
        if self._describe() is not None:
            run_manager("launchctl", "bootout", self._target)
            deadline = time.monotonic() + 2 * EXIT_TIMEOUT_S
            while self._describe() is not None and time.monotonic() < deadline:  # bootout does not wait
                time.sleep(POLL_S)

    def _describe(self) -> str | None:
        """Return None if the agent is not loaded."""
        return run_manager("launchctl", "print", self._target, check=False)
