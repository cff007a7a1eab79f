"""Python calls on real `Peer` and `CallSubmitter` nodes under faults. Worker pools and the program are modelled."""

from __future__ import annotations

import itertools
import random
from collections import Counter, deque
from dataclasses import dataclass, field
from functools import partial

from zlb.core.config import PeerConfig, WorkerConfig
from zlb.core.limits import MS, SECOND
from zlb.nodes.call_submitter import CallSubmitter
from zlb.nodes.peer import Peer
from zlb.protocols.calls.peer import DiscardRun, StartBatches, StopBatches, UpdateBlobs
from zlb.protocols.calls.session import CallAttempt
from zlb.protocols.calls.submitter import AttemptEnded, CallsWait, DataReceived, RunSigner
from zlb.sim.engine.cpu import Cpu
from zlb.sim.engine.faults import Faults, stream
from zlb.sim.engine.world import World
from zlb.wire.call_messages import (
    BatchEnded,
    BlobNearby,
    BlobPiece,
    BlobStored,
    CallBatch,
    CallOutput,
    Died,
    Finished,
    Recalled,
    RunSetup,
)

SLOTS = 2
SETUP = RunSetup()
SIGNER = RunSigner(bytes(32), lambda data: bytes(64), "3.11")


class Data:
    def __init__(self, number: int, size: int) -> None:
        self.id, self.size = number, size

    def to_bytes(self) -> bytes:
        return bytes([self.id % 256]) * self.size

    def view(self) -> memoryview:
        return memoryview(self.to_bytes())


FUNCTION = Data(1, 100)


@dataclass(eq=False)
class Call:
    duration_ns: int
    retries: int
    argument: Data = FUNCTION
    result_bytes: int = 0
    attempts: int = 0
    starts: int = 0
    outcome: object = None


@dataclass
class Pool:
    """The workers of one peer process. Batches are known by run and number."""

    node: Peer
    waiting: list[tuple[int, int]] = field(default_factory=list)
    running: list[tuple[int, int]] = field(default_factory=list)
    blobs: dict[tuple[int, int], bytes] = field(default_factory=dict)


