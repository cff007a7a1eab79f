"""Performs the runs of `BrowserWorkers` in browsers, over one WebSocket each.

A browser that breaks the protocol or stalls is disconnected. Its runs are never reported as failed, because three
failures on the same integers would fail the job.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import NamedTuple

from zlb.browsers.credit import CreditBook
from zlb.browsers.desks import Cut, HashDesk
from zlb.browsers.sessions import STALL_S, STALLED, Lender, ResultHeader, VolunteerSession, name_browser
from zlb.core import humanize, limits
from zlb.core.errors import RemoteProtocolError
from zlb.core.events import Event, WorkerAccused
from zlb.core.ids import NodeId, RunId
from zlb.core.work import Outcome, Searched, SearchRange, Work, WorkFailed
from zlb.drivers.run_executor import RunExecutor
from zlb.kernels.hashes.functions.registry import HASHES
from zlb.membership.signing_key import own_key
from zlb.nodes.dashboard import Observation
from zlb.protocols.mining.addresses import parse_address
from zlb.protocols.mining.volunteer import Payee
from zlb.web.grid_link import GridLink

FIRST_RATES = dict.fromkeys(HASHES, 2e6)
"""Sizes a browser's first lease, before its speed is measured."""
DESKS_MAX = 32


class SentRun(NamedTuple):
    """A run that a browser has not answered."""

    desk: HashDesk
    cut: Cut
    start: int
    sent_at: float


class Browser(NamedTuple):
    """One that has joined."""

    session: VolunteerSession
    runs: dict[RunId, SentRun]
    """In the order in which the browser starts them."""


