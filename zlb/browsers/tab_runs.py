"""Adds tabs to a search that this process coordinates, as further slots of its executor.

```
 Worker ── run ─► waiting ─┬─► home, the executor without browsers ─────────────────────┬─► take
                           └─► a tab ── result ──► the desk's thread ── accepted ───────┘
                                 │ leaves: the run ends empty      │ caught: it ends empty, and the tab is banned
                                 └ is late ─► home only ◄──────────┴ is late, or undecided
```

A run waits until home or a tab has room for it, and each has room for two for each core. A tab gets only as much of
the run's beginning as it can search in `SLICE_S`; the worker starts the rest again. Some runs always wait, of which
home takes the lowest and a tab the highest. Otherwise a slow tab would get that rest each time, and delay its hits.

Where there are no samples, a tab's result is only a *claim*. Its run waits again, for home or for a tab at another
address, and whoever has left out a hit that the other has found is caught.

The worker names the tab as the author, so the coordinator gives it credit, and has a cheat's integers searched again.

All state belongs to the search's thread. Other threads `post` their steps, which `take` performs.
"""

import logging
import queue
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple, Protocol

from zlb.browsers.desks import Cut, Desk, Verdict
from zlb.browsers.sessions import STALL_S, STALLED
from zlb.core import humanize
from zlb.core.config import DeviceConfig
from zlb.core.events import Event, JobEnded, JobProgress, WorkerAccused
from zlb.core.ids import NodeId, RunId
from zlb.core.limits import MS, SECOND, SLOTS_MAX, WORKERS_PER_JOB_MAX
from zlb.core.work import Hits, Outcome, Searched, SearchRange, Work
from zlb.kernels.lent_orders import Caught, Unusable
from zlb.search.kernel_runs import Accuse, KernelRuns

RUNS_PER_CORE = 2
"""The second covers the round trip."""
SLICE_S = 0.5
FIRST_COUNT = 1 << 14
"""The integers of a slice while the tab's rate is unknown. The page ends a slice after a second anyway."""
COUNT_MAX = (1 << 32) - 1
LATE_S, REVIEW_LATE_S = 4.0, 15.0
"""How long a tab, and then the desk, may hold up a run. A tab needs about a second for its two."""
WAITING_SHARE_MAX = 0.75
"""Of the time from a slice to its result, so much may be spent behind the tab's other slice or on the network."""

log = logging.getLogger("zlb")


class TabLine(Protocol):
    """The connection to a tab. Its methods return at once."""

    def send_run(self, run_id: RunId, fields: Mapping[str, object]) -> None: ...

    def end(self, reason: str, retry: bool = False) -> None: ...


class SentSlice(NamedTuple):
    cut: Cut
    start: int
    sent_at: float


@dataclass(eq=False)
class Tab:
    """One connection of a browser."""

    name: NodeId
    cores: int
    line: TabLine
    host: str = ""
    """The tabs at one address count as one machine."""
    rate: float = 0.0
    """Integers a second and core, by its own word. It only sizes its own slices."""
    slices: dict[RunId, SentSlice] = field(default_factory=dict)
    """The unanswered ones, also if their runs have gone elsewhere: a tab cannot be interrupted."""
    unreviewed: int = 0
    """Its results at the desk. Otherwise a tab that answers at once would get all runs."""

    @property
    def load(self) -> float:
        return (len(self.slices) + self.unreviewed) / self.cores


class LentRun(NamedTuple):
    """A run that a tab or the desk has."""

    work: SearchRange
    due_at: float


class Claim(NamedTuple):
    """A tab's result that needs a second machine's."""

    tab: Tab
    found: Searched
    start: int

    def find_withheld(self, other: Searched) -> int | None:
        """Return a hit of `other` that this result lacks. Both begin at the same integer."""
        own = set(Hits.of(self.found.hits).numbers)
        others = Hits.of(other.hits).numbers
        return next((n for n in others if n < self.found.stopped_at and n not in own), None)


