"""CPU use, input and battery on Windows and macOS, which have no files to read them from."""

import ctypes
import os
import sys
from contextlib import suppress
from functools import cache

import psutil

from zlb.core.limits import MS, SECOND
from zlb.drivers.system.host_activity import TICK_NS, CpuTicks, Meter, Reading

TICKS_PER_S = SECOND // TICK_NS
CF_STRING_ENCODING_UTF8, CF_NUMBER_SINT64_TYPE = 0x08000100, 4


class DesktopMachine:
    """The counterpart of `host_activity.Machine`. All descendants are ours: a venv's python.exe is a launcher."""

    def __init__(self) -> None:
        self._meter = Meter()
        self._used_s: dict[int, float] = {}
        self._ours_s = 0.0
        """A running total, because these systems do not add an ended child's time to its parent."""

    def look(self, now: int, wall_s: float) -> Reading:
        former, self._used_s = self._used_s, {}
        for process in (psutil.Process(), *psutil.Process().children(recursive=True)):
            with suppress(psutil.Error, OSError):  # it has ended
                pid, times = process.pid, process.cpu_times()
                self._used_s[pid] = times.user + times.system
                self._ours_s += max(0.0, self._used_s[pid] - former.get(pid, 0.0))
        ticks, input_ns = count_cpu_ticks(), read_input_age_ns()
        share = self._meter.share(ticks, round(self._ours_s * TICKS_PER_S))
        return Reading(share, input_ns, is_unplugged(), is_blind=ticks is None or input_ns is None)

    def describe_sources(self) -> tuple[list[str], list[str]]:
        values = {
            "processor use": count_cpu_ticks(),
            "input devices": read_input_age_ns(),
            "batteries": is_unplugged(),
        }
        missing = [name for name, value in values.items() if value is None]
        return [name for name in values if name not in missing], missing


def count_cpu_ticks() -> CpuTicks | None:
    try:
        times = psutil.cpu_times()
    except OSError, RuntimeError:
        return None
    busy_s = times.user + times.system + getattr(times, "nice", 0.0)
    return CpuTicks(round(busy_s * TICKS_PER_S), round((busy_s + times.idle) * TICKS_PER_S))


def is_unplugged() -> bool | None:
    try:
        battery = psutil.sensors_battery()
    except OSError, RuntimeError:
        return None
    return battery is not None and battery.power_plugged is False


def read_input_age_ns() -> int | None:
    """Return the time since the last key press or mouse movement, or None if this process cannot see them."""
    if sys.platform == "win32":
        from zlb.drivers.system import win32

        session, last = ctypes.c_ulong(), win32.LastInputInfo(ctypes.sizeof(win32.LastInputInfo))
        win32.ProcessIdToSessionId(os.getpid(), ctypes.byref(session))
        # Services and SSH logins run in session 0, which never gets input.
        if session.value and win32.GetLastInputInfo(ctypes.byref(last)):
            return int(win32.GetTickCount() - last.dwTime) % (1 << 32) * MS
    elif sys.platform == "darwin":
        with suppress(OSError):
            return _read_hid_idle_time()
    return None


def _read_hid_idle_time() -> int | None:
    """Read what `ioreg -c IOHIDSystem` shows as HIDIdleTime, which needs no permission."""
    iokit, foundation, key = _load_iokit()
    service = iokit.IOServiceGetMatchingService(0, ctypes.c_void_p(iokit.IOServiceMatching(b"IOHIDSystem")))
    if not service:
        return None
    number = ctypes.c_void_p(iokit.IORegistryEntryCreateCFProperty(service, key, None, 0))
    iokit.IOObjectRelease(service)
    if not number.value:
        return None
    age_ns = ctypes.c_int64()
    is_read = foundation.CFNumberGetValue(number, ctypes.c_long(CF_NUMBER_SINT64_TYPE), ctypes.byref(age_ns))
    foundation.CFRelease(number)
    return age_ns.value if is_read else None


@cache
def _load_iokit() -> tuple[ctypes.CDLL, ctypes.CDLL, ctypes.c_void_p]:
    iokit = ctypes.CDLL("/System/Library/Frameworks/IOKit.framework/IOKit")
    foundation = ctypes.CDLL("/System/Library/Frameworks/CoreFoundation.framework/CoreFoundation")
    iokit.IOServiceMatching.restype = iokit.IORegistryEntryCreateCFProperty.restype = ctypes.c_void_p
    foundation.CFStringCreateWithCString.restype = ctypes.c_void_p
    foundation.CFNumberGetValue.restype = ctypes.c_bool
    key = foundation.CFStringCreateWithCString(None, b"HIDIdleTime", CF_STRING_ENCODING_UTF8)
    return iokit, foundation, ctypes.c_void_p(key)