class VolunteerRuns(RunExecutor, Lender):
    """An executor that performs runs in browsers.

    `run`, `stop`, `close` and `on_event` are called in the node's thread, all else in the event loop.
    """

    def __init__(self, grid: GridLink) -> None:
        super().__init__()
        self._desks: dict[tuple[str, bytes], HashDesk] = {}
        """By kernel and parameters. The one that was used last comes last."""
        self._grid = grid
        self._loop = asyncio.get_running_loop()
        self._browsers: dict[NodeId, Browser] = {}
        self._names: dict[VolunteerSession, NodeId] = {}
        self._compiling = asyncio.Lock()
        self._batch: list[tuple[RunId, Outcome]] = []
        self._orders: deque[Callable[[], None]] = deque()
        self._is_dispatch_due = False

    def run(self, run_id: RunId, work: Work) -> None:
        assert isinstance(work, SearchRange)
        if name := self._grid.node.browsers.run_owners.get(run_id):
            self._order(partial(self._dispatch, name, run_id, work))

    def stop(self, run_id: RunId) -> None:
        self._order(partial(self._cancel, run_id))

    def close(self) -> None:
        pass

    def on_event(self, event: Event) -> None:
        if isinstance(event, WorkerAccused) and (browser := self._browsers.get(event.node)):
            reason = f"This browser is banned from {event.job}: it {event.why}."
            self._loop.call_soon_threadsafe(browser.session.end, reason)

    async def get_program(self, name: str) -> bytes | None:
        for desk in reversed(self._desks.values()):
            if desk.has_program(name):
                async with self._compiling:
                    return await asyncio.to_thread(desk.get_program, name)
        return None

    def refresh(self, seen: Observation, book: CreditBook) -> None:
        """Call it every second."""
        self._record_credit(seen, book)
        overdue = time.monotonic() - STALL_S
        for name, (session, runs) in self._browsers.items():
            worker = self._grid.node.browsers.present.get(name)
            session.payout = humanize.shorten(worker.verdict) if worker and worker.payee else ""
            if any(run.sent_at < overdue for run in runs.values()):
                session.end(STALLED, retry=True)

    def join(self, session: VolunteerSession) -> None:
        start = session.start
        payee = None
        if start.address:
            key = own_key(self._grid.target.state_dir)
            payee = Payee(parse_address(start.address).text, key.public, key.sign)
        fingerprint = self._grid.node.neighbours.me.split(".")[1:-1]
        name = self._names[session] = name_browser(start.secret, *fingerprint)
        self._browsers[name] = Browser(session, {})
        self._grid.call(lambda now: self._grid.node.on_join(now, name, start.cores, payee))

    def receive(self, session: VolunteerSession, header: ResultHeader, text: str) -> None:
        run = self._browsers[self._names[session]].runs.pop(header.run, None)
        if run is None:  # it was cancelled
            return
        verdict = run.desk.review(run.cut, text)
        if not isinstance(verdict, Searched):
            raise ValueError("the result does not match its slice")
        busy_ns = int(max(header.busy_ms, 1) * limits.MS)  # browsers round their clocks
        self._end(header.run, verdict._replace(busy_ns=busy_ns))

    def leave(self, session: VolunteerSession) -> None:
        name = self._names.pop(session)
        del self._browsers[name]
        self._grid.call(lambda now: self._grid.node.on_leave(now, name))

    def _record_credit(self, seen: Observation, book: CreditBook) -> None:
        """The trackers' figures include the searches of relays."""
        untracked = {job: report.status for job, report in seen.jobs.items() if not report.status.epoch}
        book.record_jobs(
            {job: {one.node: one.credit for one in status.workers} for job, status in untracked.items()}
        )
        tracked = self._grid.tracked
        if tracked.state is not None and not tracked.error:
            book.record_cluster(tracked.history, {line.node: line.integers for line in tracked.credit})

    def _end(self, run_id: RunId, outcome: Outcome) -> None:
        """Hand outcomes to the node in batches. Each core has a second run queued meanwhile."""
        if not self._batch:
            self._loop.call_later(self._grid.node.browsers.batch_ns / limits.SECOND, self._hand_over)
        self._batch.append((run_id, outcome))

    def _hand_over(self) -> None:
        self._done.extend(self._batch)
        self._batch.clear()
        self.wake()

    def _dispatch_all(self) -> None:
        self._is_dispatch_due = False
        while self._orders:
            self._orders.popleft()()

    def _order(self, action: Callable[[], None]) -> None:
        """Run it in the event loop, with one wake-up for a whole batch."""
        self._orders.append(action)
        if not self._is_dispatch_due:
            self._is_dispatch_due = True
            delay_s = self._grid.node.browsers.batch_ns / limits.SECOND / 4
            self._loop.call_soon_threadsafe(self._loop.call_later, delay_s, self._dispatch_all)

    def _dispatch(self, name: NodeId, run_id: RunId, work: SearchRange) -> None:
        if name not in self._browsers:
            return  # `on_leave` answers its runs
        session, runs = self._browsers[name]
        try:
            desk = self._open_desk(work)
            cut = desk.cut(work)
        except (ValueError, RemoteProtocolError) as error:  # the job is invalid
            self._end(run_id, WorkFailed(str(error)))
            return
        runs[run_id] = SentRun(desk, cut, work.start, time.monotonic())
        session.send("run", run=run_id, **cut.fields)

    def _open_desk(self, work: SearchRange) -> HashDesk:
        key = work.kernel, work.params
        desk = self._desks.pop(key) if key in self._desks else HashDesk(*key)
        self._desks[key] = desk
        if len(self._desks) > DESKS_MAX:
            del self._desks[next(iter(self._desks))]
        return desk

    def _cancel(self, run_id: RunId) -> None:
        """Take back a run that waits. A started one cannot be interrupted, so its result still counts.

        Otherwise a browser that needs longer for one run than a mining job lasts would never finish any.
        """
        for session, runs in self._browsers.values():
            if run_id in runs and run_id not in islice(runs, session.start.cores):
                session.send("cancel", run=run_id)
                self._end(run_id, Searched(runs.pop(run_id).start, (), 0))
                return
