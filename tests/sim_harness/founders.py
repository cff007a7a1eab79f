"""Simulates the founding of a cluster in which one founder has a wrong `--cluster` list.

Founders start in any order, under faults, and every leader is given jobs. Later the user corrects the list and
restarts that founder with its disk. All must then be one cluster that has every job that was committed.
"""

import random
from dataclasses import replace
from functools import partial

from tests.sim_harness.fault_mixes import (
    draw_replica_faults,
)
from tests.sim_harness.scenario import ScenarioOutcome, report_failure
from tests.support.replica_records import fold
from zlb.core.config import RaftConfig
from zlb.core.effects import Effect
from zlb.core.events import Event, Notice, Stopped
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import MS, SECOND
from zlb.core.replica import Configuration, ReplicaRecord, Saved
from zlb.core.work import Record, StopRule
from zlb.nodes.tracker import Tracker
from zlb.protocols.raft.sessions import repeatable
from zlb.protocols.tracker import commands
from zlb.protocols.tracker.cluster_start import correct_founders, list_founders, make_first_snapshot
from zlb.sim.engine.cpu import Cpu
from zlb.sim.engine.faults import stream
from zlb.sim.engine.world import SimulatedMachine, World, WorldObserver

MISTAKES = "shorter", "longer", "wrong name", "wrong port"
HOST_MISTAKES = "unknown host", "host of another founder", "swapped hosts"
FAULTS_END_NS = 6 * SECOND
RECOVERY_NS = 20 * SECOND
STEP_NS = 250 * MS


def run(seed: int, mistyped_hosts: bool = False) -> ScenarioOutcome:
    """Simulate the founders of `seed`. Raises `ScenarioFailure` if a check fails.

    `mistyped_hosts`: the lists differ only in a host name, which founders cannot tell from an alias and so tolerate.
    """
    scenario = _FoundersScenario(seed, mistyped_hosts)
    with report_failure(scenario.world):
        scenario.run()
    return ScenarioOutcome.from_world(scenario.world)


class _FoundersScenario(WorldObserver):
    def __init__(self, seed: int, mistyped_hosts: bool) -> None:
        rng = stream(seed, "founders")
        self.faults = replace(draw_replica_faults(seed), end_ns=FAULTS_END_NS, delay_ns_max=20 * MS)
        self.world = World(seed, self.faults, self._on_event)
        self.world.observer = self
        self.correct = {
            NodeId(f"t{i}"): Endpoint(
                f"tcp://host{i}:7101" if mistyped_hosts else f"tcp://127.0.0.1:{7101 + i}"
            )
            for i in range(rng.choice([3, 3, 5]))
        }
        self.lists = {
            name: dict(rng.sample(list(self.correct.items()), len(self.correct))) for name in self.correct
        }
        self.mistaken, victim = rng.sample(list(self.correct), 2)
        self.is_tolerated = mistyped_hosts
        self._make_mistake(rng.choice(HOST_MISTAKES if mistyped_hosts else MISTAKES), victim)
        self.warned: set[NodeId] = set()
        self.committed: set[str] = set()
        for name, endpoint in self.correct.items():
            boot = partial(self._boot, name)
            self.world.add(name, boot, lambda: Cpu(0, 1.0, {}), listen=endpoint, syncs=True, starts=False)
            self.world.start(rng.choice([0, rng.randint(0, 4 * SECOND)]), name)

    def run(self) -> None:
        world = self.world
        while world.now < FAULTS_END_NS:
            self._step()
        world.end_faults()
        while not (self.committed if self.is_tolerated else self.mistaken in self.warned):
            self._step()
        self.lists[self.mistaken] = self.correct
        world.crash(world.machines[self.mistaken])
        world.start(world.now, self.mistaken)
        before = set(self.committed)
        while not all(
            isinstance(machine.node, Tracker) and before < set(machine.node.registry.jobs)
            for machine in world.machines.values()
        ):
            self._step()

    def after_step(self, machine: SimulatedMachine) -> None:
        tracker = machine.node
        if isinstance(tracker, Tracker) and tracker.registry.history and not machine.held:
            voters = tracker.replica.configuration.voters
            assert voters == tuple(self.correct), f"{machine.name} counts a majority among {voters}"
            assert self.is_tolerated or self.lists[machine.name] == self.correct, (
                f"{machine.name} was admitted with a wrong list"
            )
            self.committed.update(tracker.registry.jobs)

    def _make_mistake(self, mistake: str, victim: NodeId) -> None:
        self.world.counts[mistake] += 1
        founders, unused = self.lists[self.mistaken], Endpoint("tcp://127.0.0.1:7199")
        third = min(set(founders) - {self.mistaken, victim})
        match mistake:
            case "unknown host":
                founders[victim] = Endpoint("tcp://typo:7101")
            case "host of another founder":
                founders[victim] = founders[third]
            case "swapped hosts":
                founders[victim], founders[third] = founders[third], founders[victim]
            case "shorter":
                del founders[victim]
            case "longer":
                founders[NodeId("extra")] = unused
            case "wrong name":
                founders[NodeId("typo")] = founders.pop(victim)
            case "wrong port":
                founders[victim] = unused

    def _step(self) -> None:
        world = self.world
        assert world.now < FAULTS_END_NS + RECOVERY_NS, f"no progress; warned: {sorted(self.warned)}"
        for name in self.correct:
            world.call(world.now, name, submit_if_leading)
        world.run(world.now + STEP_NS)

    def _on_event(self, name: NodeId, event: Event) -> None:
        assert not isinstance(event, Stopped), f"{name} was removed from the cluster"
        if isinstance(event, Notice) and "lists differ" in event.text:
            self.warned.add(name)

    def _boot(self, name: NodeId, incarnation: int, disk: list[Record], rng: random.Random) -> Tracker:
        saved, listed = Saved(), self.lists[name]
        for record in disk:
            assert isinstance(record, ReplicaRecord)
            saved = fold(saved, record)
        configuration = Configuration(tuple(sorted(listed)))
        first = correct_founders(saved, configuration) if disk else make_first_snapshot(configuration)
        if first is not None:
            self.world.machines[name].disk.durable.append(first)
            saved = fold(saved, first)
        founders = list_founders(saved, name, listed)
        return Tracker(name, incarnation, listed[name], "zlb", listed, saved, RaftConfig(), rng, founders)


def submit_if_leading(tracker: Tracker, now: int) -> list[Effect]:
    if tracker.registry.history and tracker.duties is not None:
        job = f"{tracker.me}-{now}"
        submit = commands.Submit(job, job, "", "k", b"", ((0, 9),), StopRule.ALL, 0)
        tracker.replica.propose(now, repeatable(commands.pack(submit)))
    return []
