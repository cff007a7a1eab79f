"""Tells the owner of a machine for whom its peer works, and how much it has done."""

from __future__ import annotations

import threading
from collections.abc import Callable
from types import TracebackType
from typing import NamedTuple, Self

from zlb.core.effects import Effect
from zlb.core.ids import JobId, NodeId
from zlb.drivers.reactor import Reactor
from zlb.protocols.worker.worker import Worker

LOOK_S = 1
"""Between two looks. Jobs that are over sooner are neither mentioned nor counted, unless there were no others."""


class WorkBegan(NamedTuple):
    """The peer has work of `job`, which `coordinator` gives out."""

    job: JobId
    coordinator: NodeId


class WorkDone(NamedTuple):
    """What the peer has done since it was started: integers searched, for that many jobs."""

    integers: int
    jobs: int


class WorkReporter:
    """While entered, tells `on_event` of each job that `worker` begins; at the end, what it has done."""

    def __init__(
        self, reactor: Reactor, worker: Worker, on_event: Callable[[WorkBegan | WorkDone], None]
    ) -> None:
        self._reactor, self._worker, self._on_event = reactor, worker, on_event
        self._told: set[JobId] = set()
        self._count = 0
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._work, name="work report", daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._ended.set()
        self._thread.join()
        if kind is None and self._worker.tested:
            self._on_event(WorkDone(self._worker.tested, max(self._count, 1)))

    def _work(self) -> None:
        while not self._ended.wait(LOOK_S):
            if self._worker.jobs:  # an idle reactor is left asleep
                self._reactor.call(self._look)  # the worker's leases belong to the reactor's thread

    def _look(self, now: int) -> list[Effect]:
        self._told.intersection_update(self._worker.jobs)
        for job, coordinator in self._worker.busy_with.items():
            if job not in self._told:
                self._told.add(job)
                self._count += 1
                self._on_event(WorkBegan(job, coordinator))
        return []
