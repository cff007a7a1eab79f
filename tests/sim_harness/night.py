"""One night of long calls on ten unequal peers, with reboots, pauses, outages and one broken peer.

The program's side is the product's own, from `SingleCall` through `BatchTracker` to `CallScheduler`. Each peer is a
`CallHost`. All their timers are those of production. Workers are modelled, and so are links: heartbeats would make a
night take many minutes, and the scenario `calls` covers them. A link is lost and redialled after production's delays.
"""

import hashlib
import heapq
import itertools
import math
import pickle
import random
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from unittest.mock import Mock

from tests.sim_harness.call_hosts import CheckedHost
from tests.sim_harness.scenario import ScenarioFailure, ScenarioOutcome
from tests.support.one_account import in_one_account
from zlb.calls.client.call_queue import CallQueue, Runner
from zlb.calls.client.options import Options
from zlb.calls.client.single_call import SingleCall
from zlb.calls.exchange.results import describe_error, pack_values
from zlb.calls.packing.call_batch import NO_PROGRAM
from zlb.calls.runners.batch_tracker import BatchTracker
from zlb.calls.runners.peer_options import PeerRunOptions
from zlb.core.config import WIDE_LINKS
from zlb.core.effects import Effect, Emit, Send
from zlb.core.limits import MS, SECOND
from zlb.core.timers import NEVER
from zlb.nodes.call_submitter import CallSubmitter
from zlb.protocols.calls.events import CallsNotice, CallsWait
from zlb.protocols.calls.host.call_host import CallHost
from zlb.protocols.calls.host.driver import DiscardSession, StartBatches, StopBatches, ThrottleSession
from zlb.protocols.calls.scheduler_config import RunSigner, SchedulerConfig
from zlb.sim.engine.faults import stream
from zlb.wire.call_batches import Finished, Recalled, RunSetup
from zlb.wire.call_messages import BatchEnded

MINUTE = 60 * SECOND
CALLS = 2000
SLOTS = 2, 2, 4, 4, 4, 8, 8, 16, 16, 32
LATENCY_NS = 50 * MS
PEER_FAULTS = {"pause": 10, "outage": 6, "reboot": 3, "crash": 2}
"""With their weights. A reboot begins with SIGTERM."""
PEER_FAULT_NS, SHARED_FAULT_NS = 90 * MINUTE, 180 * MINUTE
"""The mean time between faults of each peer, and between outages of the submitter and of the relay."""
OUTAGES_S = 15, 60, 200, 480
PEER_OUTAGES_S = *OUTAGES_S, 900
NIGHT_NS_MAX = 48 * 60 * MINUTE
WASTE_MAX = 0.1
SUBMITTER, RELAY = "s", "relay"


@dataclass(frozen=True, slots=True)
class NightOutcome(ScenarioOutcome):
    failed: int
    wrong: int
    crashed_share: float
    wasted_share: float
    """Of all computing: what crashes have destroyed, and what else has given no accepted result."""
    notices: list[str]

    def details(self) -> list[str]:
        shares = f"crashed={self.crashed_share:.1%} wasted={self.wasted_share:.1%}"
        return [f"failed={self.failed} wrong={self.wrong}", shares]


def run(seed: int, calls: int = CALLS) -> NightOutcome:
    """Simulate one night. Raise `ScenarioFailure` if a call fails or is wrong, or too much is wasted."""
    outcome = Night(seed, calls).simulate()
    if outcome.failed or outcome.wrong or outcome.wasted_share > WASTE_MAX:
        raise ScenarioFailure("\n".join([f"seed {outcome}", *outcome.notices[-40:]]))
    return outcome


