"""Lowers scheduling priority. Nice values map to QoS classes on macOS and to priority levels on Windows."""

from __future__ import annotations

import os
import sys
import threading
from contextlib import suppress

if sys.platform == "win32":
    from subprocess import BELOW_NORMAL_PRIORITY_CLASS, IDLE_PRIORITY_CLASS

    from zlb.drivers.system import win32

BACKGROUND_NICE = 15
"""The lowest class begins here, above the default, because it confines Apple silicon to its efficiency cores."""
QOS_CLASS_UTILITY, QOS_CLASS_BACKGROUND = 0x11, 0x09
THREAD_PRIORITY_LOWEST, THREAD_PRIORITY_IDLE = -2, -15


def lower_thread_priority(nice: int) -> None:
    """Lower this thread to `nice`. Only on Linux do the threads that it starts inherit that."""
    is_background = nice >= BACKGROUND_NICE
    if sys.platform == "linux":
        thread = threading.get_native_id()
        os.setpriority(os.PRIO_PROCESS, thread, max(nice, os.getpriority(os.PRIO_PROCESS, thread)))
    elif sys.platform == "darwin" and nice:
        import ctypes

        # This fails only for a thread with an explicit scheduling policy, which it then keeps.
        qos = QOS_CLASS_BACKGROUND if is_background else QOS_CLASS_UTILITY
        ctypes.CDLL(None).pthread_set_qos_class_self_np(qos, 0)
    elif sys.platform == "win32" and nice:
        level = THREAD_PRIORITY_IDLE if is_background else THREAD_PRIORITY_LOWEST
        win32.check(win32.SetThreadPriority(win32.GetCurrentThread(), level))


def lower_process_priority(nice: int) -> None:
    """Lower this process and its future children to `nice`. Call it before starting threads."""
    if sys.platform != "win32":
        os.setpriority(os.PRIO_PROCESS, 0, max(nice, os.getpriority(os.PRIO_PROCESS, 0)))
        lower_thread_priority(nice)
    elif nice:
        level = IDLE_PRIORITY_CLASS if nice >= BACKGROUND_NICE else BELOW_NORMAL_PRIORITY_CLASS
        win32.check(win32.SetPriorityClass(win32.GetCurrentProcess(), level))


def lower_new_session(leader: int, nice: int) -> None:
    """Lower a child that has just begun a session on Linux, and with it an autogroup that has a full share."""
    if sys.platform == "linux" and nice:
        with suppress(OSError):  # it has exited, or is lower already
            os.setpriority(os.PRIO_PGRP, leader, nice)
        with suppress(OSError), open(f"/proc/{leader}/autogroup", "w") as file:  # the kernel may have none
            file.write(str(nice))


def lower_session_priority(nice: int, proc: str | os.PathLike[str] = "/proc") -> None:
    """Lower our Linux autogroup, because sessions share the cores equally. A shell's session is left alone."""
    if sys.platform == "linux":
        from pathlib import Path  # workers import this module, and start faster without it

        file = Path(proc, "self", "autogroup")
        with suppress(OSError, ValueError, IndexError):
            if os.getsid(0) == os.getpid() and int(file.read_text().split()[-1]) < nice:
                file.write_text(str(nice))
