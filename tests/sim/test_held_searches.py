"""A held search in the simulator: only its holder coordinates it, through crashes of any machine."""

import itertools
from dataclasses import replace

import pytest

from tests.sim_harness.scenario import report_failure
from tests.sim_harness.tracker import draw_tracker_faults
from tests.support.replica_records import fold
from zlb.core.config import Method, PeerConfig, RaftConfig, WorkerConfig
from zlb.core.held_searches import find_held_search, name_holder
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import SECOND
from zlb.core.replica import Configuration, Saved
from zlb.core.work import StopRule
from zlb.nodes.client import Client
from zlb.nodes.peer import Peer
from zlb.nodes.search_holder import SearchHolder
from zlb.nodes.tracker import Tracker
from zlb.protocols.search.coordinator.lease_server import NO_LINKS
from zlb.protocols.search.worker.worker import Worker, knows_any_kernel
from zlb.protocols.tracker import commands
from zlb.protocols.tracker.cluster_start import make_first_snapshot
from zlb.protocols.tracker.commands import Status, Submit
from zlb.sim.engine.cpu import Cpu
from zlb.sim.engine.known_hits import KnownHits
from zlb.sim.engine.world import World
from zlb.wire.tracker_messages import AskKind

JOB, OTHER_JOB = "j-AAAAAA", "j-BBBBBB"
SIZE = 40_000
HITS = KnownHits(list(range(7, SIZE, 1000)))
VOLUNTEERS = "ada", "ben"
TRACKERS = {NodeId(f"t{number}"): Endpoint(f"tcp://127.0.0.1:{7101 + number}") for number in range(3)}


class Volunteers(Cpu):
    """Stands for the calls of a holder, which name the peer of each slice."""

    def finish(self, now):
        run_id, outcome = super().finish(now)
        return run_id, outcome._replace(author=NodeId(VOLUNTEERS[run_id % 2]))


class HeldGrid:
    """Three trackers, an ordinary peer, the holder of another search, and a client that submits `JOB`."""

    def __init__(self, seed, faults=None):
        self.world = World(seed, faults, lambda name, event: None)
        self.coordinators = set()
        for name, endpoint in TRACKERS.items():
            self.world.add(name, self._boot_tracker(name), lambda: Cpu(0, 1.0, {}), listen=endpoint)
        listen = Endpoint("tcp://127.0.0.1:7201")

        def boot_peer(incarnation, disk, rng):
            return Peer(NodeId("p"), incarnation, listen, listen, TRACKERS.values(), PeerConfig(), rng, {})

        def boot_client(incarnation, disk, rng):
            return Client(NodeId("c"), incarnation, TRACKERS.values(), rng)

        def submit(client, now):
            spec = Submit(JOB, JOB, "", "sent:puzzle", b"", ((0, SIZE),), StopRule.ALL, 0, verify=Method.NONE)
            client.tracker_client.ask(now, AskKind.COMMAND, commands.pack(spec))
            return []

        self.world.add(NodeId("p"), boot_peer, lambda: Cpu(1, 1e4, {}), listen=listen)
        self.add_holder(OTHER_JOB, 0)
        self.world.add(NodeId("c"), boot_client, lambda: Cpu(0, 1.0, {}), crashes=False)
        self.world.call(SECOND, NodeId("c"), submit)

    def _boot_tracker(self, name):
        founders = make_first_snapshot(Configuration(tuple(TRACKERS)), "1")

        def boot(incarnation, disk, rng):
            saved = fold(Saved(), founders)
            for record in disk:
                saved = fold(saved, record)
            config = RaftConfig(snapshot_entries=20)
            return Tracker(name, incarnation, TRACKERS[name], "zlb", TRACKERS, saved, config, rng)

        return boot

    def add_holder(self, job, start):
        name = NodeId(name_holder(job, start))

        def boot(incarnation, disk, rng):
            config = WorkerConfig(slots=2, interrupts_runs=False)
            run_ids = itertools.count(1)
            worker = Worker(name, incarnation, config, run_ids, links=NO_LINKS, knows_kernel=knows_any_kernel)
            return SearchHolder(worker, TRACKERS.values(), HITS.oracle._replace(word=None), rng)

        return self.world.add(name, boot, lambda: Volunteers(2, 1e3, {b"": HITS}))

    @property
    def entry(self):
        nodes = [self.world.machines[name].node for name in TRACKERS]
        best = max(filter(None, nodes), key=lambda tracker: tracker.replica.committed, default=None)
        return best and best.registry.jobs.get(JOB)

    def run(self, seconds):
        for _ in range(seconds * 5):
            self.world.run(self.world.now + SECOND // 5)
            if self.entry and self.entry.coordinator:
                self.coordinators.add(self.entry.coordinator)
            if self.entry and not self.entry.open:
                return

    def finish(self):
        self.run(120)
        assert self.entry.status is Status.COMPLETE
        assert sorted(self.entry.hits) == HITS.hits
        assert sum(self.entry.credit.values()) == SIZE
        assert set(map(find_held_search, self.coordinators)) == {JOB}


def test_without_its_holder_a_search_waits_and_is_stored_as_paused():
    grid = HeldGrid(1)
    grid.run(10)
    assert (grid.entry.status, grid.entry.standing, grid.entry.epoch) == (
        Status.PAUSED,
        (Status.RUNNING, ""),
        0,
    )
    grid.add_holder(JOB, 1)
    grid.finish()
    assert set(grid.entry.credit) >= set(VOLUNTEERS) == set(grid.entry.finders)


def test_a_later_holder_replaces_one_that_is_still_registered():
    grid = HeldGrid(2)
    first = grid.add_holder(JOB, 9)
    grid.run(8)
    second = grid.add_holder(JOB, 2)
    grid.finish()
    assert (grid.coordinators, grid.entry.epoch) == ({first.name, second.name}, 2)


def test_a_holder_that_is_stopped_saves_its_results_first():
    grid = HeldGrid(3)
    holder = grid.add_holder(JOB, 1)
    grid.run(8)
    node = holder.node
    grid.world.call(grid.world.now, holder.name, lambda node, now: node.on_stop(now))
    grid.run(1)
    assert holder.stopped
    assert sum(count for _, count in grid.entry.done) == node.coordinator.ledger.done.measure > 0


def test_a_caught_volunteer_also_loses_the_credit_of_earlier_epochs():
    grid = HeldGrid(4)
    first = grid.add_holder(JOB, 1)
    grid.run(10)
    earned = grid.entry.credit["ada"]
    grid.world.crash(first)
    second = grid.add_holder(JOB, 2)
    grid.world.call(grid.world.now + 1, second.name, lambda node, now: node.on_caught(now, "ada", "lied"))
    grid.finish()
    assert [accusation.node for accusation in grid.entry.accused] == ["ada"]
    assert grid.entry.credit["ada"] == 0 < earned <= grid.entry.credit["others"]


@pytest.mark.parametrize(
    "seed", [*range(4), *(pytest.param(n, marks=pytest.mark.nightly) for n in range(4, 80))]
)
def test_hits_and_credit_are_exact_whatever_crashes(seed):
    faults = replace(draw_tracker_faults(seed), crash=0.001, end_ns=20 * SECOND)
    grid = HeldGrid(seed, faults)
    with report_failure(grid.world):
        grid.add_holder(JOB, 1)
        grid.run(20)
        grid.world.end_faults()
        grid.finish()
