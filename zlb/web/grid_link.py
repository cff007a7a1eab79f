"""The web server's side of the grid: a dashboard node and a tracker client, each in its own thread.

Pages must load while the grid is slow or its trackers are down, but the reactor and `Trackers` both block. So the event
loop uses neither directly. It hands over a function, and gets back a value that no other thread changes:

```
 event loop ──┬─ observe, offer ────────► the node's thread     ──► peers, browser volunteers
              ├─ poll_trackers, steer ──► the trackers' thread  ──► trackers
              └─ submit ────────────────► a thread per search, if there is no tracker to own it (`searches.py`)
```

When the trackers fail, their last answers stay in `tracked`, with the error.
"""

import asyncio
import random
import shlex
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import NamedTuple

from zlb.core.effects import Effect
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.events import Event
from zlb.core.ids import Endpoint
from zlb.core.limits import PEERS_KNOWN_MAX, SECOND, STATUS_HITS_MAX, WEB_SEARCHES_MAX
from zlb.drivers.random_names import draw_node_id
from zlb.drivers.reactor import Reactor, ReactorThread
from zlb.drivers.run_executor import RunExecutor
from zlb.membership.connections import open_bus
from zlb.membership.grid_target import GridTarget
from zlb.membership.watch_grid import may_coordinate
from zlb.nodes.dashboard import DashboardNode, Observation
from zlb.protocols.tracker.admin import TrackerState
from zlb.protocols.tracker.commands import OPEN, MarkRead, Status, Steer
from zlb.protocols.tracker.queries import CreditLine, DescribeJob, JobLine, ListCredit, PeerLine, WatchJob
from zlb.search.direct_search import DirectSearch
from zlb.search.request import SearchRequest
from zlb.search.search_notes import SearchNotes
from zlb.search.start import open_search
from zlb.tracker.hit_reader import HitReader
from zlb.tracker.tracker_client import Trackers
from zlb.web.job_goal import JobGoal, read_goal
from zlb.web.searches import HostedSearch, SearchForm

Hits = Sequence[tuple[int, bytes]]
ENDED_SHOWN = 50
"""Ended jobs whose hits and map are kept."""
PATIENCE_NS = 3 * SECOND


class TrackerPoll(NamedTuple):
    """The last answers of the trackers. With `error`, they are out of date."""

    state: TrackerState | None = None
    peers: Sequence[PeerLine] = ()
    jobs: Sequence[JobLine] = ()
    hits: Mapping[tuple[str, int], Hits] = {}
    """The last hits, by job and its number of hits."""
    credit: Sequence[CreditLine] = ()
    goals: Mapping[str, JobGoal] = {}
    error: str = ""
    history: str = ""
    """See `Trackers.history`."""


