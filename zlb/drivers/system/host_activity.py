"""Reads from Linux's files, without special rights, how busy the owner of this machine is.

Each function takes the folder it looks into and gives None where the system does not tell.
"""

from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from zlb.core.limits import SECOND
from zlb.drivers.system.process_usage import read_stat_fields

PROC, SYS, DEV = Path("/proc"), Path("/sys"), Path("/dev")
TICK_NS = SECOND // 100
"""Linux counts CPU time in units of 10 ms on all machines."""
WINDOW_LOOKS = 5
"""CPU use is averaged over this many readings. One alone is 100 clock ticks a core, which a browser's page fills."""
FIND_LOOKS = 60
"""Keyboards and mice are searched for once in this many looks: they are plugged in rarely, and finding them reads some
50 files."""
TERMINALS = ("pts/[0-9]*", "tty[0-9]*", "ttys[0-9]*")
"""Pseudo terminals, virtual consoles, and what macOS calls them. No serial lines: what reads a thermometer there would
be taken for a person. Their access time is that of the last key read, as `w` has it, within 8 seconds."""
HID_CLASS, HID_KEYBOARD, HID_MOUSE = "03", "01", "02"
"""bInterfaceClass and bInterfaceProtocol of USB. Other HID devices, like a UPS, talk by themselves."""


class CpuTicks(NamedTuple):
    """Clock ticks since boot, summed over all cores."""

    busy: int
    total: int


class ProcessTicks(NamedTuple):
    """The CPU time of a process, and that of the ended children for which it has waited."""

    own: int = 0
    reaped: int = 0


class Reading(NamedTuple):
    """One reading; None: unknown. Others use `cpu_share` of all cores. The last input was `input_ns` ago."""

    cpu_share: float | None
    input_ns: int | None
    on_battery: bool | None
    is_blind: bool = False
    """Too little is known to call the machine idle."""


def read_cpu_ticks(proc: Path) -> CpuTicks | None:
    """Return the CPU time of all processes. Time that a hypervisor has taken is left out."""
    try:
        with (proc / "stat").open() as file:
            user, nice, system, idle, iowait, irq, softirq = (
                int(word) for word in file.readline().split()[1:8]
            )
    except OSError, ValueError:
        return None
    busy = user + nice + system + irq + softirq
    return CpuTicks(busy, busy + idle + iowait)


def read_process_ticks(proc: Path, process: int | str) -> ProcessTicks | None:
    """Return None if there is no such process."""
    try:
        words = read_stat_fields(process, proc)
        utime, stime, cutime, cstime = map(int, words[11:15])  # fields 14 to 17
    except OSError, ValueError:
        return None
    return ProcessTicks(utime + stime, cutime + cstime)


def find_terminal_use(dev: Path) -> float | None:
    """Return when somebody last typed into a terminal, in seconds since 1970."""
    latest = None
    for pattern in TERMINALS:
        for path in _glob(dev, pattern):
            with suppress(OSError):  # closed meanwhile
                latest = max(latest or 0.0, path.stat().st_atime)
    return latest


def list_input_counters(sys: Path) -> tuple[Path, ...]:
    """List the files that count the events of keyboards and mice: PS/2 (most laptops) and USB."""
    irqs = _glob(sys, "kernel/irq/[0-9]*/actions")
    found = [actions.with_name("per_cpu_count") for actions in irqs if "i8042" in _read_text(actions)]
    for kind in _glob(sys, "bus/usb/devices/*:*/bInterfaceProtocol"):
        is_hid = _read_text(kind.with_name("bInterfaceClass")) == HID_CLASS
        if is_hid and _read_text(kind) in (HID_KEYBOARD, HID_MOUSE):
            device = kind.parent.name.partition(":")[0]
            found.append(sys / "bus/usb/devices" / device / "urbnum")
    return tuple(sorted(dict.fromkeys(found)))


def read_counters(counters: Iterable[Path]) -> tuple[int, ...]:
    """Return the value of each counter, which is the sum of the numbers in its file; 0 if the file is gone."""
    texts = [_read_text(counter).replace(",", " ") for counter in counters]
    return tuple(sum(int(word) for word in text.split() if word.isdecimal()) for text in texts)


def is_on_battery(sys: Path) -> bool | None:
    """Return whether this machine runs on its battery or UPS. Batteries of mice and the like do not count."""
    folder = sys / "class" / "power_supply"
    if not folder.is_dir():
        return None
    discharging = False
    for supply in _glob(folder, "*"):
        match _read_text(supply / "type"):
            case "Mains" if _read_text(supply / "online") == "1":
                return False
            case "Battery" | "UPS" if _read_text(supply / "scope") != "Device":
                discharging = discharging or _read_text(supply / "status") == "Discharging"
    return discharging


