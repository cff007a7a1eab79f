"""A detached job while keeper, runner and collector crash, its disk fills or is restored, and the user gives orders.

The three processes decide with the cores of `protocols/jobs/`. As in reality they meet only through the job's folder.
Each write is an effect, so a process can die between any two. No result may be delivered twice, no item may run
without a grant, and once the faults have ended every result has to arrive.
"""

from __future__ import annotations

import copy
import random
from dataclasses import dataclass, field
from dataclasses import replace as change

from msgspec.structs import replace

from tests.simulated.fault_mixes import draw_faults
from tests.simulated.scenario import ScenarioOutcome, report_failure
from zlb.core.call_progress import CallProgress
from zlb.core.effects import Effect, Emit
from zlb.core.events import CallEvent, Event
from zlb.core.ids import NodeId
from zlb.core.job_phase import Complete, Failed, Paused, Running
from zlb.core.job_summary import JobAction, JobSummary
from zlb.core.limits import MS, SECOND
from zlb.protocols.jobs import collecting, life
from zlb.protocols.jobs.collecting import Conclusion, Holdings, ItemEnd
from zlb.protocols.jobs.keeper import EndGrant, FailJob, Keeper, KeptJob, ScanJobs, StartRunner
from zlb.sim.engine.cpu import Cpu
from zlb.sim.engine.faults import stream
from zlb.sim.engine.world import SimulatedMachine, World
from zlb.wire.job_grant import JobGrant

TOTAL = 12
JOB = "r-222222"
GRANT = JobGrant(JOB, b"s" * 32, b"k" * 32, 1, b"signature")
FIRST = JobSummary(
    JOB, "map", CallProgress("f", "running", TOTAL, 0, 0, 0, 0.0, 0, 0), keeper="lab", submitter="laptop"
)
KEEPER, RUNNER, COLLECTOR = map(NodeId, ("keeper", "runner", "collector"))
CHAOS_S, HEALING_S = 60, 300


class Page(CallEvent, frozen=True):
    """The runner commits the end of an item."""

    name: int
    item: int
    end: ItemEnd


class WriteSummary(CallEvent, frozen=True):
    summary: JobSummary


class Exit(CallEvent, frozen=True):
    """The runner ends."""


class Deliver(CallEvent, frozen=True):
    """The collector commits a result."""

    page: Page


class DeletePage(CallEvent, frozen=True):
    page: Page


class Release(CallEvent, frozen=True):
    """The collector lets the keeper delete the job."""


@dataclass
class Folder:
    """The job on the keeper's disk."""

    summary: JobSummary = FIRST
    control: life.JobControl = field(default_factory=lambda: life.JobControl(grant=GRANT))
    items: dict[int, ItemEnd] = field(default_factory=dict)
    pages: list[Page | None] = field(default_factory=list)
    """A page that was deleted leaves a gap."""


class KeeperNode(Keeper):
    on_start = Keeper.on_changed


class PollingNode:
    """A process that takes a `step` about once a second."""

    def __init__(self, world: JobWorld, rng: random.Random) -> None:
        self._world = world
        self._rng = rng
        self._due_at = world.now

    def deadline(self) -> int:
        return self._due_at

    def on_start(self, now: int) -> list[Effect]:
        return []

    def on_tick(self, now: int) -> list[Effect]:
        self._due_at = now + self._rng.randint(100 * MS, 2 * SECOND)
        return [Emit(event) for event in self.step()]

    def step(self) -> list[Event]:
        raise NotImplementedError


class RunnerNode(PollingNode):
    """The runner of one round. On a full disk it can write nothing, not even its summary."""

    def on_start(self, now: int) -> list[Effect]:
        self._round = self._world.folder.control.retries
        return [] if self._world.read_summary().is_open else [Emit(Exit())]

    def step(self) -> list[Event]:
        folder = self._world.folder
        if not self._world.has_room:
            return []
        ended = {
            item: end for item, end in folder.items.items() if end.round == self._round or not end.has_failed
        }
        left = [item for item in range(TOTAL) if item not in ended]
        failed = sum(end.has_failed for end in ended.values())
        progress = replace(FIRST.progress, done=len(ended), failed=failed)
        summary = replace(FIRST, progress=progress, retries=self._round)
        if folder.control.wanted == "cancelled":
            return [WriteSummary(summary.in_phase(life.find_ending(folder.control))), Exit()]
        if not left:
            return [WriteSummary(summary.in_phase(Failed() if failed else Complete())), Exit()]
        if folder.control.wanted == "paused":
            return [WriteSummary(summary.in_phase(Paused()))]
        assert folder.control.holds_grant, "an item has run without the submitter's consent"
        fails = self._world.faults is not None and self._rng.random() < 0.2
        page = Page(self._rng.getrandbits(32), self._rng.choice(left), ItemEnd(self._round, fails))
        return [page, WriteSummary(summary.in_phase(Running()))]


class CollectorNode(PollingNode):
    """`zlb wait`, which the user starts again whenever it has ended."""

    _position = 0
    _has_read_from_start = False

    def step(self) -> list[Event]:
        world = self._world
        if not world.reaches_keeper():
            return []
        for position, page in enumerate(world.folder.pages, 1):
            if page and position > self._position:
                self._position = position
                if collecting.replaces(page.end, world.collected.get(page.item)):
                    return [Deliver(page), DeletePage(page)]
                return [DeletePage(page)]
        summary = world.read_summary()
        if summary.is_open:
            return []
        conclusion = collecting.conclude(summary, world.count_holdings(), self._has_read_from_start)
        self._position = 0
        self._has_read_from_start = conclusion is Conclusion.READ_AGAIN
        return [Release()] if conclusion is Conclusion.RELEASE else []


