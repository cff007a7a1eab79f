"""Runs a program's calls in worker processes on its own machine."""

from __future__ import annotations

import logging

from zlb.calls.call_batch import Batch, NextBatch, OnOutput
from zlb.calls.worker_group import WorkerGroup
from zlb.calls.worker_pool import WorkerPool
from zlb.core.capacity import Capacity, Needs, explain_misfit
from zlb.drivers.system.memory import memory_here


class LocalRunner:
    """See `call_queue.Runner`."""

    is_remote = False

    def __init__(self, slots: int, feed: NextBatch, on_output: OnOutput) -> None:
        self.slots = slots
        self._group = WorkerGroup(lambda batch, stream, data: on_output(stream, data), _report_wait)
        self._group.capacity = Capacity(slots, memory_here())
        self._pool = WorkerPool(slots)
        self._pool.submit(self._group, ())
        self._group.feed = feed

    def discover(self) -> None:
        """All slots are known from the start."""

    def explain_misfit(self, cores: int, memory: int) -> str:
        why = explain_misfit(Needs(cores, memory), self.slots, memory_here())
        return why and f"it does not fit this grid: {why}"

    def kick(self) -> None:
        self._pool.wake()

    def fill_slots(self) -> None:
        self._pool.wait_for_dispatch()

    def stop(self, batch: Batch, running: bool = True) -> None:
        self._pool.stop(self._group, [batch], running)

    def close(self) -> None:
        self._pool.close()


def _report_wait(reason: str) -> None:
    if reason:
        logging.getLogger("zlb").warning("calls are waiting for this machine: %s", reason)
