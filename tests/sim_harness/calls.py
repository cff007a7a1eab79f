"""Python calls on real `Peer` and `CallSubmitter` nodes under faults. Worker pools and the program are modelled."""

import itertools
import random
from collections import Counter, deque
from collections.abc import Container
from dataclasses import dataclass, field
from functools import partial

from tests.sim_harness.call_hosts import ModelDriver
from tests.sim_harness.fault_mixes import draw_faults
from tests.sim_harness.scenario import ScenarioOutcome, report_failure
from zlb.core.config import PeerConfig, WorkerConfig
from zlb.core.events import FunctionsAnswered
from zlb.core.labels import has_alternatives
from zlb.core.limits import MS, NO_PEER_NS_MAX, SECOND
from zlb.nodes.call_submitter import CallSubmitter
from zlb.nodes.peer import Peer
from zlb.protocols.calls.attempts import (
    CRASHED,
    MACHINE_LEFT,
    RAISED,
    RETURNED,
    AttemptRecord,
    History,
    choose_slots_percent,
    count_retries_left,
    may_move,
    should_repeat,
)
from zlb.protocols.calls.call_attempt import AttemptOptions, CallAttempt
from zlb.protocols.calls.events import (
    AttemptEnded,
    AttemptMoved,
    CallsNotice,
    CallsWait,
    DataReceived,
    ResultsDropped,
    TransferAwaited,
)
from zlb.protocols.calls.host.driver import (
    DiscardSession,
    StartBatches,
    StopBatches,
    ThrottleSession,
    UpdateBlobs,
)
from zlb.protocols.calls.result_part import ResultPart
from zlb.protocols.calls.scheduler_config import RunSigner, SchedulerConfig, SchedulerDriver
from zlb.sim.engine.cpu import Cpu
from zlb.sim.engine.faults import Faults, stream
from zlb.sim.engine.world import SimulatedMachine, World, WorldObserver
from zlb.wire.call_batches import PEER_LEFT, Died, Finished, Recalled, RunSetup
from zlb.wire.call_messages import (
    BatchEnded,
    BlobNearby,
    BlobPiece,
    BlobStored,
    CallBatch,
    CallOutput,
    ReleaseBlobs,
)

SLOTS = 2
MEMORY = 1000
GPUS = "0", "1"
SETUPS = RunSetup(), RunSetup(depth=1)
SIGNER = RunSigner(bytes(32), lambda data: bytes(64), "3.11")


class Data:
    """With an `origin` it has the content of that result."""

    is_streamed = is_lent = is_being_named = False
    cache_name = holder = b""
    location = "here"

    def __init__(self, number: int, size: int, origin: ResultPart | None = None) -> None:
        self.id, self.size, self.origin = number, size, origin
        self.byte = (origin.result if origin else number) % 256

    def to_bytes(self) -> bytes:
        return bytes([self.byte]) * self.size

    def read(self, offset: int, size: int) -> memoryview:
        return memoryview(bytes([self.byte]) * max(0, min(size, self.size - offset)))


FUNCTION = Data(1, 100)


@dataclass(eq=False)
class Call:
    duration_ns: int
    retries: int
    argument: Data = FUNCTION
    result_bytes: int = 0
    cores: int = 0
    memory: int = 0
    gpus: int = 0
    labels: tuple[str, ...] = ()
    uses: int = 0
    """The memory that it really takes. It is killed if that is not free."""
    expected_ns: int = 0
    """What the program expects instead of `duration_ns`."""
    fails_on: Container[str] = ()
    """The peers on which it raises an exception."""
    wait_ns: int = NO_PEER_NS_MAX
    may_hold: bool = True
    history: History = ()
    has_journal: bool = False
    shown_on: str = ""
    """Where its journal shows it as running."""
    where: str = ""
    attempts: int = 0
    starts: int = 0
    outcome: object = None


@dataclass
class Pool:
    """The workers of one peer process. Batches are known by run and number."""

    node: Peer
    driver: ModelDriver
    waiting: list[tuple[int, int]] = field(default_factory=list)
    running: list[tuple[int, int]] = field(default_factory=list)
    blobs: dict[tuple[int, int], bytes] = field(default_factory=dict)
    suspended: set[int] = field(default_factory=set)
    depths: dict[int, int] = field(default_factory=dict)
    """By run."""
    devices: dict[int, tuple[str, ...]] = field(default_factory=dict)
    """By batch."""


def draw_calls(rng: random.Random, count: int) -> list[Call]:
    arguments = [FUNCTION] * 8 + [Data(2, 70_000), Data(3, 1_200_000)]
    return [
        Call(
            rng.choice([1, 20, 20, 500, 9000]) * MS,
            rng.choice([0, 1, 99]),
            rng.choice(arguments),
            rng.choice([0, 0, 0, 20_000]),
            has_journal=number % 2 == 0,
        )
        for number in range(count)
    ]


