"""Starts and ends the process of a device, as the worker's runs and `ReleaseDevice` ask."""

import threading
from collections.abc import Callable

from zlb.core.ids import RunId
from zlb.core.work import DeviceLost, Measure, Outcome, SearchRange, WorkFailed
from zlb.drivers.devices.fault_marks import has_miscomputed, mark_miscomputing
from zlb.drivers.devices.process import DeviceProcess, describe_loss, warn_of_loss
from zlb.kernels.devices.description import DeviceInfo
from zlb.kernels.functions.gpu.orders import RangeAnswer, RangeOrder


class OnDemandDevice:
    """A device whose first run starts a process. One that has failed loses every run until `release`."""

    def __init__(
        self, device: DeviceInfo, on_done: Callable[[RunId, Outcome], None], nice: int, warns: bool = True
    ) -> None:
        self.info = device
        self._warns = warns
        self._on_done = on_done
        self._nice = nice
        self._lock = threading.Lock()
        """Guards `_process`: only `ask` and `warm_up` are called by other threads than the reactor's."""
        self._process: DeviceProcess | None = None

    def run(self, run_id: RunId, work: SearchRange | Measure) -> None:
        with self._lock:
            process = self._start()
        if isinstance(process, DeviceLost):
            self._on_done(run_id, process)
        else:
            process.run(run_id, work)

    def ask(self, order: RangeOrder, stop_flag: bytearray) -> RangeAnswer | WorkFailed | DeviceLost | None:
        """See `DeviceProcess.ask`. Set the flag before `release`, or this might start another process after it."""
        with self._lock:
            if stop_flag[0]:
                return None
            process = self._start()
        return process if isinstance(process, DeviceLost) else process.ask(order, stop_flag)

    def warm_up(self, stop_flag: bytearray) -> None:
        """Have the process start and load the compiler, without waiting for that. See `ask` for the flag."""
        with self._lock:
            if not stop_flag[0] and isinstance(process := self._start(), DeviceProcess):
                process.warm_up()

    def stop(self, run_id: RunId) -> None:
        if self._process is not None:
            self._process.stop(run_id)

    def release(self) -> None:
        """End the process without blocking the reactor: a driver may take seconds to let go of it."""
        with self._lock:
            process, self._process = self._process, None
        if process is not None:
            threading.Thread(target=process.close, name=f"{self.info.name}_close").start()

    def close(self) -> None:
        if self._process is not None:
            self._process.close()

    def _start(self) -> DeviceProcess | DeviceLost:
        if self._process is None:
            if has_miscomputed(self.info):
                return self._note_loss(DeviceLost("it has miscomputed since the peer started", True))
            try:
                self._process = DeviceProcess(self.info, self._on_done, self._note_loss, self._nice)
            except OSError as error:
                return self._note_loss(DeviceLost(f"its process did not start: {error}"))
        return self._process

    def _note_loss(self, loss: DeviceLost) -> DeviceLost:
        if loss.has_miscomputed:
            mark_miscomputing(self.info)
        if self._warns:
            warn_of_loss(loss, describe_loss(self.info, loss))
        return loss