class TabRuns(KernelRuns):
    """`accuse` tells the coordinator of a cheat. If it `confirms`, each tab's result is a `Claim`.

    Other threads may read `credit` and `obstacle`.
    """

    def __init__(
        self,
        home: KernelRuns,
        desk: Desk,
        accuse: Accuse,
        clock: Callable[[], float] = time.monotonic,
        confirms: bool = False,
    ) -> None:
        super().__init__()
        home.subscribe(self.wake)
        self.desk = desk
        self.credit: Mapping[str, int] = {}
        self.obstacle = ""
        """Why tabs get no more work."""
        self._home, self._accuse, self._clock = home, accuse, clock
        self._tabs: dict[NodeId, Tab] = {}
        self._banned: dict[NodeId, str] = {}
        self._waiting: dict[RunId, SearchRange] = {}
        self._returned: dict[RunId, SearchRange] = {}
        """Those that wait for home only."""
        self._at_home: dict[RunId, SearchRange] = {}
        self._lent: dict[RunId, LentRun] = {}
        """Each run is in one of these four."""
        self._confirms = confirms
        self._claims: dict[RunId, Claim] = {}
        self._home_rate = 0.0
        self._has_begun = self._is_preparing = False
        self._steps: deque[Callable[[], None]] = deque()
        self._orders: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        threading.Thread(target=self._work_at_desk, name="zlb-desk", daemon=True).start()

    def post(self, step: Callable[[], None]) -> None:
        """For any thread."""
        self._steps.append(step)
        self.wake()

    def count_slots(self) -> int:
        home = self._home.count_slots()
        cores = 0 if self.obstacle else sum(tab.cores for tab in self._tabs.values())
        spare = 1 if cores else 0  # its runs wait
        return max(home, min(home + cores + spare, SLOTS_MAX))

    def find_devices(self) -> DeviceConfig | None:
        return self._home.find_devices()

    def on_event(self, event: Event) -> None:
        if isinstance(event, WorkerAccused) and event.is_browser:
            self.ban(event.node, event.why)
            self._home.count_foreign(-event.again)
            return
        self._home.on_event(event)
        if isinstance(event, JobProgress | JobEnded):
            self.credit = {view.node: view.credit for view in event.workers}
        if isinstance(event, JobProgress):
            self._relieve_late()
            self._assign()

    def run(self, run_id: RunId, work: Work) -> None:
        if not isinstance(work, SearchRange):
            self._home.run(run_id, work)
            return
        if not self._has_begun:  # the user should know at once if the link is of no use
            self._has_begun = True
            self._prepare(work.start)
        if work.device:
            self._home.run(run_id, work)
        else:
            self._waiting[run_id] = work
            self._assign()

    def stop(self, run_id: RunId) -> None:
        lent = self._lent.pop(run_id, None)
        work = lent.work if lent else self._waiting.pop(run_id, None) or self._returned.pop(run_id, None)
        if work is None:
            self._home.stop(run_id)
        else:
            self._end_empty(run_id, work)

    def take(self) -> tuple[RunId, Outcome] | None:
        while self._steps:
            self._steps.popleft()()
        ended = self._home.take()
        if ended is not None:
            self._note_home_rate(*ended)
            ended = ended[0], self._compare_with_home(*ended)
        self._assign()
        return ended or super().take()

    def close(self) -> None:
        self._lent.clear()
        self._orders.put(None)
        self.desk.close()
        self._home.close()

    def join(self, tab: Tab) -> None:
        """An earlier tab of the same name has left."""
        if tab.name in self._banned:
            tab.line.end(_describe_ban(self._banned[tab.name]))
            return
        self._tabs[tab.name] = tab

    def leave(self, tab: Tab) -> None:
        if self._tabs.get(tab.name) is tab:
            del self._tabs[tab.name]
        for run_id in tab.slices:
            if lent := self._lent.pop(run_id, None):
                self._end_empty(run_id, lent.work)
        tab.slices.clear()

    def ban(self, name: NodeId, why: str) -> None:
        self._banned[name] = why
        if len(self._banned) > WORKERS_PER_JOB_MAX:
            del self._banned[next(iter(self._banned))]
        self._claims = {run_id: claim for run_id, claim in self._claims.items() if claim.tab.name != name}
        if tab := self._tabs.get(name):
            self._dismiss(tab, _describe_ban(why))

    def receive(self, tab: Tab, run_id: RunId, busy_ms: float, text: str) -> None:
        """Only the first answer counts. Otherwise a cheat could repeat it until the check draws a good part."""
        sent = tab.slices.pop(run_id, None)
        if sent is None or run_id not in self._lent:
            return
        now = self._clock()
        self._lent[run_id] = self._lent[run_id]._replace(due_at=now + REVIEW_LATE_S)
        claimed_s = max(busy_ms, 1) * MS / SECOND  # browsers round their clocks
        conclude = partial(self._conclude, tab, run_id, sent.start, claimed_s, now - sent.sent_at)

        def review() -> None:
            self.post(partial(conclude, self.desk.review(sent.cut, text) if run_id in self._lent else None))

        tab.unreviewed += 1
        self._orders.put(review)

    def _conclude(
        self, tab: Tab, run_id: RunId, start: int, claimed_s: float, elapsed_s: float, verdict: Verdict | None
    ) -> None:
        """There is no verdict if the run was stopped or late before its review."""
        tab.unreviewed -= 1
        if isinstance(verdict, Caught):
            self._catch(tab, verdict.why)
        elif isinstance(verdict, Unusable):
            self._give_up(verdict)
        lent = self._lent.pop(run_id, None)
        if lent is None:
            return
        if tab.name in self._banned:
            self._end_empty(run_id, lent.work)
        elif isinstance(verdict, Searched):
            count = verdict.stopped_at - start
            tab.rate = count / claimed_s
            busy_ns = self._estimate_busy_ns(count, claimed_s, elapsed_s)
            result = Claim(tab, verdict._replace(busy_ns=busy_ns, author=tab.name), start)
            if self._confirms and count:
                self._weigh(run_id, lent.work, result)
            else:
                self._accept(run_id, lent.work, result.found)
        else:
            self._returned[run_id] = lent.work

    def _weigh(self, run_id: RunId, work: SearchRange, second: Claim) -> None:
        """Accept what two tabs agree on. Otherwise the run waits, with the result of a tab that was not caught."""
        claims = [second]
        if first := self._claims.pop(run_id, None):
            self._check_claim(first, second.found)
            self._check_claim(second, first.found)
            claims.append(first)
        honest = [claim for claim in claims if claim.tab.name not in self._banned]
        if len(honest) == 2:
            self._accept(
                run_id, work, min((claim.found for claim in honest), key=lambda found: found.stopped_at)
            )
        elif honest:
            self._claims[run_id] = honest[0]
            self._waiting[run_id] = work._replace(stop=honest[0].found.stopped_at)
        else:
            self._end_empty(run_id, work)

    def _compare_with_home(self, run_id: RunId, outcome: Outcome) -> Outcome:
        """Return home's outcome. A tab that has claimed the same gets the credit."""
        claim = self._claims.pop(run_id, None)
        if claim is None or not isinstance(outcome, Searched):
            return outcome
        self._check_claim(claim, outcome)
        if claim.tab.name in self._banned:
            return outcome
        # The tab's hits are confirmed, so one that home lacks shows that home has skipped it.
        proven = Hits.of(claim.found.hits).within([(0, outcome.stopped_at)])
        self.repeated += outcome.stopped_at - claim.start
        return outcome._replace(hits=proven, author=claim.tab.name)

    def _check_claim(self, claim: Claim, other: Searched) -> None:
        if (n := claim.find_withheld(other)) is not None:
            self._catch(claim.tab, f"did not report the hit {n}")

    def _catch(self, tab: Tab, why: str) -> None:
        if tab.name not in self._banned:
            self.ban(tab.name, why)
            self._accuse(tab.name, why)

    def _accept(self, run_id: RunId, work: SearchRange, found: Searched) -> None:
        self._claims.pop(run_id, None)
        self._home.count_foreign(found.stopped_at - work.start)
        self._end(run_id, found)

    def _estimate_busy_ns(self, count: int, claimed_s: float, elapsed_s: float) -> int:
        """The worker sizes all runs by these times. So no tab may seem slower than home, or faster than it has been."""
        busy_s = max(min(claimed_s, elapsed_s), elapsed_s * (1 - WAITING_SHARE_MAX))
        if self._home_rate:
            busy_s = min(busy_s, count / self._home_rate)
        return int(busy_s * SECOND)

    def _note_home_rate(self, run_id: RunId, outcome: Outcome) -> None:
        work = self._at_home.pop(run_id, None)
        if work and isinstance(outcome, Searched) and outcome.busy_ns and outcome.stopped_at > work.start:
            self._home_rate = (outcome.stopped_at - work.start) * SECOND / outcome.busy_ns

    def _assign(self) -> None:
        """Give runs to whoever has the least to do for each core, and in a tie to home."""
        while self._returned or self._waiting:
            home_load = len(self._at_home) / max(self._home.count_slots(), 1)
            has_room = home_load < RUNS_PER_CORE
            able = [
                one
                for one in self._tabs.values()
                if one.load < RUNS_PER_CORE and self._choose_run(one) is not None
            ]
            tab = min(able, key=lambda one: one.load, default=None)
            if self._returned and has_room:
                self._start_at_home(self._returned)
            elif not self._waiting:
                return
            elif tab and tab.load < home_load and self._lend(tab):
                continue
            elif has_room:
                self._start_at_home(self._waiting)
            else:
                return

    def _start_at_home(self, runs: dict[RunId, SearchRange]) -> None:
        run_id = min(runs, key=lambda one: runs[one].start)
        self._at_home[run_id] = work = runs.pop(run_id)
        self._home.run(run_id, work)

    def _choose_run(self, tab: Tab) -> RunId | None:
        """Return the highest waiting run that a tab may search, or rather one whose claim it can confirm."""
        own = {
            run_id
            for run_id, claim in self._claims.items()
            if claim.tab.host == tab.host or claim.tab.name == tab.name
        }
        return max(
            self._waiting.keys() - own,
            key=lambda one: (one in self._claims, self._waiting[one].start),
            default=None,
        )

    def _lend(self, tab: Tab) -> bool:
        """Send a waiting run to a tab, unless there is no program for it."""
        if self.obstacle:
            return False
        run_id = self._choose_run(tab)
        assert run_id is not None
        work = self._waiting[run_id]
        count = min(int(tab.rate * SLICE_S) + 1 if tab.rate else FIRST_COUNT, COUNT_MAX)
        try:
            cut = self.desk.cut(work._replace(stop=min(work.stop, work.start + count)))
        except Exception as error:  # noqa: BLE001 - see `_describe_error`
            self._give_up(_describe_error(error))
            return False
        if cut is None:
            self._prepare(work.start)
            return False
        now = self._clock()
        self._lent[run_id] = LentRun(self._waiting.pop(run_id), now + LATE_S)
        tab.slices[run_id] = SentSlice(cut, work.start, now)
        tab.line.send_run(run_id, cut.fields)
        return True

    def _prepare(self, n: int) -> None:
        if not self._is_preparing:
            self._is_preparing = True
            self._orders.put(lambda: self.post(partial(self._on_prepared, self.desk.prepare(n))))

    def _on_prepared(self, refusal: Unusable | None) -> None:
        self._is_preparing = False
        if refusal is not None:
            self._give_up(refusal)

    def _give_up(self, refusal: Unusable) -> None:
        if not self.obstacle:
            self.obstacle = humanize.clip(humanize.text(refusal.why))
            log.warning("browsers cannot help, and the search goes on without them: %s", self.obstacle)

    def _relieve_late(self) -> None:
        now = self._clock()
        for run_id, lent in list(self._lent.items()):
            if now >= lent.due_at:
                self._returned[run_id] = self._lent.pop(run_id).work
        for tab in list(self._tabs.values()):
            if any(now - sent.sent_at >= STALL_S for sent in tab.slices.values()):
                self._dismiss(tab, STALLED, retry=True)  # the page then replaces its workers

    def _dismiss(self, tab: Tab, reason: str, retry: bool = False) -> None:
        tab.line.end(reason, retry)
        self.leave(tab)

    def _end_empty(self, run_id: RunId, work: SearchRange) -> None:
        self._claims.pop(run_id, None)
        self._end(run_id, Searched(work.start, (), 0))

    def _work_at_desk(self) -> None:
        while order := self._orders.get():
            try:
                order()
            except Exception as error:  # noqa: BLE001 - see `_describe_error`
                self.post(partial(self._give_up, _describe_error(error)))


def _describe_error(error: Exception) -> Unusable:
    """The user is warned of any failure of a desk. The search needs no browsers, so it must not end."""
    return Unusable(f"an internal error ({error!r:.200})")


def _describe_ban(why: str) -> str:
    return f"This browser is banned from the search: it {why}."
