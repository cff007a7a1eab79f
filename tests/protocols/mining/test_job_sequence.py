"""A miner and three unequal peers in the simulator."""

import random
from collections import Counter
from hashlib import sha256

import msgspec
import pytest

from tests.support.held_leases import find_lessors
from tests.support.hit_events import split_hits
from tests.support.mining import ALICE, MAINNET
from zlb.core import limits
from zlb.core.config import PeerConfig
from zlb.core.effects import Emit, Send
from zlb.core.events import (
    SILENT,
    JobEnded,
    NeighbourLost,
    NeighbourUp,
    Notice,
    WorkCredited,
    WorkerAccused,
)
from zlb.core.ids import BROWSER_PREFIX
from zlb.core.limits import MS, SECOND
from zlb.core.work import SearchJob, StopRule
from zlb.nodes.miner import Miner
from zlb.nodes.peer import Peer
from zlb.protocols.mining.job_sequence import JobSequence, MiningJob
from zlb.protocols.mining.volunteer import Payee, PayoutAuditor
from zlb.sim.engine.cpu import Cpu
from zlb.sim.engine.faults import Faults
from zlb.sim.engine.known_hits import KnownHits
from zlb.sim.engine.world import World
from zlb.sim.scenarios.cheaters import CheatingCpu, SimulatedCheat
from zlb.wire import codec, values
from zlb.wire.messages import (
    Goodbye,
    LeaseReport,
    TaskReport,
    TaskRequest,
    TaskTransfer,
    WireHit,
    WireInterval,
)
from zlb.wire.mining_messages import MiningAnnouncement
from zlb.wire.status_messages import Forwarded, StatusRequest

pytestmark = pytest.mark.slow

RATES = {"a": 10_000, "b": 20_000, "c": 40_000}
PARAMS, HITS = values.pack({}), KnownHits(list(range(0, 10**6, 1000)))
POOL_WORK = msgspec.msgpack.encode(MiningAnnouncement("pool"))
LOSSY = Faults(0.05, 0.05, MS, 30 * MS, 0, 0, 0, 0, 0, 0, 100 * SECOND)


def payee(name: str, address: str) -> Payee:
    key = name.encode() * 32
    return Payee(address, key, lambda data: sha256(key + data).digest())


def verify(key: bytes, signature: bytes, data: bytes) -> bool:
    return signature == sha256(key + data).digest()


class MiningGrid:
    def __init__(
        self, seed: int = 1, faults: Faults | None = None, cheat: SimulatedCheat | None = None
    ) -> None:
        self.events = []
        self.payees = {name: payee(name, f"to-{name}") for name in RATES}
        self.world = World(seed, faults, lambda node, event: node == "m" and self.events.append(event))
        self.cpus = {name: Cpu(1, rate, {PARAMS: HITS}) for name, rate in RATES.items()}
        if cheat is not None:
            self.cpus["c"] = CheatingCpu(1, RATES["c"], {PARAMS: HITS}, cheat, seed, "c")
        for name in RATES:
            self._add_peer(name)
        self.world.add(
            "m",
            lambda incarnation, disk, rng: Miner(
                JobSequence("m", incarnation, rng, verify, {}), ["tcp://a:1"], rng
            ),
            lambda: Cpu(1, 1, {}),
        )

    def _add_peer(self, name: str) -> None:
        def boot(incarnation, disk, rng):
            peer = Peer(
                name, incarnation, f"tcp://{name}:1", "", ["tcp://a:1"] * (name != "a"), PeerConfig(), rng, {}
            )
            peer.worker.review_mining = PayoutAuditor(name, self.payees[name]).review
            return peer

        self.world.add(name, boot, lambda: self.cpus[name], f"tcp://{name}:1")

    def mine(
        self, templates: int, each_ns: int, size: int = 1 << 48, announcement: bytes = POOL_WORK
    ) -> None:
        for number in range(templates + 1):
            ids = [f"j{number}-{n}" for n in range(100 if number < templates else 0)]
            searches = (SearchJob(job, "sha256d", PARAMS, ((0, size),), StopRule.ALL, 0) for job in ids)
            jobs = (MiningJob(search, HITS.oracle, announcement) for search in searches)
            self.world.call(
                3 * SECOND + number * each_ns, "m", lambda node, now, jobs=jobs: node.switch(now, jobs)
            )
        self.world.run(8 * SECOND + templates * each_ns)
        assert self.world.machines["m"].node.jobs.is_idle
        assert not any(find_lessors(self.world.machines[name].node.worker) for name in RATES)

    def select(self, kind: type) -> list:
        return [event for event in self.events if isinstance(event, kind)]

    def credit(self, by: str) -> Counter:
        return sum(
            (Counter({getattr(event, by): event.hashes}) for event in self.select(WorkCredited)), Counter()
        )

    def hashed(self) -> dict[str, int]:
        return {name: cpu.count_hashed(self.world.now) for name, cpu in self.cpus.items()}


