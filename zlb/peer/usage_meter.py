"""Measures the CPU and memory use of a peer's machine, but only while a dashboard asks."""

import time

from zlb.drivers.system.memory import measure_machine_memory
from zlb.wire.status_messages import MachineUsage

WINDOW_S = 1.5
"""CPU use is averaged over at least this time, however many dashboards ask."""
STALE_S = 10.0


class UsageMeter:
    def __init__(self) -> None:
        self._usage: MachineUsage | None = None
        self._measured_at = -STALE_S

    def read(self) -> MachineUsage | None:
        """Return None until a window has passed. Use one thread: psutil keeps the last CPU times for each."""
        import psutil

        now = time.monotonic()
        window_s = now - self._measured_at
        if window_s >= (WINDOW_S if self._usage else WINDOW_S / 3):
            self._measured_at = now
            try:
                memory = measure_machine_memory()
                usage = MachineUsage(min(psutil.cpu_percent() / 100, 1.0), memory.used, memory.total)
            except OSError:  # /proc is hidden, so the dashboard shows that it is unknown
                return None
            self._usage = usage if window_s < STALE_S else None
        return self._usage
