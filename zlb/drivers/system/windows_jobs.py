"""Job objects, which take the place of process groups on Windows."""

import ctypes
import subprocess
import sys
from collections.abc import Sequence
from typing import Any

from zlb.drivers.system import win32

assert sys.platform == "win32"

CREATE_SUSPENDED, PROCESS_ALL_ACCESS = 4, 0x1FFFFF
EXTENDED_LIMIT_INFORMATION = 9
LIMIT_DIE_ON_UNHANDLED_EXCEPTION, LIMIT_KILL_ON_JOB_CLOSE = 0x400, 0x2000
KILLED = 137
"""The exit status of killed processes, as a shell reports SIGKILL."""


class JobObject:
    """Processes and their descendants. Windows kills them when the job is closed, as it is when this process dies."""

    def __init__(self) -> None:
        self._handle = win32.check(win32.CreateJobObjectW(None, None))
        flags = LIMIT_KILL_ON_JOB_CLOSE | LIMIT_DIE_ON_UNHANDLED_EXCEPTION
        limits = win32.ExtendedLimitInformation(LimitFlags=flags)
        buffer = ctypes.byref(limits), ctypes.sizeof(limits)
        win32.check(win32.SetInformationJobObject(self._handle, EXTENDED_LIMIT_INFORMATION, *buffer))

    def peak_memory(self) -> int:
        """Return the most bytes that one of the processes has committed."""
        limits = win32.ExtendedLimitInformation()
        buffer = ctypes.byref(limits), ctypes.sizeof(limits)
        win32.check(win32.QueryInformationJobObject(self._handle, EXTENDED_LIMIT_INFORMATION, *buffer, None))
        return int(limits.PeakProcessMemoryUsed)

    def add(self, process_handle: int) -> None:
        win32.check(win32.AssignProcessToJobObject(self._handle, process_handle))

    def start(self, command: str | Sequence[str], flags: int = 0, **options: Any) -> subprocess.Popen[Any]:
        """Start a process. It is suspended until it has joined the job, so that no child of it escapes."""
        if not win32.GetConsoleCP():  # under pythonw.exe, each child would open a console window
            flags |= subprocess.CREATE_NO_WINDOW
        process = subprocess.Popen(command, creationflags=CREATE_SUSPENDED | flags, **options)
        handle = win32.OpenProcess(PROCESS_ALL_ACCESS, False, process.pid)
        try:
            self.add(win32.check(handle))
            if status := win32.NtResumeProcess(handle):
                raise ctypes.WinError(win32.RtlNtStatusToDosError(status))
        except BaseException:
            process.kill()
            raise
        finally:
            win32.CloseHandle(handle)
        return process

    def kill(self) -> None:
        win32.check(win32.TerminateJobObject(self._handle, KILLED))

    def close(self) -> None:
        win32.check(win32.CloseHandle(self._handle))