class SimulatedRunner(Runner):
    """A runner like `PeerRunner`, which is its own `NodeAccess` without a thread and sockets."""

    is_remote = True
    failure = ""

    def __init__(self, night: Night, feed: Callable) -> None:
        self._night = night
        self._batches = BatchTracker(self, feed, lambda stream, data: None, PeerRunOptions())
        config = SchedulerConfig(RunSigner(bytes(32), lambda data: bytes(64), "3.11"))
        self.node = in_one_account(
            CallSubmitter(SUBMITTER, 1, [], config, self._batches.take, stream(night.seed, "submitter"))
        )
        self.scheduler = self.node.calls

    @property
    def slots(self) -> int:
        return self.scheduler.count_slots()

    def explain_misfit(self, needs) -> str:
        return self.scheduler.peers.explain_misfit(needs)

    def kick(self) -> None:
        self._batches.kick()

    def stop(self, batch, running: bool = True) -> None:
        self._batches.stop(batch, running)

    def call(self, step: Callable[[int], list[Effect]]) -> None:
        self._night.after(0, self.step, step)

    def step(self, act: Callable[[int], list[Effect] | None]) -> None:
        night = self._night
        effects = act(night.now)
        if effects is None:
            effects = self.node.dispatch(night.now)
        for effect in effects:
            match effect:
                case Send(to, message):
                    night.peers[to].carry(self._deliver, to, message)
                case Emit(CallsNotice(text) | CallsWait(text)):
                    night.notices.append(text)
                case Emit(event):
                    self._batches.on_event(event)
        if any(type(effect) is Emit for effect in effects):  # most steps of a night are idle ticks and probes
            self.scheduler.validate_state()

    def _deliver(self, to: str, message: object) -> None:
        peer = self._night.peers[to]
        peer.step(lambda now: peer.host.on_message(now, SUBMITTER, message))

    def close(self) -> None: ...


@dataclass(eq=False)
class Work:
    item: int
    needed_ns: int
    done_ns: int = 0
    since: int = NEVER
    """Since when it has been computing; NEVER while it is frozen."""


