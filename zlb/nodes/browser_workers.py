"""Runs an ordinary `Worker` for each browser volunteer. The browser only performs that worker's runs."""

import heapq
import itertools
from collections.abc import Callable, Mapping

from msgspec import Struct, field
from msgspec.structs import replace

from zlb.core.config import WorkerConfig
from zlb.core.effects import Effect, Emit, Run, Send, Stop
from zlb.core.events import Notice, WorkerAccused
from zlb.core.ids import JobId, NodeId, RunId
from zlb.core.limits import MS, SECOND
from zlb.core.message import Message
from zlb.core.node import Core
from zlb.core.timers import NEVER
from zlb.core.work import Outcome, Searched, SearchRange
from zlb.protocols.mining.volunteer import Payee, PayoutAuditor
from zlb.protocols.search.coordinator.lease_server import NO_LINKS
from zlb.protocols.search.worker.worker import Worker
from zlb.wire.messages import Goodbye, JobAdvert, JobClosed, JobSpec, TaskReport, TaskRequest

SLICE_NS = SECOND
"""The most that a closed tab loses on each core. Shorter runs cost the server proportionally more."""
BATCH_NS_PER_BROWSER = MS // 5
"""Timers and results are handled in batches, 100 ms apart with 500 browsers: wake-ups cost more than the work."""
RTT_NS_PER_BROWSER = MS
"""The least round trip that a request claims. Leases then start longer, and a crowd does not swamp the server."""
ADVERT_NS, RESEND_NS = 3 * SECOND, SECOND
"""How often an unchanged advert or message is passed on. Faster resends would only lengthen a backlog."""


class BrowserWorker(Struct):
    worker: Worker
    payee: Payee | None
    verdict: str = ""
    """What the last mining job pays this browser, or why it was refused."""
    runs: dict[RunId, int] = field(default_factory=dict)
    """The first integer of each unanswered run."""
    tick_at: int = NEVER
    muted_until: dict[object, int] = field(default_factory=dict)

    def is_repeat(self, now: int, key: object, interval_ns: int) -> bool:
        if self.muted_until.get(key, 0) > now:
            return True
        self.muted_until = {key: until for key, until in self.muted_until.items() if until > now}
        self.muted_until[key] = now + interval_ns
        return False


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
        self._ticked_at = 0
        self._ticks: list[tuple[int, NodeId]] = []
        """A heap. An entry is stale unless it matches the browser's `tick_at`."""

    @property
    def batch_ns(self) -> int:
        return BATCH_NS_PER_BROWSER * max(1, len(self.present))

    def deadline(self) -> int:
        return max(self._ticks[0][0], self._ticked_at + self.batch_ns) if self._ticks else NEVER

    def on_tick(self, now: int) -> list[Effect]:
        due, self._ticked_at = [], now
        while self._ticks and self._ticks[0][0] <= now:
            due.append(heapq.heappop(self._ticks))
        for at, name in due:
            if (browser := self.present.get(name)) is not None and browser.tick_at == at:
                browser.tick_at = NEVER
                self._apply(now, browser, browser.worker.on_tick(now))
        return self.flush()

    def add(self, now: int, name: NodeId, slots: int, payee: Payee | None) -> None:
        self.remove(now, name)
        config = WorkerConfig(slots=slots, slice_ns=SLICE_NS, interrupts_runs=False, subleases=False)
        auditor = PayoutAuditor(name, payee)

        def review(miner: NodeId, job: JobId, spec: JobSpec) -> tuple[bool, list[Effect]]:
            accepted, effects = auditor.review(miner, job, spec)
            for effect in effects:
                if isinstance(effect, Emit) and isinstance(effect.event, Notice):
                    browser.verdict = effect.event.text
            return accepted, effects

        worker = Worker(
            name,
            next(self._incarnations),
            config,
            self._run_ids,
            links=NO_LINKS,
            knows_kernel=self.rates.__contains__,
            review_mining=review,
        )
        worker.learn_rates(self.rates)
        browser = self.present[name] = BrowserWorker(worker, payee)

    def remove(self, now: int, name: NodeId) -> None:
        """Report what the browser has finished and return the rest. If that report is lost, the leases expire."""
        if (browser := self.present.get(name)) is None:
            return
        self._apply(now, browser, browser.worker.on_stop(now))
        for run_id, start in list(browser.runs.items()):
            self.on_done(now, run_id, Searched(start, (), 0))
        self._apply(now, browser, browser.worker.on_tick(now))
        for coordinator in browser.worker.coordinators:
            self._forward(coordinator, Goodbye("left"), name)
        del self.present[name]

    def withdraw(self, now: int, job: str) -> None:
        """Restart the workers that hold a job which is no longer offered."""
        for name, browser in list(self.present.items()):
            if job in browser.worker.jobs:
                self.add(now, name, browser.worker.config.slots, browser.payee)

    def on_advert(self, now: int, advert: JobAdvert) -> None:
        key = advert.job, advert.epoch, advert.priority, advert.unleased > 0
        for browser in self.present.values():
            if not browser.is_repeat(now, key, ADVERT_NS):
                self._apply(now, browser, browser.worker.on_job_advert(now, advert))

    def on_message(self, now: int, coordinator: NodeId, name: NodeId, message: Message) -> None:
        if (browser := self.present.get(name)) is None:
            return
        self._apply(now, browser, browser.worker.on_message(now, coordinator, message))
        if isinstance(message, JobClosed) and message.banned:
            self._emit(WorkerAccused(JobId(message.job), name, message.reason.removeprefix("you "), 0))

    def on_done(self, now: int, run_id: RunId, outcome: Outcome) -> None:
        if (name := self.run_owners.pop(run_id, None)) is not None:
            browser = self.present[name]
            del browser.runs[run_id]
            self._apply(now, browser, browser.worker.on_done(now, run_id, outcome))

    def _apply(self, now: int, browser: BrowserWorker, effects: list[Effect]) -> None:
        name = browser.worker.me
        for effect in effects:
            match effect:
                case Send(_, TaskRequest(sequence=number) | TaskReport(sequence=number)) if browser.is_repeat(
                    now, number, RESEND_NS
                ):
                    pass
                case Send(to, TaskRequest() as request):
                    rtt_ns = max(request.rtt_ns, RTT_NS_PER_BROWSER * len(self.present))
                    self._forward(NodeId(to), replace(request, rtt_ns=rtt_ns), name)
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
