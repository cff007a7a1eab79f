"""Lowers scheduling priority. Nice values map to QoS classes on macOS and to priority levels on Windows."""

import os
import sys
import threading
import time
from contextlib import suppress

if sys.platform == "win32":
    from subprocess import BELOW_NORMAL_PRIORITY_CLASS, IDLE_PRIORITY_CLASS

    from zlb.drivers.system import win32

BACKGROUND_NICE = 15
"""The lowest class begins here, above the default, because it confines Apple silicon to its efficiency cores."""
QOS_CLASS_UTILITY, QOS_CLASS_BACKGROUND = 0x11, 0x09
THREAD_PRIORITY_LOWEST, THREAD_PRIORITY_IDLE = -2, -15
AUTOGROUP_PAUSE_S, AUTOGROUP_TRIES = 0.11, 20
"""Linux accepts one unprivileged change of an autogroup per 100 ms, on the whole machine."""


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


def lower_group_priority(leader: int, nice: int) -> None:
    """Lower the process group of a child on Linux."""
    if sys.platform == "linux" and nice:
        with suppress(OSError):  # it has exited, or is lower already
            os.setpriority(os.PRIO_PGRP, leader, nice)


def lower_autogroup(pid: int | str, nice: int, proc: str | os.PathLike[str] = "/proc") -> bool:
    """Lower the session of a process, because Linux gives sessions equal shares. Return False if it is too soon."""
    path = os.path.join(proc, str(pid), "autogroup")
    try:
        with open(path, "rb") as file:
            is_low = int(file.read().split()[-1]) >= nice
        if not is_low:
            with open(path, "wb") as writer:
                writer.write(b"%d" % nice)
    except BlockingIOError:
        return False
    except OSError, ValueError, IndexError:  # it has exited, or the kernel has no autogroups
        pass
    return True


def lower_session_priority(nice: int, proc: str | os.PathLike[str] = "/proc") -> None:
    """Lower our own autogroup. A shell's session is left alone."""
    if sys.platform == "linux" and os.getsid(0) == os.getpid():
        for _ in range(AUTOGROUP_TRIES):
            if lower_autogroup("self", nice, proc):
                break
            time.sleep(AUTOGROUP_PAUSE_S)
