"""What solo and pool mining share: the hashers, the credit for their work, and the statistics."""

import asyncio
import itertools
import time
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, closing
from copy import copy

from msgspec.structs import asdict

from zlb.core import humanize
from zlb.core.errors import ExitCode, NobodyAnswers, ZlbError
from zlb.core.events import (
    Event,
    JobWaits,
    NeighbourLost,
    NeighbourRefused,
    NeighbourUp,
    Notice,
    WorkCredited,
    WorkerAccused,
)
from zlb.drivers.async_waits import run_until, wait_until
from zlb.drivers.state_dir import State
from zlb.membership.grid_target import GridTarget
from zlb.membership.own_nodes import identify_grid
from zlb.mining.events import (
    BlockEstimate,
    MiningNotice,
    MiningWarning,
    OnMiningEvent,
    RigStatus,
    WorkChanged,
)
from zlb.mining.hashers import LOCAL, TARGET_MAX, Hashers, HashingWork
from zlb.mining.stand_in import StandIn
from zlb.mining.store import MiningStore
from zlb.protocols.mining.accounts import MiningSummary
from zlb.protocols.mining.addresses import POOL, parse_address
from zlb.protocols.mining.headers import Solution, difficulty_of, expected_hashes
from zlb.protocols.search.coordinator.waits import REMEDY, SLOW

CONNECT_S = 5.0
STATUS_S = 1.0
"""Also the interval between saves, and so the most credit that a crash can lose."""
RATE_SAMPLES = 30
WARM_UP_HASHES = 1 << 20
"""The first leases are tiny, and wait for the kernel to compile. The rate is measured anew after this many hashes."""
TYPICAL_CORE_HASHES_PER_S = 30e6
REPEAT_S, WARNINGS_MAX = 60.0, 100
"""In each such period a warning is given once, and only this many are given."""
NO_LOCAL_PEER = "no peer on this machine is mining: hashing in this process until one is"
NO_GRID_PEER = "no peer of the grid answers: mining on this machine until one does"


class Reporter:
    def __init__(self, on_event: OnMiningEvent) -> None:
        self.emit = on_event
        self._warned: dict[str, float] = {}

    def say(self, text: str) -> None:
        self.emit(MiningNotice(text))

    def warn(self, text: str) -> None:
        self.emit(MiningWarning(text))

    def warn_sparingly(self, text: str) -> None:
        """For problems that others can cause any number of times."""
        now = time.monotonic()
        self._warned = {line: at for line, at in self._warned.items() if now - at < REPEAT_S}
        if text not in self._warned and len(self._warned) < WARNINGS_MAX:
            self._warned[text] = now
            self.warn(text)