class CallsScenario:
    def __init__(
        self, seed: int, calls: list[Call], faults: Faults | None = None, peers: int = 3, siblings: int = 0
    ) -> None:
        self.calls, self.world = calls, World(seed, faults, self._on_event)
        self.pools: dict[str, Pool] = {}
        self.broken: list[str] = []
        """Peers that cannot load the function."""
        self.siblings = siblings
        """The number of peers, from the first, that share a machine."""
        self.transferred_bytes = 0
        """Of large blobs, to all peers."""
        self.reasons: list[str] = []
        self._queue, self._left = deque(calls), len(calls)
        self._numbers = itertools.count(1)
        self._attempts: dict[int, Call] = {}
        self._counts: Counter[tuple[str, int]] = Counter()
        self.peers = [f"p{number}" for number in range(peers)]
        endpoints = [f"tcp://{name}:1" for name in self.peers]
        cpu = partial(Cpu, SLOTS, 1.0, {})
        for name, endpoint in zip(self.peers, endpoints, strict=True):
            self.world.add(name, partial(self._boot, name, endpoint, endpoints[:1]), cpu, endpoint)
        self.world.add(
            "s",
            lambda incarnation, _, rng: CallSubmitter("s", incarnation, endpoints, SIGNER, self._feed, rng),
            cpu,
            crashes=False,
        )

    def finish(self) -> None:
        """Heal all faults, and check that every call ends and that no attempt went uncounted."""
        self.world.end_faults()
        self.isolate("")
        if self._left:
            self.world.run(self.world.now + 600 * SECOND)
        for call in self.calls:
            assert call.outcome is not None, call
            assert call.starts <= call.attempts <= call.retries + 1, call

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
        config = PeerConfig(worker=WorkerConfig(slots=SLOTS), measure_kernel="")
        node = Peer(name, incarnation, listen, "", others, config, rng, {})
        node.calls.check_opening = lambda request, signed: ""
        node.calls.machine = b"shared" if name in self.peers[: self.siblings] else b""
        self.pools[name] = Pool(node)
        return node

    def _feed(self, ahead_ns: int) -> CallAttempt | None:
        if not self._queue:
            return None
        call = self._queue[0]
        cost_ns = call.duration_ns if call.retries and not call.attempts else 0
        if ahead_ns and not 0 < cost_ns <= ahead_ns:
            return None
        number = next(self._numbers)
        self._attempts[number] = self._queue.popleft()
        batch = CallBatch(number, 1, (FUNCTION.id,), (), b"", (call.argument.id,), cost_ns=cost_ns)
        return CallAttempt(batch, (FUNCTION, call.argument), SETUP, (), call.attempts == call.retries)

    def _on_event(self, name: str, event: object) -> None:
        pool = self.pools.get(name)
        match event:
            case AttemptEnded(_, ended):
                self._on_ended(ended.number, ended.outcome)
            case DataReceived(_, CallOutput(number)):
                self._count_once("printed", number)
            case DataReceived(_, piece):
                self._counts["received", piece.blob] += len(piece.data)
            case CallsWait(reason):
                self.reasons.append(reason)
            case UpdateBlobs(run, change):
                self._store(name, run, change)
            case StartBatches(run, batches):
                pool.waiting += [(run, batch.number) for _, batch in batches]
            case StopBatches(run, recall):
                for key in ((run, number) for number in recall.numbers):
                    if key in pool.waiting:
                        pool.waiting.remove(key)
                        self._end_after(0, name, key, Recalled())
                    elif recall.running:
                        self._end_after(MS, name, key, Finished(b"", 0, interrupted=True))
            case DiscardRun(run):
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
            pool.blobs[key] = pool.blobs.get(key, b"") + change.data
            if not (isinstance(change, BlobPiece) and change.is_last):
                return
            self.transferred_bytes += change.size
        stored = BlobStored(change.blob, f"{name} {run} {len(pool.blobs[key])}" if pool.blobs[key] else "")
        self.world.call(
            self.world.now,
            name,
            lambda node, now: node.calls.on_reports(now, [(run, stored, None)]) if node is pool.node else [],
        )

    def _start_waiting(self, name: str, pool: Pool) -> None:
        while pool.waiting and len(pool.running) < SLOTS:
            pool.running.append(key := pool.waiting.pop(0))
            run, number = key
            call = self._attempts[number]
            assert pool.blobs[run, call.argument.id] == call.argument.to_bytes()
            if name in self.broken:
                self._end_after(MS, name, key, Finished(b"", 0, load_failed=True))
                continue
            self._count_once("started", number)
            call.starts += 1
            self._end_after(
                call.duration_ns,
                name,
                key,
                Finished(number if call.result_bytes else b"%d" % number, call.duration_ns),
            )

    def _end_after(
        self, delay_ns: int, name: str, key: tuple[int, int], outcome: Finished | Recalled
    ) -> None:
        pool, (run, number) = self.pools[name], key

        def report(node: Peer, now: int) -> list:
            if node is not pool.node or (isinstance(outcome, Finished) and key not in pool.running):
                return []
            output, blob = [], None
            if isinstance(outcome, Finished):
                pool.running.remove(key)
                self._start_waiting(name, pool)
                output = [(run, CallOutput(number, 1, b"line"), None)] if outcome.results else []
                blob = (
                    Data(number, self._attempts[number].result_bytes) if outcome.results == number else None
                )
            return node.calls.on_reports(now, [*output, (run, BatchEnded(number, outcome), blob)])

        self.world.call(self.world.now + delay_ns, name, report)

    def _on_ended(self, number: int, outcome: object) -> None:
        self._count_once("ended", number)
        call = self._attempts[number]
        call.attempts += isinstance(outcome, Finished | Died)
        if isinstance(outcome, Died) and call.attempts <= call.retries:
            self._queue.appendleft(call)
            return
        if isinstance(outcome, Finished) and not outcome.load_failed:
            assert outcome.results in (number, b"%d" % number)
            assert (self._counts["printed", number], self._counts["received", number]) == (
                1,
                call.result_bytes,
            )
        call.outcome = outcome
        self._left -= 1
        if not self._left:
            self.world.halt()

    def _count_once(self, what: str, number: int) -> None:
        self._counts[what, number] += 1
        assert self._counts[what, number] == 1, f"batch {number} {what} twice"