def test_changing_work_keeps_links_and_peers_busy() -> None:
    grid = MiningGrid()
    grid.mine(5, SECOND)
    assert grid.credit("address") == {f"to-{name}": count for name, count in grid.hashed().items()}
    assert grid.hashed() == pytest.approx({name: 5 * rate for name, rate in RATES.items()}, rel=0.02)
    assert len(grid.select(NeighbourUp)) == 3


def test_peers_carry_their_rate_to_the_next_job() -> None:
    grid = MiningGrid()
    grid.mine(1, SECOND)
    rates = {name: grid.world.machines[name].node.worker.rates["sha256d"] for name in RATES}
    assert rates == pytest.approx(RATES, rel=0.02)


@pytest.mark.parametrize("seed", range(8))
@pytest.mark.sampled(3)
def test_late_reports_count_once_on_a_lossy_network(seed: int) -> None:
    grid = MiningGrid(seed, LOSSY)
    grid.mine(8, 700 * MS)
    assert grid.credit("worker") == grid.hashed() and not grid.select(WorkerAccused)
    assert grid.credit("address")[""] <= 2 * len(RATES)  # two first leases, of one hash, may overtake a claim


def test_an_exhausted_range_is_followed_by_the_next_extranonce() -> None:
    grid = MiningGrid()
    grid.mine(1, 5 * SECOND, size=50_000)
    complete = [ended.job for ended in grid.select(JobEnded) if ended.status == "complete"]
    hits = Counter(hit.job for hit in split_hits(grid.events))
    assert len(complete) >= 6 and all(hits[job] == 50 for job in complete)
    assert grid.credit("worker").total() > 0.97 * 5 * sum(RATES.values())


def test_a_cheat_earns_nothing_after_it_is_caught() -> None:
    grid = MiningGrid(cheat=SimulatedCheat(cell=1000, skips=0.3))
    grid.mine(10, 500 * MS)
    (accused,) = grid.select(WorkerAccused)
    del grid.events[: grid.events.index(accused)]
    assert accused.node == "c" and set(grid.credit("worker")) == {"a", "b"}


def test_peers_hash_nothing_of_a_job_that_fails_their_check() -> None:
    grid = MiningGrid()
    grid.mine(2, SECOND, announcement=b"\xc1")
    assert not any(grid.hashed().values())


@pytest.mark.parametrize(
    ("sender", "claim", "is_accepted"),
    [
        ("a", payee("a", "new").claim("j0-0", "a"), True),
        ("b", payee("b", "new").claim("j0-0", "a"), False),
        ("a", payee("b", "new").claim("j0-0", "a"), False),
        ("a", payee("a", "new").claim("earlier-job", "a"), False),
        ("a", msgspec.structs.replace(payee("a", "to-a").claim("j0-0", "a"), address="new"), False),
    ],
)
def test_only_a_peer_itself_can_change_its_address(sender: str, claim: object, is_accepted: bool) -> None:
    grid = MiningGrid()
    grid.world.run(SECOND)
    claims = payee(sender, f"to-{sender}").claim("j0-0", sender), claim
    grid.world.machines[sender].node.worker.review_mining = lambda *job: (
        True,
        [Send("m", c) for c in claims],
    )
    grid.mine(1, 2 * SECOND)
    assert set(grid.credit("address")) == {"new" if is_accepted else "to-a", "to-b", "to-c"}


@pytest.mark.parametrize("says_goodbye", [True, False])
def test_a_browser_that_leaves_is_reported_like_a_peer(says_goodbye: bool) -> None:
    grid, browser = MiningGrid(), f"{BROWSER_PREFIX}1"
    messages = [StatusRequest(False), payee("d", "to-d").claim("j0-0", browser)]
    if says_goodbye:
        messages.append(Goodbye("stopped"))
    for seconds, message in enumerate(messages, 2):
        sent = Send("m", Forwarded("dashboard", "m", bytes(codec.encode(message)), browser))
        grid.world.call(seconds * SECOND, "a", lambda node, now, sent=sent: [sent])
    grid.world.run((5 if says_goodbye else 20) * SECOND)
    assert [lost.node for lost in grid.select(NeighbourLost)] == [browser]