class Rig:
    """Create it with `open_rig`."""

    def __init__(self, chain: str, store: MiningStore, report: Reporter, stopping: asyncio.Event) -> None:
        self.store, self.report, self.stopping = store, report, stopping
        self.status = RigStatus(chain)
        self.is_local = False
        """Whether this process hashes, and no peer has ever been linked."""
        self.block_s_min = 0.0
        """A lower bound on the expected time to a block. `SoloMining` sets it if it spaces its blocks."""
        self.forfeit_listeners: list[Callable[[], None]] = []
        """Called when a worker has lost its credit."""
        self.status_listeners: list[Callable[[], None]] = []
        """Called after each regular report of the status."""
        self.has_estimated = False
        """Whether the hash rate has been measured for long enough to act on it."""
        self._hashers: Hashers | None = None
        self._stand_in: StandIn | None = None
        self._extranonces = itertools.count()
        """Shared by all hashers and never restarted, so work that is handed out twice yields no duplicate shares."""
        self._linked = asyncio.Event()
        self._refusal = ""
        self._addresses: dict[str, tuple[str, str]] = {}
        """Of each working peer, the claimed address and the one that is credited."""
        self._hashes = self._hashes_per_block = self._hashes_per_share = 0
        self._samples: deque[tuple[float, int]] = deque(maxlen=RATE_SAMPLES)

    async def connect(self, target: GridTarget, state: State) -> None:
        self.is_local = not target.endpoints
        self._hashers = self._open_hashers(target, state)
        if self.is_local:
            if not (target.is_named or target.devices):
                self.report.say(
                    "no peer was found: mining on this machine; restart zlb mine to use later peers"
                )
            return
        if await wait_until(self._linked, CONNECT_S):
            if not (target.is_named or identify_grid(target.state_dir)):
                self._add_stand_in(target, state, NO_LOCAL_PEER)
            return
        if self._refusal:
            raise ZlbError(self._refusal, ExitCode.UNREACHABLE)
        if target.is_named:
            raise NobodyAnswers("tracker" if target.trackers else "peer", target.endpoints)
        self.is_local = True
        self._add_stand_in(target, state, NO_GRID_PEER).skip_wait()

    async def disconnect(self) -> None:
        """Deliver the last credit and solutions of the peers and of this process, even if one of them fails."""
        hashers, self._hashers = self._hashers, None
        stand_in, self._stand_in = self._stand_in, None
        async with AsyncExitStack() as stack:
            for part in (hashers, stand_in):
                if part is not None:
                    stack.push_async_callback(part.close)

    def switch(self, work: HashingWork | None, is_due: bool = True) -> None:
        """Hash `work` from now on. Unless a block `is_due`, local threads idle, and only peers hash, for credit."""
        if self.is_local and not is_due:
            work = None
        if self._hashers is not None:
            self._hashers.switch(work)
        if self._stand_in is not None:
            self._stand_in.switch(work, is_due)
        if work is not None:
            target = work.template.block_target
            is_first = not self._hashes_per_block
            self._hashes_per_block = expected_hashes(min(target, TARGET_MAX))
            if is_first:
                expected = humanize.seconds(self._expect_seconds(TYPICAL_CORE_HASHES_PER_S))
                self.report.say(f"expected time to a block on one typical core: {expected}")
            share_difficulty = None
            if self.status.chain == POOL:
                share_difficulty = float(f"{difficulty_of(work.target):.6g}")
                self._hashes_per_share = expected_hashes(min(work.target, TARGET_MAX))
            previous = work.template.previous[::-1].hex()
            self.report.emit(
                WorkChanged(previous, difficulty_of(target), self.status.height, share_difficulty)
            )

    def credit(self, worker: str, address: str, hashes: int) -> None:
        self.store.accounts.add_work(worker, address, hashes)
        if self._hashes < WARM_UP_HASHES <= self._hashes + hashes:
            self._samples.clear()
        self._hashes += hashes
        if not self._samples:
            self._samples.append((time.monotonic(), self._hashes))

    def count_share(self, outcome: str) -> None:
        setattr(self.status, outcome, getattr(self.status, outcome) + 1)

    def note_solution(self, solution: Solution) -> None:
        self.status.best_share = max(self.status.best_share, difficulty_of(solution.value))

    async def report_regularly(self) -> None:
        while not await wait_until(self.stopping, STATUS_S):
            self.report_status()
            for listener in self.status_listeners:
                listener()
            self.store.save()
            if self._hashers is not None:
                self._hashers.publish(MiningSummary(asdict(self.status), self.store.accounts.list_credit()))

    def report_status(self) -> None:
        status, now = self.status, time.monotonic()
        if self._samples and now > self._samples[0][0]:
            since, hashes = self._samples[0]
            self._samples.append((now, self._hashes))
            status.hashes_per_s = rate = (self._hashes - hashes) / (now - since)
            status.seconds_per_block = self._expect_seconds(rate) if rate else None
            status.seconds_per_share = (
                self._hashes_per_share / rate if rate and self._hashes_per_share else None
            )
            is_measured = self._hashes >= WARM_UP_HASHES and now - since >= 2 * STATUS_S
            if status.seconds_per_block and is_measured and not self.has_estimated:
                self.has_estimated = True
                self.report.emit(BlockEstimate(rate, status.seconds_per_block))
        status.peers = len(self._addresses)
        self.report.emit(copy(status))

    def _open_hashers(self, target: GridTarget, state: State) -> Hashers:
        return Hashers(target, state, self.status.chain, self._extranonces, self._on_event, self.stopping.set)

    def _add_stand_in(self, target: GridTarget, state: State, warning: str) -> StandIn:
        def start() -> Hashers:
            self.report.warn_sparingly(warning)
            return self._open_hashers(target._replace(peers=()), state)

        self._stand_in = StandIn(start, self._forget_stand_in)
        self._stand_in.task.add_done_callback(lambda _: self.stopping.set())
        return self._stand_in

    def _forget_stand_in(self) -> None:
        self._addresses.pop(LOCAL, None)

    def _expect_seconds(self, hashes_per_s: float) -> float:
        return max(self._hashes_per_block / hashes_per_s, self.block_s_min)

    def _on_event(self, event: Event) -> None:
        match event:
            case WorkCredited(worker, address, hashes):
                if worker not in self._addresses or self._addresses[worker][0] != address:
                    self._addresses[worker] = address, self._admit(worker, address)
                self.credit(worker, self._addresses[worker][1], hashes)
                if self._stand_in is not None and worker != LOCAL:
                    self._stand_in.reset_wait()
            case WorkerAccused(node=node, why=why):
                self._addresses.pop(node, None)
                self.store.forfeit(node)
                self.report.warn(f"{node} {why}: it is banned and forfeits its unpaid credit")
                for listener in self.forfeit_listeners:
                    listener()
            case NeighbourUp():
                self.is_local = False
                self._linked.set()
            case NeighbourLost(node, reason) if node in self._addresses:
                del self._addresses[node]
                self.report.say(f"{node} left: {reason}")
            case NeighbourRefused(where, _, detail):
                self._refusal = f"{where} refused: {detail}"
                if self._linked.is_set():
                    self.report.warn_sparingly(self._refusal)
            case Notice(text):
                self.report.warn_sparingly(text)
            case JobWaits(why=text) if text not in ("", SLOW):  # the status line shows a low rate
                why = text.removesuffix(f". {REMEDY}")  # that advice is for searches
                self.report.warn_sparingly(f"{why} (a peer that refuses to mine logs its reason)")

    def _admit(self, worker: str, claimed: str) -> str:
        try:
            address = claimed and parse_address(claimed, self.status.chain).text
        except ValueError as error:
            self.report.warn_sparingly(f"the work of {worker} is credited to the operator: {error}")
            return ""
        if worker != LOCAL:
            self.report.say(
                f"{worker} is mining {f'for {address}' if address else 'without a payout address'}"
            )
        return address


@asynccontextmanager
async def open_rig(
    chain: str,
    target: GridTarget | None,
    state: State,
    report: Reporter,
    stopping: asyncio.Event,
    operator: str = "",
) -> AsyncIterator[Rig]:
    """Without a `target`, zlb itself hashes nothing."""
    with closing(MiningStore(state.path, chain, operator)) as store:
        rig = Rig(chain, store, report, stopping)
        reporting = asyncio.create_task(rig.report_regularly())
        reporting.add_done_callback(lambda _: stopping.set())
        try:
            if target is not None:
                await run_until(stopping, rig.connect(target, state))
            yield rig
        finally:
            stopping.set()
            await rig.disconnect()
            await reporting
            store.save()
        rig.report_status()