class Meter:
    """Measures the share of all cores that others use, averaged over the last `looks` readings."""

    def __init__(self, looks: int = WINDOW_LOOKS) -> None:
        self._seen: deque[tuple[CpuTicks, int]] = deque(maxlen=looks + 1)

    def share(self, all_ticks: CpuTicks | None, our_ticks: int) -> float | None:
        """Add a reading of the CPU time of all processes and of ours. Return the share; None at the first reading."""
        if all_ticks is None:
            return None
        self._seen.append((all_ticks, our_ticks))
        then, ours_then = self._seen[0]
        passed = all_ticks.total - then.total
        if passed <= 0:
            return None
        others = (all_ticks.busy - then.busy) - (our_ticks - ours_then)
        return min(1.0, max(0.0, others / passed))


class TickTotal:
    """The CPU time that a changing set of processes has used.

    The time of one that ends is added to its parent's, unless it is an orphan or is killed with its parent. A plain sum
    would then fall, and all the work of that process would look like that of other programs in the last second.
    """

    def __init__(self) -> None:
        self._total = 0
        self._last: dict[int | str, ProcessTicks] = {}

    def add(self, reading: dict[int | str, ProcessTicks]) -> int:
        """Take the ticks of the living processes. Return the total so far."""
        last, self._last = self._last, reading
        reaped = 0
        for process, ticks in reading.items():
            before = last.pop(process, ProcessTicks())
            self._total += max(0, ticks.own - before.own)
            reaped += max(0, ticks.reaped - before.reaped)
        counted_already = sum(map(sum, last.values()))
        self._total += max(0, reaped - counted_already)
        return self._total


class Machine:
    """Reads how busy this machine is. The work of our processes, this one and `children`, does not count."""

    def __init__(
        self,
        children: Callable[[], Iterable[int]] = tuple,
        proc: Path = PROC,
        sys: Path = SYS,
        dev: Path = DEV,
    ) -> None:
        self.proc, self.sys, self.dev = proc, sys, dev
        self._children = children
        self._meter = Meter()
        self._ours = TickTotal()
        self._looks = 0
        self._counters: tuple[Path, ...] = ()
        self._counts: dict[Path, int] = {}
        self._input_at: int | None = None
        """When a counter was last seen to grow, by the clock of `look`."""

    def look(self, now: int, wall_s: float) -> Reading:
        """Read everything once. `now` is ns of a monotonic clock, `wall_s` seconds since 1970."""
        processes: list[int | str] = ["self", *dict.fromkeys(self._children())]
        ours = self._ours.add(
            {one: used for one in processes if (used := read_process_ticks(self.proc, one))}
        )
        ticks = read_cpu_ticks(self.proc)
        share = self._meter.share(ticks, ours)
        return Reading(share, self._input_ns(now, wall_s), is_on_battery(self.sys), is_blind=ticks is None)

    def describe_sources(self) -> tuple[list[str], list[str]]:
        """Return the names of the sources that this system has, and of those that it lacks."""
        tells = {
            "processor use": read_cpu_ticks(self.proc) is not None,
            "terminals": find_terminal_use(self.dev) is not None,
            "input devices": bool(list_input_counters(self.sys)),
            "batteries": is_on_battery(self.sys) is not None,
        }
        told = [what for what, is_told in tells.items() if is_told]
        return told, [what for what in tells if what not in told]

    def _input_ns(self, now: int, wall_s: float) -> int | None:
        """Return ns since the last input. Times in the future are ignored."""
        if self._looks % FIND_LOOKS == 0:
            self._counters = list_input_counters(self.sys)
        self._looks += 1
        counts = dict(zip(self._counters, read_counters(self._counters), strict=True))
        if any(counts[one] != self._counts.get(one, counts[one]) for one in self._counters):
            self._input_at = now
        self._counts = counts
        ages = [] if self._input_at is None else [now - self._input_at]
        used_at = find_terminal_use(self.dev)
        if used_at is not None and used_at <= wall_s:
            ages.append(int((wall_s - used_at) * SECOND))
        return min(ages, default=None)


def _glob(folder: Path, pattern: str) -> list[Path]:
    try:
        return list(folder.glob(pattern))
    except OSError:  # something was unplugged just now
        return []


def _read_text(path: Path) -> str:
    try:
        return path.read_text(errors="replace").strip()
    except OSError:
        return ""