class SimulatedPeer:
    """A machine with its workers and its link. Batches are known by run and number."""

    def __init__(self, night: Night, name: str, slots: int, speed: float, is_relayed: bool) -> None:
        self.night, self.name, self.slots, self.speed = night, name, slots, speed
        self.needs = {name, SUBMITTER, *([RELAY] if is_relayed else [])}
        """What must be online for its link to work."""
        self.is_broken = self.is_linked = False
        self.host: CallHost | None = None
        self.due_at = NEVER
        self.waiting: dict[tuple[int, int], int] = {}
        self.running: dict[tuple[int, int], Work] = {}
        self.frozen: set[int] = set()

    # -- the machine and its link

    def boot(self) -> None:
        rng = stream(self.night.seed, f"{self.name}/{self.night.now}")
        self.host = CheckedHost(self.name, self.slots, rng)
        self.watch_link()

    def halt(self, is_crash: bool) -> None:
        night = self.night
        for work in self.running.values():
            self._account(work)
            night.crashed_ns += work.done_ns if is_crash else 0
        if not is_crash and self.is_linked and self.is_reachable:  # its goodbye arrives
            self.is_linked = False
            night.runner.step(lambda now: night.runner.scheduler.on_gone(now, self.name))
        self.host, self.due_at = None, NEVER
        self.waiting, self.running, self.frozen = {}, {}, set()
        self.watch_link()

    @property
    def is_reachable(self) -> bool:
        return self.host is not None and self.needs.isdisjoint(self.night.offline)

    def watch_link(self) -> None:
        delay_ns = WIDE_LINKS.hello_ns_max if self.is_reachable else WIDE_LINKS.silence_ns
        self.night.after(delay_ns, self._update_link)

    def _update_link(self) -> None:
        if self.is_linked != self.is_reachable:
            self.is_linked = self.is_reachable
            self.step(lambda now: self.host.on_link(now, SUBMITTER, self.is_linked))
            scheduler = self.night.runner.scheduler
            tell = scheduler.on_linked if self.is_linked else scheduler.on_silent
            self.night.runner.step(lambda now: tell(now, self.name))

    def carry(self, deliver: Callable, *arguments: object) -> None:
        """Send something over the link, in either direction."""
        if self.is_linked and self.is_reachable:
            self.night.after(LATENCY_NS, deliver, *arguments)

    def step(self, act: Callable[[int], list[Effect]]) -> None:
        if self.host is None:
            return
        for effect in act(self.night.now):
            if isinstance(effect, Send):
                self.carry(self._deliver, effect.message)
            else:
                self._perform(effect.event)
        self.due_at = self.host.deadline()

    def _deliver(self, message: object) -> None:
        runner = self.night.runner
        runner.step(lambda now: runner.scheduler.on_message(now, self.name, message))

    # -- the workers

    def _perform(self, event: object) -> None:
        match event:
            case StartBatches(run, batches):
                for _, batch in batches:
                    [(self.waiting[run, batch.number],)], _ = pickle.loads(batch.tail)
            case StopBatches(run, recall):
                for key in [(run, number) for number in recall.numbers]:
                    if self.waiting.pop(key, None) is not None:
                        self._report(key, Recalled())
                    elif recall.running and key in self.running:
                        self._end(key)
            case ThrottleSession(run, is_suspended):
                (self.frozen.add if is_suspended else self.frozen.discard)(run)
                for key, work in self.running.items():
                    self._account(work)
                    self._continue(key, work)
            case DiscardSession(run):
                self.waiting = {key: item for key, item in self.waiting.items() if key[0] != run}
                for key in [key for key in self.running if key[0] == run]:
                    self._account(self.running.pop(key))
        self._start_waiting()

    def _start_waiting(self) -> None:
        for key in [key for key in self.waiting if key[0] not in self.frozen][
            : self.slots - len(self.running)
        ]:
            item = self.waiting.pop(key)
            needed_ns = 20 * MS if self.is_broken else int(self.night.durations_ns[item] / self.speed)
            self.running[key] = Work(item, needed_ns)
            self._continue(key, self.running[key])

    def _continue(self, key: tuple[int, int], work: Work) -> None:
        def finish(since: int) -> None:
            if self.running.get(key) is work and work.since == since:
                self._end(key)
                self._start_waiting()

        if key[0] not in self.frozen:
            work.since = self.night.now
            self.night.after(work.needed_ns - work.done_ns, finish, work.since)

    def _account(self, work: Work) -> None:
        spent_ns = max(0, self.night.now - work.since)
        work.done_ns += spent_ns
        work.since = NEVER
        self.night.computed_ns += spent_ns

    def _end(self, key: tuple[int, int]) -> None:
        """Every third call catches the interrupt, and returns what it has so far."""
        work = self.running.pop(key)
        self._account(work)
        is_complete = work.done_ns == work.needed_ns
        if is_complete and self.is_broken:
            results = pack_values([None], {0: describe_error(OSError("no mount"))})
            self._report(key, Finished(results, work.done_ns, failed=1, last_error="OSError: no mount"))
        elif is_complete or work.item % 3 == 0:
            results = pack_values([(work.item, is_complete, work.done_ns)], {})
            self._report(key, Finished(results, work.done_ns, done=1))
        else:
            self._report(key, Finished(b"", work.done_ns, interrupted=True))

    def _report(self, key: tuple[int, int], outcome: Finished | Recalled) -> None:
        host, report = self.host, (key[0], BatchEnded(key[1], outcome), None)
        self.night.after(
            MS, self.step, lambda now: host.on_reports(now, [report]) if self.host is host else []
        )


