"""A scheduled task, on Windows. It runs in the user's session, where `--idle-only` can see input.

The task starts this module with pythonw.exe, which has neither a window nor standard streams.
"""

import os
import runpy
import subprocess
import sys
from collections.abc import Sequence
from html import escape
from pathlib import Path

from zlb.drivers.system.directories import state_directory
from zlb.drivers.system.locks import claim_file, lock_descriptor
from zlb.drivers.system.raw_files import O_BINARY
from zlb.drivers.system.services.base import DESCRIPTIONS, MARKER, LoginService, run_manager


class ScheduledTask(LoginService):
    kind = "scheduled task"
    encoding = "utf-16"

    def __init__(self, sid: str, role: str = "peer") -> None:
        self.role = role
        self._sid = sid
        self._name = f"zlb-{role}-{sid}"  # all users share one namespace
        self.path = state_directory() / f"{self._name}.xml"
        self.log = str(state_directory() / f"zlb-{role}.log")

    def is_running(self) -> bool:
        """Try the peer's lock on its log, because schtasks answers in the user's language."""
        if (claimed := claim_file(Path(self.log))) is not None:
            claimed.close()
        return claimed is None

    def _define(self, arguments: Sequence[str]) -> str:
        # `schtasks /SC ONLOGON` needs an administrator. A trigger for one user does not, but exists only in XML.
        return f"""\
<?xml version="1.0" encoding="UTF-16"?>
<Task version="1.2" xmlns="http://schemas.microsoft.com/windows/2004/02/mit/task">
  <RegistrationInfo><Description>{DESCRIPTIONS[self.role]}. {MARKER}</Description></RegistrationInfo>
  <Triggers><LogonTrigger><UserId>{self._sid}</UserId></LogonTrigger></Triggers>
  <Principals>
    <Principal id="Author">
      <UserId>{self._sid}</UserId>
      <LogonType>InteractiveToken</LogonType>
      <RunLevel>LeastPrivilege</RunLevel>
    </Principal>
  </Principals>
  <Settings>
    <MultipleInstancesPolicy>StopExisting</MultipleInstancesPolicy>
    <DisallowStartIfOnBatteries>false</DisallowStartIfOnBatteries>
    <StopIfGoingOnBatteries>false</StopIfGoingOnBatteries>
    <ExecutionTimeLimit>PT0S</ExecutionTimeLimit>
  </Settings>
  <Actions Context="Author">
    <Exec>
      <Command>"{escape(str(Path(sys.executable).with_name("pythonw.exe")))}"</Command>
      <Arguments>{escape(subprocess.list2cmdline(["-P", "-m", __name__, self.log, *arguments]))}</Arguments>
    </Exec>
  </Actions>
</Task>
"""

    def _start(self) -> None:
        run_manager("schtasks", "/Create", "/TN", self._name, "/XML", str(self.path), "/F")
        run_manager("schtasks", "/Run", "/TN", self._name)

    def _stop(self) -> None:
        if run_manager("schtasks", "/Query", "/TN", self._name, check=False) is not None:
            run_manager("schtasks", "/End", "/TN", self._name, check=False)  # it may not be running
            run_manager("schtasks", "/Delete", "/TN", self._name, "/F")


def _run_peer(log: str, *arguments: str) -> None:
    """Tasks that earlier releases have installed name no role, so the name of the log tells it."""
    descriptor = os.open(log, os.O_RDWR | os.O_CREAT | os.O_APPEND | O_BINARY)
    lock_descriptor(descriptor, wait=True)
    os.ftruncate(descriptor, 0)
    sys.stdout = sys.stderr = os.fdopen(descriptor, "w", buffering=1, encoding="utf-8")
    sys.argv[1:] = ["tracker" if Path(log).name == "zlb-tracker.log" else "peer", *arguments]
    runpy.run_module("zlb", run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    _run_peer(*sys.argv[1:])