def run(seed: int) -> ScenarioOutcome:
    """Simulate one program under faults. Raises `ScenarioFailure` if a check fails."""
    calls = draw_calls(random.Random(seed), 60)
    scenario = CallsScenario(seed, calls, draw_faults(seed), siblings=seed % 4)
    with report_failure(scenario.world):
        scenario.cause_chaos()
        scenario.finish()
        assert all(isinstance(call.outcome, Finished) for call in calls if call.retries == 99)
    return ScenarioOutcome.from_world(scenario.world)


class CallsScenario(WorldObserver):
    """The program "s" runs `calls`. Programs that are added later take from the same list."""

    def __init__(
        self,
        seed: int,
        calls: list[Call],
        faults: Faults | None = None,
        peers: int = 3,
        siblings: int = 0,
        slots: int = SLOTS,
    ) -> None:
        self.slots = slots
        self.config = SchedulerConfig(SIGNER)
        self.driver = SchedulerDriver()
        """Of the programs. Set these two before the first step."""
        self.slowness: dict[str, int] = {}
        """How many times as long calls take on these peers."""
        self.memory: dict[str, int] = {}
        """Of the peers that have not `MEMORY`. Set it before the first step."""
        self.gpus: dict[str, tuple[str, ...]] = {}
        """The same for `GPUS`."""
        self.failure_ns = MS
        """How long a call takes to raise an exception."""
        self.full_disks: list[str] = []
        self.feeding = ""
        """If set, the only program that takes further calls."""
        self.calls, self.world = calls, World(seed, faults, self._on_event)
        self.world.observer = self
        self.pools: dict[str, Pool] = {}
        self.broken: list[str] = []
        """Peers that cannot load the function."""
        self.siblings = siblings
        """The number of peers, from the first, that share a machine."""
        self.transferred_bytes = 0
        """Of large blobs, to all peers."""
        self.reasons: list[str] = []
        self.answers: list[FunctionsAnswered] = []
        self._queue, self._left = deque(calls), len(calls)
        self._numbers = itertools.count(1)
        self._attempts: dict[int, Call] = {}
        self._counts: Counter[tuple[str, int]] = Counter()
        self.peers = [f"p{number}" for number in range(peers)]
        self.endpoints = endpoints = [f"tcp://{name}:1" for name in self.peers]
        for name, endpoint in zip(self.peers, endpoints, strict=True):
            self.world.add(name, partial(self._boot, name, endpoint, endpoints[:1]), self._make_cpu, endpoint)
        self.add_program("s")

    def add_program(self, name: str, depth: int = 0) -> None:
        def feed(ahead_ns: int) -> CallAttempt | None:
            return self._feed(SETUPS[depth], ahead_ns) if self.feeding in ("", name) else None

        def boot(incarnation: int, _: object, rng: random.Random) -> CallSubmitter:
            return CallSubmitter(
                name,
                incarnation,
                self.endpoints,
                self.config,
                feed,
                rng,
                self.driver,
            )

        self.world.add(name, boot, self._make_cpu, crashes=False)

    def after_step(self, machine: SimulatedMachine) -> None:
        if isinstance(machine.node, Peer | CallSubmitter):
            machine.node.calls.validate_state()

    def submit(self, calls: list[Call], program: str = "s") -> None:
        self.calls += calls
        self._queue += calls
        self._left += len(calls)
        self.world.call(self.world.now, program, CallSubmitter.dispatch)

    def list_running(self, name: str, depth: int = 0) -> list[Call]:
        """Return the calls that use the cores of a peer now."""
        pool = self.pools[name]
        return [
            self._attempts[number]
            for run, number in pool.running
            if run not in pool.suspended and pool.depths[run] == depth
        ]

    def count_gpu_use(self, name: str) -> Counter[str]:
        """Return the amounts that calls have of each device, including frozen calls."""
        pool, used = self.pools[name], Counter[str]()
        for _, number in pool.running:
            if amount := self._attempts[number].gpus:
                used.update(dict.fromkeys(pool.devices[number], amount // len(pool.devices[number])))
        return used

    def _make_cpu(self) -> Cpu:
        return Cpu(self.slots, 1.0, {})

    def finish(self) -> None:
        """Heal all faults, and check that every call ends and that no attempt went uncounted."""
        self.world.end_faults()
        self.isolate("")
        if self._left:
            self.world.run(self.world.now + 600 * SECOND)
        for call in self.calls:
            assert call.outcome is not None, call
            departures = (
                sum(attempt.outcome is MACHINE_LEFT for attempt in call.history) if call.retries else 0
            )
            assert call.starts <= call.attempts <= call.retries + 1 + departures, call

    def isolate(self, name: str) -> None:
        self.world.network.is_cut = lambda *ends: name in ends

    def cause_chaos(self) -> None:
        world, rng = self.world, stream(self.world.seed, "chaos")
        for _ in range(6):
            world.run(world.now + rng.randrange(8 * SECOND))
            name = rng.choice(["s", *self.peers])
            match rng.randrange(4):
                case 0:
                    self.isolate(name)
                case 1:
                    world.machines[name].paused_until = world.now + rng.randrange(20 * SECOND)
                case 2 if name != "s":
                    world.call(world.now, name, lambda node, now: node.on_rest(now, "in use"))
                    world.call(world.now + 25 * SECOND, name, lambda node, now: node.on_resume(now))
                case 3 if name != "s" and world.machines[name].node:
                    world.crash(world.machines[name])

    def _boot(
        self, name: str, listen: str, others: list[str], incarnation: int, _: object, rng: random.Random
    ) -> Peer:
        config = PeerConfig(
            worker=WorkerConfig(slots=self.slots),
            measure_kernel="",
            memory=self.memory.get(name, MEMORY),
            gpus=self.gpus.get(name, GPUS),
            names=(name,),
        )
        driver = ModelDriver(
            machine=b"shared" if name in self.peers[: self.siblings] else b"",
            list_running=lambda run: [number for owner, number in pool.running if owner == run],
        )
        node = Peer(name, incarnation, listen, "", others, config, rng, {}, call_driver=driver)
        pool = self.pools[name] = Pool(node, driver)
        return node

    def _feed(self, setup: RunSetup, ahead_ns: int) -> CallAttempt | None:
        if not self._queue:
            return None
        call = self._queue[0]
        may_prefetch = call.retries and not (call.attempts or call.cores or call.memory or call.gpus)
        may_prefetch = may_prefetch and not has_alternatives(call.labels)
        cost_ns = (call.expected_ns or call.duration_ns) if may_prefetch else 0
        if ahead_ns and not 0 < cost_ns <= ahead_ns:
            return None
        number = next(self._numbers)
        self._attempts[number] = self._queue.popleft()
        is_last = not count_retries_left(call.history, call.retries)
        needs = (
            call.memory,
            0,
            cost_ns,
            call.cores,
            choose_slots_percent(call.history, is_last),
        )
        batch = CallBatch(
            number,
            1,
            (FUNCTION.id,),
            (),
            b"",
            (call.argument.id,),
            *needs,
            (),
            call.gpus,
            call.labels,
            call.has_journal,
        )
        options = AttemptOptions(
            is_last=is_last,
            may_move=may_move(call.history, call.retries),
            may_hold=call.may_hold,
            wait_ns=call.wait_ns,
            awaits_newcomer=bool(call.gpus or call.labels) and call.wait_ns != NO_PEER_NS_MAX,
        )
        blobs = FUNCTION, call.argument
        reused = [call.argument] if call.argument.origin else []
        return CallAttempt(batch, blobs, setup, (), options, 1, len(self._queue), call.history, reused=reused)

    def _on_event(self, name: str, event: object) -> None:
        pool = self.pools.get(name)
        match event:
            case AttemptEnded():
                self._on_ended(name, event)
            case AttemptMoved(number, node):
                assert not node or self._counts["started", number], f"batch {number} is only queued"
                self._attempts[number].shown_on = node
            case DataReceived(_, CallOutput(number)):
                self._count_once("printed", number)
            case DataReceived(_, piece):
                self._counts["received", piece.blob] += len(piece.data)
            case ResultsDropped(_, blob) if blob:
                self._count_once("dropped", blob)
            case FunctionsAnswered():
                self.answers.append(event)
            case CallsWait(reason) | CallsNotice(reason):
                self.reasons.append(reason)
            case UpdateBlobs(_, ReleaseBlobs()) | TransferAwaited():
                pass
            case UpdateBlobs(run, change):
                self._store(name, run, change)
            case StartBatches(run, batches, _, devices):
                pool.devices |= devices
                pool.waiting += [(run, batch.number) for _, batch in batches]
                pool.depths[run] = batches[0][0].depth
            case ThrottleSession(run, is_suspended):
                (pool.suspended.add if is_suspended else pool.suspended.discard)(run)
            case StopBatches(run, recall):
                for key in ((run, number) for number in recall.numbers):
                    if key in pool.waiting:
                        pool.waiting.remove(key)
                        self._end_after(0, name, key, Recalled())
                    elif recall.running:
                        self._end_after(MS, name, key, Finished(b"", 0, interrupted=True))
            case DiscardSession(run):
                pool.waiting = [key for key in pool.waiting if key[0] != run]
                pool.running = [key for key in pool.running if key[0] != run]
        if pool:
            self._start_waiting(name, pool)

    def _store(self, name: str, run: int, change: object) -> None:
        pool, key = self.pools[name], (run, change.blob)
        if isinstance(change, BlobNearby):
            owner, owners_run, size = change.location.split()
            data = self.pools[owner].blobs.get((int(owners_run), change.blob), b"")
            pool.blobs[key] = data if len(data) == int(size) else b""  # else the owner has restarted
        else:
            pool.blobs[key] = (pool.blobs[key] if getattr(change, "offset", 0) else b"") + change.data
            if not (isinstance(change, BlobPiece) and change.is_last):
                return
            self.transferred_bytes += change.size
        stored = BlobStored(change.blob, f"{name} {run} {len(pool.blobs[key])}" if pool.blobs[key] else "")
        self.world.call(
            self.world.now,
            name,
            lambda node, now: node.on_call_reports(now, [(run, stored, None)]) if node is pool.node else [],
        )

    def _start_waiting(self, name: str, pool: Pool) -> None:
        """Like the real pool, bound each run by the slots, but not their sum."""
        busy = Counter(run for run, _ in pool.running)
        for key in list(pool.waiting):
            run, number = key
            if busy[run] >= self.slots:
                continue
            busy[run] += 1
            pool.waiting.remove(key)
            pool.running.append(key)
            call = self._attempts[number]
            assert pool.blobs[run, call.argument.id] == call.argument.to_bytes()
            if name in self.broken:
                self._end_after(MS, name, key, Finished(b"", 0, load_failed=True))
                continue
            self._count_once("started", number)
            call.starts += 1
            if sum(self._attempts[other].uses for _, other in pool.running) > self.memory.get(name, MEMORY):
                pool.running.remove(key)
                self._end_after(MS, name, key, Died("SIGKILL"))
                continue
            results = number if call.result_bytes else b"%d" % number
            if name in call.fails_on:
                self._end_after(self.failure_ns, name, key, Finished(results, self.failure_ns, failed=1))
                continue
            busy_ns = call.duration_ns * self.slowness.get(name, 1)
            self._end_after(
                busy_ns, name, key, Finished(results, busy_ns, done=1, store_failed=name in self.full_disks)
            )

    def _end_after(
        self, delay_ns: int, name: str, key: tuple[int, int], outcome: Finished | Died | Recalled
    ) -> None:
        pool, (run, number) = self.pools[name], key

        def report(node: Peer, now: int) -> list:
            if node is not pool.node or (isinstance(outcome, Finished) and key not in pool.running):
                return []
            if run in pool.suspended and isinstance(outcome, Finished) and not outcome.interrupted:
                self._end_after(100 * MS, name, key, outcome)
                return []
            output, blob = [], None
            if isinstance(outcome, Finished):
                pool.running.remove(key)
                self._start_waiting(name, pool)
                output = [(run, CallOutput(number, 1, b"line"), None)] if outcome.results else []
                blob = (
                    Data(number, self._attempts[number].result_bytes) if outcome.results == number else None
                )
            return node.on_call_reports(now, [*output, (run, BatchEnded(number, outcome), blob)])

        self.world.call(self.world.now + delay_ns, name, report)

    def _on_ended(self, program: str, event: AttemptEnded) -> None:
        node, number, outcome = event.node, event.ended.number, event.ended.outcome
        self._count_once("ended", number)
        assert not self._counts["dropped", number], (
            f"the results of batch {number} were dropped before its end"
        )
        call = self._attempts[number]
        if isinstance(outcome, Finished | Died):
            call.attempts += 1
            attempt = _record_attempt(node, outcome, event.blames_peer)
            if should_repeat(call.history, attempt, call.retries, tries=1):
                call.history += (attempt,)
                self._queue.appendleft(call)
                self.world.call(self.world.now, program, CallSubmitter.dispatch)
                return
        if isinstance(outcome, Finished) and not outcome.load_failed:
            assert outcome.results in (number, b"%d" % number)
            assert (self._counts["printed", number], self._counts["received", number]) == (
                1,
                call.result_bytes,
            )
        call.outcome, call.where = outcome, node
        self._left -= 1
        if not self._left:
            self.world.halt()

    def _count_once(self, what: str, number: int) -> None:
        self._counts[what, number] += 1
        assert self._counts[what, number] == 1, f"batch {number} {what} twice"


def _record_attempt(node: str, outcome: Finished | Died, blames_peer: bool) -> AttemptRecord:
    if isinstance(outcome, Died):
        return AttemptRecord(
            MACHINE_LEFT if outcome.how.startswith(PEER_LEFT) else CRASHED, node, cause=outcome.how
        )
    if outcome.failed or outcome.store_failed:
        return AttemptRecord(RAISED, node, cause="OSError: no mount", blames_peer=blames_peer)
    return AttemptRecord(RETURNED, node)