@pytest.mark.parametrize("address", ["new", ""])
@pytest.mark.sampled(2)
def test_a_peer_that_restarts_after_a_timeout_loses_its_old_address(address: str) -> None:
    grid = MiningGrid()
    grid.world.run(SECOND)
    grid.payees["c"] = payee("z", address) if address else None
    grid.cpus["c"] = Cpu(1, RATES["c"], {PARAMS: HITS})
    grid.world.call(5 * SECOND, "a", lambda node, now: grid.world.crash(grid.world.machines["c"]) or [])
    grid.world.start(40 * SECOND, "c")
    grid.mine(4, 20 * SECOND)
    del grid.events[: grid.events.index(NeighbourLost("c", SILENT))]
    assert set(grid.credit("address")) == {"to-a", "to-b", address}


@pytest.mark.parametrize(("incarnation", "is_kept"), [(7, True), (0, False)])
def test_a_claim_survives_a_timeout_only_for_a_known_process(incarnation: int, is_kept: bool) -> None:
    jobs = JobSequence("m", 1, random.Random(1), verify, {})
    jobs.on_neighbour(0, "a", incarnation)
    search = SearchJob("j", "sha256d", PARAMS, ((0, 1000),), StopRule.ALL, 0)
    jobs.switch(0, iter([MiningJob(search, HITS.oracle, POOL_WORK)]))
    jobs.on_claim("a", payee("a", "to-a").claim("j", "a"))
    jobs.on_lost(1, "a", True)
    jobs.on_neighbour(2, "a", incarnation)
    assert (jobs._peers["a"].claim is not None) == is_kept


def open_job(jobs: JobSequence, name: str) -> None:
    search = SearchJob(name, "sha256d", PARAMS, ((0, 10**9),), StopRule.ALL, 0)
    jobs.switch(0, iter([MiningJob(search, HITS.oracle, POOL_WORK)]))


def ask_for_lease(jobs: JobSequence, node: str, job: str):
    jobs.on_neighbour(0, node, 1)
    effects = jobs.on_message(0, node, TaskRequest(job, 1, 1, 1, 10_000.0, True))
    (transfer,) = (e.message for e in effects if isinstance(e, Send) and isinstance(e.message, TaskTransfer))
    return transfer.leases[0]


def select(effects: list, kind: type) -> list:
    return [effect.event for effect in effects if isinstance(effect, Emit) and isinstance(effect.event, kind)]


def test_work_without_a_lease_earns_nothing() -> None:
    jobs = JobSequence("m", 1, random.Random(1), verify, {})
    open_job(jobs, "j")
    lost = ask_for_lease(jobs, "a", "j")
    ask_for_lease(jobs, "b", "j")
    jobs.on_lost(1, "a", False)
    orphan = LeaseReport(0, False, (WireInterval(lost.start, lost.count),), (), 1, "")
    effects = jobs.on_message(2, "b", TaskReport("j", 1, 2, (orphan,)))
    assert jobs.coordinators[0].ledger.count_adopted("b") == lost.count and not select(effects, WorkCredited)


def test_missing_shares_add_up_over_jobs() -> None:
    jobs = JobSequence("m", 1, random.Random(1), verify, {})
    for name in ("first", "second"):
        open_job(jobs, name)
        ask_for_lease(jobs, "a", name)
    first, second = (coordinator.supervisor.workers["a"].count_test for coordinator in jobs.coordinators)
    first.count(0, 5.0)
    assert second.doubts == first.doubts and max(second.doubts) > 0


def test_only_so_many_departed_cheats_are_remembered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "WORKERS_PER_JOB_MAX", 2)
    jobs = JobSequence("m", 1, random.Random(1), verify, {})
    open_job(jobs, "j")
    for node in "abcd":
        lease = ask_for_lease(jobs, node, "j")
        lie = LeaseReport(
            lease.lease, False, (WireInterval(lease.start, 1),), (WireHit(lease.start, b"no"),), 1, ""
        )
        assert select(jobs.on_message(0, node, TaskReport("j", 1, 2, (lie,))), WorkerAccused)
        if node != "a":
            jobs.on_lost(0, node, False)
    answers = {node: jobs.on_message(0, node, TaskRequest("old", 1, 3, 1, 1.0, True)) for node in "abcd"}
    assert [node for node, (sent,) in answers.items() if sent.message.banned] == ["a", "d"]


@pytest.mark.parametrize(("address", "notices"), [(ALICE, 0), (MAINNET, 1)])
def test_an_address_of_another_network_is_reported_once(address: str, notices: int) -> None:
    jobs = JobSequence("m", 1, random.Random(1), verify, {}, "regtest")
    open_job(jobs, "j")
    jobs.on_neighbour(0, "a", 1)
    effects = [effect for _ in range(2) for effect in jobs.on_claim("a", payee("a", address).claim("j", "a"))]
    assert len(select(effects, Notice)) == notices