class Night:
    def __init__(self, seed: int, calls: int) -> None:
        self.seed = seed
        self.now = self.computed_ns = self.crashed_ns = 0
        self.notices: list[str] = []
        self.offline: set[str] = set()
        self._faults: Counter[str] = Counter()
        self._events: list[tuple[int, int, Callable, tuple]] = []
        self._order = itertools.count()
        rng = stream(seed, "night")
        self.durations_ns = [rng.randint(MINUTE, 60 * MINUTE) for _ in range(calls)]
        self.peers = {
            f"p{number}": SimulatedPeer(self, f"p{number}", slots, rng.uniform(0.7, 1.5), number % 2 == 1)
            for number, slots in enumerate(SLOTS)
        }
        rng.choice(list(self.peers.values())[:-3]).is_broken = True
        program = Mock(setup=RunSetup(), places={}, reports=None)
        program.capture = program.extend = lambda *_: NO_PROGRAM
        self.queue = CallQueue(self._start_runner, program)

    def _start_runner(self, feed: Callable, _on_output: object) -> SimulatedRunner:
        self.runner = SimulatedRunner(self, feed)
        return self.runner

    def after(self, delay_ns: int, act: Callable, *arguments: object) -> None:
        heapq.heappush(self._events, (self.now + delay_ns, next(self._order), act, arguments))

    def simulate(self) -> NightOutcome:
        options = Options(wait=math.inf)  # as in a map with a checkpoint
        futures = [
            SingleCall(self.queue, options, abs, (item,), {}).future for item in range(len(self.durations_ns))
        ]
        for peer in self.peers.values():
            peer.boot()
            self._plan(PEER_FAULT_NS, self._strike_peer, peer, stream(self.seed, f"faults/{peer.name}"))
        for name in (SUBMITTER, RELAY):
            self._plan(SHARED_FAULT_NS, self._strike_shared, name, stream(self.seed, f"faults/{name}"))
        unfinished = futures.copy()
        while unfinished and self.now < NIGHT_NS_MAX:
            self._run_until(self.now + MINUTE)
            unfinished = [future for future in unfinished if not future.done()]
        results = [
            (item, *future.result())
            for item, future in enumerate(futures)
            if future.done() and not future.exception()
        ]
        self.queue.shutdown(wait=False, cancel_waiting=True, cancel_running=True)
        self.queue._close()  # else the interpreter would wait for calls that a failed night has left
        useful_ns = sum(done_ns for *_, is_complete, done_ns in results if is_complete)
        return NightOutcome(
            self.seed,
            hashlib.blake2b(repr(results).encode(), digest_size=8).hexdigest(),
            next(self._order),
            self.now,
            self._faults,
            failed=len(futures) - len(results),
            wrong=sum(item != returned or not is_complete for item, returned, is_complete, _ in results),
            crashed_share=self.crashed_ns / self.computed_ns,
            wasted_share=(self.computed_ns - useful_ns - self.crashed_ns) / self.computed_ns,
            notices=self.notices,
        )

    def _run_until(self, end: int) -> None:
        scheduler = self.runner.scheduler
        while self.now < end:
            peer = min(self.peers.values(), key=lambda peer: peer.due_at)
            event_at, tick_at = self._events[0][0], scheduler.deadline()
            self.now = max(self.now, min(event_at, tick_at, peer.due_at))
            if event_at <= self.now:
                _, _, act, arguments = heapq.heappop(self._events)
                act(*arguments)
            elif tick_at <= self.now:
                self.runner.step(scheduler.on_tick)
            else:
                peer.step(peer.host.on_tick)

    # -- faults

    def _plan(self, mean_ns: int, strike: Callable, target: object, rng: random.Random) -> None:
        """Strike again and again. `strike` returns how long its fault lasts."""

        def act() -> None:
            self.after(strike(target, rng), self._plan, mean_ns, strike, target, rng)

        self.after(int(rng.expovariate(1 / mean_ns)), act)

    def _strike_shared(self, name: str, rng: random.Random) -> int:
        self._faults[f"outage of {name}"] += 1
        return self._cut(name, rng.choice(OUTAGES_S) * SECOND)

    def _strike_peer(self, peer: SimulatedPeer, rng: random.Random) -> int:
        [fault] = rng.choices(list(PEER_FAULTS), list(PEER_FAULTS.values()))
        self._faults[fault] += 1
        if fault == "outage":
            return self._cut(peer.name, rng.choice(PEER_OUTAGES_S) * SECOND)
        if fault == "pause":
            away_ns = rng.randint(3 * MINUTE, 60 * MINUTE)
            peer.step(lambda now: peer.host.on_pause(now, "it is resting: in use"))
            self.after(away_ns, peer.step, lambda now: peer.host.on_pause(now, ""))
            return away_ns
        if fault == "reboot":
            peer.step(peer.host.on_stop)
        self.after(SECOND, peer.halt, fault == "crash")
        away_ns = rng.randint(MINUTE, 5 * MINUTE)
        self.after(away_ns, peer.boot)
        return away_ns

    def _cut(self, name: str, away_ns: int) -> int:
        def toggle() -> None:
            self.offline ^= {name}
            for peer in self.peers.values():
                peer.watch_link()

        toggle()
        self.after(away_ns, toggle)
        return away_ns
