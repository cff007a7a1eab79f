"""Starts and ends the process of a device, as the worker's runs and `ReleaseDevice` ask."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable

from zlb.core.ids import RunId
from zlb.core.work import DeviceLost, Measure, Outcome, SearchRange
from zlb.drivers.devices.process import DeviceProcess, describe_loss
from zlb.kernels.devices.description import DeviceInfo

log = logging.getLogger("zlb.kernels")


class OnDemandDevice:
    """A device whose first run starts a process. One that has failed loses every run until `release`."""

    def __init__(self, device: DeviceInfo, on_done: Callable[[RunId, Outcome], None], nice: int) -> None:
        self._device = device
        self._on_done = on_done
        self._nice = nice
        self._process: DeviceProcess | None = None

    def run(self, run_id: RunId, work: SearchRange | Measure) -> None:
        if self._process is None:
            try:
                self._process = DeviceProcess(self._device, self._on_done, self._warn, self._nice)
            except OSError as error:
                loss = DeviceLost(f"its process did not start: {error}")
                self._warn(loss)
                self._on_done(run_id, loss)
                return
        self._process.run(run_id, work)

    def stop(self, run_id: RunId) -> None:
        if self._process is not None:
            self._process.stop(run_id)

    def release(self) -> None:
        """End the process without blocking the reactor: a driver may take seconds to let go of it."""
        if self._process is not None:
            threading.Thread(target=self._process.close, name=f"{self._device.name}_close").start()
            self._process = None

    def close(self) -> None:
        if self._process is not None:
            self._process.close()

    def _warn(self, loss: DeviceLost) -> None:
        fate = "It is no longer used" if loss.has_miscomputed else "It will be tried again"
        line = describe_loss(self._device, loss)
        log.warning("%s. %s: other devices, or else the CPU, take over its work", line, fate)
