"""Simulates trackers that lose their disks and are restarted by their usual command, and restores from backups.

Every leader is given jobs. An accepted job must never be lost in silence: each later leader of the cluster has it, and
no other cluster appears. If too many disks are lost, the trackers must stop and say how to restore. The user then does
that, and the restored cluster has a new id, by which clients notice the loss.
"""

import random
from dataclasses import replace
from functools import partial, reduce

from tests.sim_harness.fault_mixes import draw_replica_faults
from tests.sim_harness.founders import submit_if_leading
from tests.sim_harness.partitions import Partitions
from tests.sim_harness.scenario import ScenarioOutcome, report_failure
from tests.support.replica_records import fold
from zlb.core.config import RaftConfig
from zlb.core.effects import Effect
from zlb.core.events import Event, Notice
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import MS, SECOND
from zlb.core.replica import Configuration, Saved
from zlb.core.work import Record
from zlb.nodes.tracker import Tracker
from zlb.protocols.tracker.cluster_start import continue_alone, list_founders, make_first_snapshot
from zlb.sim.engine.cpu import Cpu
from zlb.sim.engine.faults import stream
from zlb.sim.engine.world import SimulatedMachine, World, WorldObserver

FAULTS_END_NS = 12 * SECOND
RECOVERY_NS = 15 * SECOND
STEP_NS = 250 * MS
DOWN_NS_MAX = 3 * SECOND


def run(seed: int) -> ScenarioOutcome:
    """Simulate the trackers of `seed`. Raises `ScenarioFailure` if a check fails."""
    scenario = _LostDisksScenario(seed)
    with report_failure(scenario.world):
        scenario.run()
    return ScenarioOutcome.from_world(scenario.world)