class GridLink:
    """Use it from one event loop. `browser_rates` are as for `DashboardNode`.

    If `target` names no trackers, it uses those that the node finds, for as long as it does.
    """

    def __init__(self, target: GridTarget, browser_rates: Mapping[str, float]) -> None:
        self.target = target
        self.tracked = TrackerPoll()
        self.hosted: dict[str, HostedSearch] = {}
        self._loop = asyncio.get_running_loop()
        self._bus = open_bus(
            draw_node_id("u"),
            target.state_dir,
            target.peers + target.trackers,
            dials_peers=True,
        )
        self.node = DashboardNode(
            self._bus.me,
            time.time_ns(),
            target.peers,
            random.Random(),
            partial(may_coordinate, self._bus),
            browser_rates,
        )
        self._trackers: Trackers | None = None
        self._replace_trackers(target.trackers)
        self._tracker_thread = ThreadPoolExecutor(1)
        """`Trackers` takes one request at a time."""
        self._reachable: tuple[Endpoint, ...] = ()
        self._found_trackers: tuple[Endpoint, ...] = ()

    @property
    def trackers(self) -> tuple[Endpoint, ...]:
        return self._trackers.endpoints if self._trackers else ()

    def start(
        self, runs: RunExecutor, on_event: Callable[[Event], None], on_failure: Callable[[], None]
    ) -> None:
        """The callbacks run in the node's thread."""
        reactor = Reactor(self.node, self._bus, on_event, runs)
        self.call = reactor.call
        self._thread = ReactorThread(reactor, "dashboard", on_failure)

    def close(self) -> None:
        for search in self.hosted.values():
            search.steer(Status.CANCELLED)
        for search in self.hosted.values():
            search.close()
        self._replace_trackers(())
        self._tracker_thread.shutdown()
        self._thread.join()

    async def observe(self) -> Observation:
        answers: asyncio.Queue[Observation] = asyncio.Queue()

        def step(now: int) -> list[Effect]:
            self._loop.call_soon_threadsafe(answers.put_nowait, self.node.observe(now))
            return []

        self.call(step)
        observation = await answers.get()
        self._reachable = tuple(
            Endpoint(peer.endpoint)
            for peer in observation.peers
            if peer.endpoint.startswith(("tcp:", "ipc:"))
        )
        self._found_trackers = observation.trackers
        return observation

    def make_examples(self) -> dict[str, str]:
        """Return a command and a Python expression that use this grid, for the page to suggest."""
        peers = (
            [peer for peer in self.target.peers if peer in self._reachable]
            or self._reachable
            or self.target.peers
        )
        trackers = self._choose_trackers()
        option = f"--tracker {shlex.quote(trackers[0])}" if trackers else f"--peer {shlex.quote(peers[0])}"
        return {
            "submit": f"zlb submit {option} --difficulty 24 --range :4Gi",
            "grid": f'zlb.Grid("{(trackers or peers)[0]}")',
        }

    async def poll_trackers(self) -> None:
        wanted = self.target.trackers or self._found_trackers
        if wanted != self.trackers:
            self._replace_trackers(wanted)
        if self._trackers is None:
            self.tracked = TrackerPoll()
            return
        try:
            self.tracked = await self._ask(self._poll)
        except ZlbError as error:
            self.tracked = self.tracked._replace(error=str(error))
        for peer in self.tracked.peers[:PEERS_KNOWN_MAX]:
            if peer.endpoint and peer.endpoint not in self._reachable:
                self.call(partial(self.node.try_dialling, endpoint=Endpoint(peer.endpoint)))

    async def submit(self, form: SearchForm) -> str:
        # The peers that were named at the start may have left since.
        peers, trackers = self._reachable[:8] or self.target.peers, self._choose_trackers()
        request = form.to_request(self.target._replace(peers=peers, trackers=trackers))
        if form.offer is not None:
            self.offer(request.job.id, form.offer)
        if trackers:
            await asyncio.to_thread(_submit_to_trackers, request)
            return request.job.id
        ended = [job for job, search in self.hosted.items() if search.line.status not in OPEN]
        if len(self.hosted) - len(ended) >= WEB_SEARCHES_MAX:
            raise ZlbError(f"{WEB_SEARCHES_MAX} searches are open: cancel one first", ExitCode.FAILED)
        for job in ended[:-ENDED_SHOWN]:
            self.hosted.pop(job).close()
        search = open_search(request)
        assert isinstance(search, DirectSearch)
        self.hosted[request.job.id] = HostedSearch(search)
        return request.job.id

    def offer(self, job: str, is_offered: bool) -> None:
        self.call(lambda now: self.node.on_offer(now, job, is_offered))

    async def steer(self, job: str, status: Status) -> None:
        if job not in self.hosted:
            await self._ask(partial(_steer, job, status))
        elif self.hosted[job].line.status in OPEN:
            self.hosted[job].steer(status)
        else:
            raise ZlbError(f"the job has ended: {job}", ExitCode.FAILED)

    async def fetch_hits(self, job: str) -> Hits:
        if job in self.hosted:
            return sorted(self.hosted[job].hits)
        reader = HitReader(job)
        hits: list[tuple[int, bytes]] = []
        while True:
            page = await self._ask(reader.read)
            hits += page.new_hits
            if page.is_last:
                await self._ask(partial(_mark_read, page.line))
                return sorted(hits)

    async def fetch_goal(self, job: str) -> JobGoal:
        return self.hosted[job].goal if job in self.hosted else await self._ask(partial(self._read_goal, job))

    def _choose_trackers(self) -> tuple[Endpoint, ...]:
        """Return where new searches go. A tracker that was merely found gets none while no peer works for it."""
        return self.target.trackers or (self._found_trackers if self.tracked.peers else ())

    def _replace_trackers(self, endpoints: tuple[Endpoint, ...]) -> None:
        if self._trackers is not None:
            self._trackers.close_later(self._tracker_thread)
        self._trackers = (
            Trackers(endpoints, PATIENCE_NS, state_dir=self.target.state_dir) if endpoints else None
        )

    async def _ask[T](self, question: Callable[[Trackers], T]) -> T:
        if self._trackers is None:
            raise ZlbError("the job belongs to the process that submitted it", ExitCode.FAILED)
        return await self._loop.run_in_executor(self._tracker_thread, question, self._trackers)

    def _poll(self, trackers: Trackers) -> TrackerPoll:
        state = trackers.state()
        if not state.leader:
            return self.tracked._replace(state=state, error="the trackers have no leader")
        jobs = trackers.list_jobs()
        shown = [line for line in jobs[:-ENDED_SHOWN] if line.status in OPEN] + jobs[-ENDED_SHOWN:]
        goals = {line.job: self._read_goal(line.job, trackers) for line in shown}
        is_same_cluster = self.tracked.state is not None and self.tracked.state.cluster_id == state.cluster_id
        known_hits = self.tracked.hits if is_same_cluster else {}
        hits = {
            (line.job, line.hits): known_hits.get((line.job, line.hits))
            or trackers.ask(WatchJob(line.job, max(0, line.hits - STATUS_HITS_MAX))).hits[:STATUS_HITS_MAX]
            for line in shown
            if line.hits
        }
        credit = trackers.ask(ListCredit())
        history = trackers.history
        return TrackerPoll(state, trackers.list_peers(), jobs, hits, credit, goals, history=history)

    def _read_goal(self, job: str, trackers: Trackers) -> JobGoal:
        if (known := self.tracked.goals.get(job)) is not None:
            return known
        submitted = trackers.ask(DescribeJob(job))
        return read_goal(submitted.kernel, submitted.params)


def _steer(job: str, status: Status, trackers: Trackers) -> None:
    try:
        if status is Status.CANCELLED:
            trackers.cancel(job)
        else:
            trackers.tell(Steer(job, status), once=True)
    except ZlbError as error:
        if error.exit_code is not ExitCode.UNREACHABLE:
            raise
        raise ZlbError(
            f"{error}. The order may still take effect when they answer again", error.exit_code
        ) from None


def _mark_read(line: JobLine, trackers: Trackers) -> None:
    """Let an ended search be evicted in its turn, as `zlb result` does."""
    if line.status in OPEN:
        return
    SearchNotes(trackers.state_dir).mark_read(line.job)
    if line.is_kept and line.status is not Status.FAILED:
        trackers.tell(MarkRead(line.job, line.epoch))


def _submit_to_trackers(request: SearchRequest) -> None:
    with open_search(request) as search:
        search.submit()
