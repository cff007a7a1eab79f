"""Runs an ordinary `Worker` for each browser volunteer. The browser only performs that worker's runs."""

from __future__ import annotations

import heapq
import itertools
from collections.abc import Callable, Mapping

from msgspec import Struct, field

from zlb.core.config import WorkerConfig
from zlb.core.effects import Effect, Emit, Run, Send, Stop
from zlb.core.events import Notice, WorkerAccused
from zlb.core.ids import JobId, NodeId, RunId
from zlb.core.limits import SECOND
from zlb.core.message import Message
from zlb.core.node import Core
from zlb.core.timers import NEVER
from zlb.core.work import Outcome, Searched, SearchRange
from zlb.protocols.mining.volunteer import Payee, PayoutAuditor
from zlb.protocols.worker.worker import Worker
from zlb.wire.messages import Goodbye, JobAdvert, JobClosed, JobSpec

SLICE_NS = SECOND
"""The most that a closed tab loses on each core. Shorter runs cost the server proportionally more."""


class BrowserWorker(Struct):
    worker: Worker
    payee: Payee | None
    verdict: str = ""
    """What the last mining job pays this browser, or why it was refused."""
    runs: dict[RunId, int] = field(default_factory=dict)
    """The first integer of each unanswered run."""
    tick_at: int = NEVER


class BrowserWorkers(Core):
    """`forward(coordinator, message, browser)` sends a message. `rates` are first guesses, by supported kernel."""

    def __init__(
        self, incarnation: int, rates: Mapping[str, float], forward: Callable[[NodeId, Message, str], None]
    ) -> None:
        super().__init__()
        self.rates, self._forward = rates, forward
        self.present: dict[NodeId, BrowserWorker] = {}
        self.run_owners: dict[RunId, NodeId] = {}
        self._incarnations, self._run_ids = itertools.count(incarnation), itertools.count(1)
        self._ticks: list[tuple[int, NodeId]] = []
        """A heap. An entry is stale unless it matches the browser's `tick_at`."""

    def deadline(self) -> int:
        return self._ticks[0][0] if self._ticks else NEVER

    def on_tick(self, now: int) -> list[Effect]:
        due = []
        while self.deadline() <= now:
            due.append(heapq.heappop(self._ticks))
        for at, name in due:
            if (browser := self.present.get(name)) is not None and browser.tick_at == at:
                browser.tick_at = NEVER
                self._apply(browser, browser.worker.on_tick(now))
        return self.flush()

    def add(self, now: int, name: NodeId, slots: int, payee: Payee | None) -> None:
        self.remove(now, name)
        config = WorkerConfig(slots=slots, slice_ns=SLICE_NS, subleases=False)
        worker = Worker(name, next(self._incarnations), config, self._run_ids)
        worker.rates.update(self.rates)
        worker.knows_kernel = self.rates.__contains__
        browser = self.present[name] = BrowserWorker(worker, payee)
        auditor = PayoutAuditor(name, payee)

        def review(miner: NodeId, job: JobId, spec: JobSpec) -> tuple[bool, list[Effect]]:
            accepted, effects = auditor.review(miner, job, spec)
            for effect in effects:
                if isinstance(effect, Emit) and isinstance(effect.event, Notice):
                    browser.verdict = effect.event.text
            return accepted, effects

        worker.review_mining = review

    def remove(self, now: int, name: NodeId) -> None:
        """Report what the browser has finished and return the rest. If that report is lost, the leases expire."""
        if (browser := self.present.get(name)) is None:
            return
        self._apply(browser, browser.worker.on_stop(now))
        for run_id, start in list(browser.runs.items()):
            self.on_done(now, run_id, Searched(start, (), 0))
        self._apply(browser, browser.worker.on_tick(now))
        for coordinator in browser.worker.coordinators:
            self._forward(coordinator, Goodbye("left"), name)
        del self.present[name]

    def withdraw(self, now: int, job: str) -> None:
        """Restart the workers that hold a job which is no longer offered."""
        for name, browser in list(self.present.items()):
            if job in browser.worker.jobs:
                self.add(now, name, browser.worker.config.slots, browser.payee)

    def on_advert(self, now: int, advert: JobAdvert) -> None:
        for browser in self.present.values():
            self._apply(browser, browser.worker.on_job_advert(now, advert))

    def on_message(self, now: int, coordinator: NodeId, name: NodeId, message: Message) -> None:
        if (browser := self.present.get(name)) is None:
            return
        self._apply(browser, browser.worker.on_message(now, coordinator, message))
        if isinstance(message, JobClosed) and message.banned:
            self._emit(WorkerAccused(JobId(message.job), name, message.reason.removeprefix("you "), 0))

    def on_done(self, now: int, run_id: RunId, outcome: Outcome) -> None:
        if (name := self.run_owners.pop(run_id, None)) is not None:
            browser = self.present[name]
            del browser.runs[run_id]
            self._apply(browser, browser.worker.on_done(now, run_id, outcome))

    def _apply(self, browser: BrowserWorker, effects: list[Effect]) -> None:
        name = browser.worker.me
        for effect in effects:
            match effect:
                case Send(to, message):
                    self._forward(NodeId(to), message, name)
                case Run(run_id, SearchRange(start=start)):
                    browser.runs[run_id], self.run_owners[run_id] = start, name
                    self._out.append(effect)
                case Stop():
                    self._out.append(effect)
        if (at := browser.worker.deadline()) < browser.tick_at:
            browser.tick_at = at
            heapq.heappush(self._ticks, (at, name))
