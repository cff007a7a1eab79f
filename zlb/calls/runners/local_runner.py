"""Runs a program's calls in worker processes on its own machine."""

import logging
import os
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING

from zlb.calls.client.call_queue import Runner
from zlb.calls.packing.call_batch import Batch, NextBatch, OnOutput
from zlb.calls.packing.resources import cores_here
from zlb.calls.pool.worker_group import WorkerGroup
from zlb.calls.pool.worker_launch import EarlyWorker
from zlb.calls.pool.worker_pool import WorkerPool
from zlb.core.capacity import Capacity, Needs
from zlb.drivers.account_locks import CoreLocks
from zlb.drivers.system.cores import count_cores
from zlb.drivers.system.memory import memory_here
from zlb.wire.call_batches import NotRun, Recalled

if TYPE_CHECKING:
    from zlb.calls.pool.submitter_environment import SubmitterEnvironment
    from zlb.calls.runners.software_answers import FindSoftware


class LocalRunner(Runner):
    """A pool of worker processes for one program.

    All runners with `shares_cores` together use at most the machine's cores, or the `slots` of one that has more.
    It is meant for detached jobs, so it does not log why calls wait: their status has that from `explain_wait`.
    `find_software` has the software of such a job. See `WorkerGroup` for the other keywords.
    """

    def __init__(
        self,
        slots: int,
        feed: NextBatch,
        on_output: OnOutput,
        *,
        shares_cores: bool = False,
        is_at_home: bool = True,
        early_worker: EarlyWorker | None = None,
        needed_python: str = "",
        on_replaced: Callable[[], None] | None = None,
        find_software: FindSoftware | None = None,
        submitter: SubmitterEnvironment | None = None,
    ) -> None:
        self._slots = slots
        link = None
        if find_software:
            from zlb.calls.runners.software_answers import link_locally

            link = link_locally(find_software)
        self._group = WorkerGroup(
            on_output=lambda batch, stream, data: on_output(stream, data),
            on_wait=None if shares_cores else _report_wait,
            capacity=Capacity(slots, memory_here()),
            needed_python=needed_python,
            on_replaced=on_replaced,
            is_at_home=is_at_home,
            core_locks=CoreLocks(max(slots, count_cores())) if shares_cores else None,
            early_worker=early_worker,
            link=link,
            submitter=submitter,
            inherited=dict(os.environ),
        )
        self._pool = WorkerPool(slots, capacity=self._group.capacity)
        self._pool.submit(self._group, ())
        self._group.feed = feed

    @property
    def slots(self) -> int:
        return self._slots

    def holds_back(self, needs: Needs) -> bool:
        return any(batch.resources == needs for batch in self._group.deferred)

    def fit_memory(self, needs: Needs) -> int:
        return min(needs.memory, memory_here())

    def explain_misfit(self, needs: Needs) -> str:
        return self._group.explain_misfit(needs)

    def explain_wait(self) -> str:
        reason = self._group.wait_reason
        return reason and f"this machine: {reason}"

    def is_hindered(self) -> bool:
        return self._group.is_preparing

    def kick(self) -> None:
        self._pool.wake()

    def fill_slots(self) -> None:
        self._pool.wait_for_dispatch()

    def stop(self, batch: Batch, running: bool = True) -> None:
        self._pool.stop(self._group, [batch], running)

    def close(self) -> None:
        self._pool.close()


class SideRunner:
    """Runs single batches on this machine, beside a runner on peers. `start` is called for the first one."""

    def __init__(self, start: Callable[[NextBatch], LocalRunner]) -> None:
        self._start = start
        self._waiting: deque[Batch] = deque()
        self._runner: LocalRunner | None = None

    def offer(self, batch: Batch) -> str:
        """Run the batch, or else return why this machine cannot."""
        self._runner = self._runner or self._start(self._take)
        if why := self._runner.explain_misfit(batch.resources):
            return why
        self._waiting.append(batch)
        self._runner.kick()
        return ""

    def stop(self, batch: Batch, running: bool) -> None:
        """It ignores batches that it does not have."""
        if self._runner is None:
            return
        try:
            self._waiting.remove(batch)
        except ValueError:
            self._runner.stop(batch, running)
        else:
            batch.end(Recalled())

    def close(self) -> None:
        if self._runner is not None:
            self._runner.close()
        while batch := self._take(0):
            batch.end(Recalled())

    def _take(self, ahead_ns: int) -> Batch | None:
        try:
            return None if ahead_ns else self._waiting.popleft()
        except IndexError:
            return None


class SpareRunner(SideRunner):
    """A runner that repeats the samples of spot checks on this machine, when a grid has no trusted peer for them."""

    def __init__(self, find_software: FindSoftware | None = None) -> None:
        super().__init__(self._start_local)
        self._find_software = find_software

    def _start_local(self, feed: NextBatch) -> LocalRunner:
        # The volunteer has shown the output already. This machine may be a keeper, and not the submitter's.
        return LocalRunner(
            cores_here(), feed, lambda stream, data: None, is_at_home=False, find_software=self._find_software
        )

    def run(self, batch: Batch) -> None:
        if why := self.offer(batch):
            remedy = "To compare volunteers only with each other, verify with quorum:2"
            batch.is_unrepeatable = True
            batch.end(NotRun(f"no trusted machine can repeat it: {why}. {remedy}"))


def fits_here(needs: Needs, slots: int) -> bool:
    """Return whether a `LocalRunner` with these slots could ever run such a call."""
    return not WorkerGroup(capacity=Capacity(slots, memory_here())).explain_misfit(needs)


def _report_wait(reason: str) -> None:
    if reason:
        logging.getLogger("zlb").warning("calls are waiting for this machine: %s", reason)