class _LostDisksScenario(WorldObserver):
    def __init__(self, seed: int) -> None:
        rng = self._rng = stream(seed, "disks")
        faults = draw_replica_faults(seed)
        faults = replace(faults, end_ns=FAULTS_END_NS, delay_ns_max=20 * MS, restart_ns_max=DOWN_NS_MAX)
        self.world = World(seed, faults, self._on_event)
        self.world.observer = self
        self.endpoints = {
            NodeId(f"t{i}"): Endpoint(f"tcp://127.0.0.1:{7101 + i}") for i in range(rng.choice([3, 3, 5]))
        }
        self.config = RaftConfig(
            snapshot_entries=rng.choice([5, 10_000]),
            trailing_entries=rng.choice([0, 1000]),
            batch_bytes=rng.choice([1, RaftConfig().batch_bytes]),
        )
        self.loss_rate = rng.choice([0.03, 0.1])
        self.partitions = Partitions(list(self.endpoints), stream(seed, "partitions"))
        self.world.network.is_cut = self.partitions.cut
        self.history = ""
        self.accepted: dict[str, int] = {}
        """The jobs of the present cluster, each with a term by which it was committed."""
        self.backups: list[tuple[Saved, list[str]]] = []
        """Copies of disks, with the jobs that their trackers had applied."""
        self.advised: set[NodeId] = set()
        for name, endpoint in self.endpoints.items():
            self.world.add(name, partial(self._boot, name), lambda: Cpu(0, 1.0, {}), endpoint, syncs=True)

    def run(self) -> None:
        world = self.world
        while world.now < FAULTS_END_NS:
            self._step()
            if self.history:
                self.partitions.change(world.now)
                self._disturb()
        world.end_faults()
        self.partitions.heal()
        if self._has_recovered():
            world.counts["recovered"] += 1
            return
        able = [tracker for tracker in self._list_running() if not tracker.replica.abstains]
        assert 2 * len(able) <= len(self.endpoints), "no progress although a majority may vote"
        assert self.advised, "the trackers wait without saying how to go on"
        self._restore()
        assert self._has_recovered(), "the restored cluster makes no progress"

    def after_step(self, machine: SimulatedMachine) -> None:
        tracker = machine.node
        if not isinstance(tracker, Tracker) or machine.held or not tracker.registry.history:
            return
        self.history = self.history or tracker.registry.history
        assert tracker.registry.history == self.history, f"{tracker.me} belongs to a second cluster"
        replica, jobs = tracker.replica, tracker.registry.jobs
        if replica.leader is not None and replica.committed >= replica.leader.noop:
            lost = [job for job, term in self.accepted.items() if term < replica.term and job not in jobs]
            assert not lost, f"the accepted jobs {lost} are lost: {tracker.me} leads without them"
            for job in jobs:
                self.accepted.setdefault(job, replica.term)

    def _disturb(self) -> None:
        """Now and then, take a backup, stop a tracker, or let it lose its disk. One log always survives."""
        rng, world = self._rng, self.world
        machine = world.machines[rng.choice(list(self.endpoints))]
        if not isinstance(machine.node, Tracker):
            return
        if rng.random() < 0.1:
            self._back_up(machine)
        others = (self._read_disk(other) for other in world.machines.values() if other is not machine)
        if rng.random() < self.loss_rate and any(saved.first > 1 for saved in others):
            world.counts["lost disks"] += 1
            self._wipe(machine)
        elif rng.random() < 0.1:
            world.crash(machine)

    def _back_up(self, machine: SimulatedMachine) -> None:
        if isinstance(machine.node, Tracker) and machine.node.registry.history and not machine.held:
            self.backups.append((self._read_disk(machine), list(machine.node.registry.jobs)))

    def _wipe(self, machine: SimulatedMachine) -> None:
        self.world.crash(machine)
        machine.disk.read()  # settles a transaction that was in doubt
        machine.disk.durable.clear()

    def _restore(self) -> None:
        """Continue from a survivor or an older backup on the first machine, and add the others with empty disks."""
        world = self.world
        world.counts["restores"] += 1
        for machine in world.machines.values():
            self._back_up(machine)
        saved, jobs = self._rng.choice(self.backups)
        first = next(iter(self.endpoints))
        for machine in world.machines.values():
            self._wipe(machine)
            world.start(world.now, machine.name)
        world.machines[first].disk.durable += continue_alone(saved, first, self._rng).records
        former = self.history
        self.history, self.accepted = "", dict.fromkeys(jobs, 0)
        world.run(world.now + STEP_NS)
        assert self.history.startswith(f"{former}."), "the restored cluster does not say what it continues"

    def _has_recovered(self) -> bool:
        """Run until every tracker votes, and has all accepted jobs and a new one. Return whether that happened."""
        before, until = set(self.accepted), self.world.now + RECOVERY_NS
        while self.world.now < until:
            for name in self.endpoints:
                self.world.call(self.world.now, name, self._add_missing)
            self._step()
            trackers = self._list_running()
            if len(trackers) == len(self.endpoints) and all(
                before < set(tracker.registry.jobs)
                and tracker.me in tracker.replica.configuration.voters
                and not tracker.replica.abstains
                for tracker in trackers
            ):
                return True
        return False

    def _add_missing(self, tracker: Tracker, now: int) -> list[Effect]:
        voters, learners = tracker.replica.configuration
        for name in self.endpoints:
            if name not in voters + learners:
                tracker.replica.add(now, name)
        return []

    def _step(self) -> None:
        for name in self.endpoints:
            self.world.call(self.world.now, name, submit_if_leading)
        self.world.run(self.world.now + STEP_NS)

    def _list_running(self) -> list[Tracker]:
        return [machine.node for machine in self.world.machines.values() if isinstance(machine.node, Tracker)]

    def _on_event(self, name: NodeId, event: Event) -> None:
        if isinstance(event, Notice) and "--new-cluster-from" in event.text:
            self.advised.add(name)

    def _read_disk(self, machine: SimulatedMachine) -> Saved:
        return reduce(fold, machine.disk.durable, Saved())

    def _boot(self, name: NodeId, incarnation: int, disk: list[Record], rng: random.Random) -> Tracker:
        machine = self.world.machines[name]
        if not disk:
            machine.disk.durable.append(make_first_snapshot(Configuration(tuple(self.endpoints))))
        saved = self._read_disk(machine)
        founders = list_founders(saved, name, self.endpoints)
        listen = self.endpoints[name]
        return Tracker(name, incarnation, listen, "zlb", self.endpoints, saved, self.config, rng, founders)