class JobWorld(World):
    """The processes, their two disks, and the user."""

    def __init__(self, seed: int) -> None:
        self._rng = stream(seed, "job")
        faults = change(draw_faults(seed), crash=self._rng.choice([0.01, 0.05, 0.2]), end_ns=CHAOS_S * SECOND)
        super().__init__(seed, faults, self._follow)
        self.folder = Folder()
        self.has_room = True
        self.collected: dict[int, ItemEnd] = {}
        self.is_released = False
        self._backup = Folder()
        self.add(KEEPER, lambda *_: KeeperNode(), _make_cpu)
        self.add(RUNNER, lambda _, __, rng: RunnerNode(self, rng), _make_cpu, returns=False, starts=False)
        self.add(COLLECTOR, lambda _, __, rng: CollectorNode(self, rng), _make_cpu)

    def is_up(self, name: NodeId) -> bool:
        return self.machines[name].node is not None

    def reaches_keeper(self) -> bool:
        is_lost = self.faults is not None and self._rng.random() < self.faults.loss
        return self.is_up(KEEPER) and not is_lost

    def read_summary(self) -> JobSummary:
        return life.find_current(self.folder.summary, self.folder.control, self.is_up(RUNNER), self.has_room)

    def count_holdings(self) -> Holdings:
        return Holdings(len(self.collected), sum(not end.has_failed for end in self.collected.values()))

    def crash(self, machine: SimulatedMachine) -> None:
        self.counts[f"{machine.name} crashes"] += 1
        super().crash(machine)
        if machine.name == KEEPER:  # a runner ends with its peer
            self._end_runner()

    def _end_runner(self) -> None:
        runner = self.machines[RUNNER]
        runner.node = runner.due = None

    def order(self, action: JobAction, grant: JobGrant | None = None) -> None:
        control = self.folder.control
        if self.reaches_keeper() and not life.explain_refusal(self.read_summary(), control, action, grant):
            self.counts[action] += 1
            self.folder.control = life.apply_action(control, action, grant)
            self.call(self.now, KEEPER, Keeper.on_changed)

    def disturb(self) -> None:
        """Do what may happen within a second."""
        match self._rng.randrange(25):
            case 0:
                self.has_room = False
            case 1 | 2 | 3:
                self.has_room = True
            case 4 | 5:
                self._backup = copy.deepcopy(self.folder)
            case 6:
                self.counts["restores"] += 1
                self.crash(self.machines[KEEPER])
                self.folder = copy.deepcopy(self._backup)
            case 7 | 8:
                self.order(self._rng.choice(["pause", "resume", "resume", "cancel"]))
            case 9 | 10:
                self.order("retry", self._rng.choice([None, GRANT]))

    def _follow(self, name: NodeId, event: Event) -> None:
        if name == KEEPER:
            self._follow_keeper(event)
            return
        folder = self.folder
        match event:
            case Page(_, item, end):
                folder.items[item] = end
                folder.pages.append(event)
            case WriteSummary(summary):
                folder.summary = summary
            case Exit():
                self._end_runner()
            case Deliver(page):
                earlier = self.collected.get(page.item)
                assert earlier is None or earlier.has_failed, "a result was delivered twice"
                self.collected[page.item] = page.end
            case DeletePage(page) if self.reaches_keeper():
                folder.pages[folder.pages.index(page)] = None
            case Release():
                assert self.count_holdings().succeeded == TOTAL, (
                    "the job was released while results are missing"
                )
                self.is_released = True

    def _follow_keeper(self, event: Event) -> None:
        folder = self.folder
        match event:
            case ScanJobs():
                asker = self.machines[KEEPER].node
                job = KeptJob.describe(self.read_summary(), folder.control, self.is_up(RUNNER), self.has_room)
                ends_at = self.now + self._rng.randint(MS, 500 * MS)
                self.call(
                    ends_at, KEEPER, lambda node, now: node.on_scanned(now, [job]) if node is asker else []
                )
            case StartRunner():
                self.start(self.now, RUNNER)
            case FailJob(_, why):
                folder.control = life.fail_job(folder.control, why)
            case EndGrant():
                folder.control = life.end_unused_grant(self.read_summary(), folder.control)


def _make_cpu() -> Cpu:
    return Cpu(1, 1.0, {})


def run(seed: int) -> ScenarioOutcome:
    world = JobWorld(seed)
    with report_failure(world):
        for _ in range(CHAOS_S):
            world.run(world.now + SECOND)
            world.disturb()
            can_run = world.has_room and world.is_up(RUNNER)
            assert can_run or world.read_summary().phase != Running(), (
                "a job that is stuck is shown as running"
            )
        world.end_faults()
        world.has_room = True
        for _ in range(HEALING_S):
            world.run(world.now + SECOND)
            summary = world.read_summary()
            if summary.phase == Paused():
                world.order("resume")
            elif not summary.is_open:
                world.order("retry", GRANT)
            if world.is_released and not world.folder.control.holds_grant:
                break
        assert world.is_released, "the results have not all arrived"
        assert not world.folder.control.holds_grant, "the grant has outlived the job"
    return ScenarioOutcome.from_world(world)
