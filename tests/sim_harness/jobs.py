"""A detached job while keeper, runner and collector crash, its disk fills or is restored or lost, and orders come.

The keeper is its core. The runner stores attempts with the real `PageWriter`, and the collector is the real
`Collection`, so the order of their writes is the product's (`job_disks.py`). A process can die between any two, with or
without a power failure. No result or appended line may be delivered twice, no item may run without a grant, and once
the faults have ended every result has to arrive.
"""

import copy
import logging
import random
import tempfile
from collections import Counter
from dataclasses import dataclass, field
from dataclasses import replace as change
from pathlib import Path
from unittest import mock

from msgspec.structs import replace

from tests.sim_harness.fault_mixes import draw_faults
from tests.sim_harness.job_disks import LOG, Died, JobDisks, store_attempt
from tests.sim_harness.scenario import ScenarioOutcome, report_failure
from tests.support.round_hooks import make_hooks
from zlb.core.call_progress import CallProgress
from zlb.core.effects import Effect, Emit
from zlb.core.events import CallEvent, Event
from zlb.core.grid_errors import Unreachable
from zlb.core.ids import NodeId
from zlb.core.job_phase import Complete, Failed, Paused, Running
from zlb.core.job_summary import JobAction, JobSummary
from zlb.core.limits import MS, SECOND
from zlb.jobs.stored.formats import decode_page
from zlb.jobs.stored.result_store import PageWriter, read_pages
from zlb.jobs.submitter.collection import Collection
from zlb.jobs.submitter.keeper_link import KeeperLink, KeptPage, LocalCalls, PageReply
from zlb.maps.journal import Journal
from zlb.maps.work_kind import FUNCTIONS
from zlb.protocols.jobs import life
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


class WriteSummary(CallEvent, frozen=True):
    summary: JobSummary


class Exit(CallEvent, frozen=True):
    """The runner ends."""


class Crash(CallEvent, frozen=True):
    """The process has died among its writes."""


@dataclass
class Folder:
    """The two files on the keeper's disk that are replaced atomically."""

    summary: JobSummary = FIRST
    control: life.JobControl = field(default_factory=lambda: life.JobControl(grant=GRANT))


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
        try:
            with self._world.disks.run_process(self._world.draw_death):
                return [Emit(event) for event in self.step()]
        except Died:
            return [Emit(Crash())]

    def step(self) -> list[Event]:
        raise NotImplementedError


class RunnerNode(PollingNode):
    """The runner of one round. On a full disk it can write nothing, not even its summary."""

    def on_start(self, now: int) -> list[Effect]:
        self._round = self._world.folder.control.retries
        return [] if self._world.read_summary().is_open else [Emit(Exit())]

    def step(self) -> list[Event]:
        if not self._world.has_room:
            return []
        embeds_files = self._rng.random() < 0.5
        store = PageWriter(
            self._world.disks.kept.path,
            self._round,
            FUNCTIONS,
            make_hooks(1 << 40),
            embeds_files=embeds_files,
            keeps_retried=True,
        )
        store.journal = Journal(FIRST)
        try:
            return self._run_items(store)
        finally:
            store.discard()

    def _run_items(self, store: PageWriter) -> list[Event]:
        folder = self._world.folder
        left = sorted(set(range(TOTAL)).difference(store.find_ended(range(TOTAL)), self._world.left_out))
        done, failed = store.count_ended()
        progress = replace(FIRST.progress, done=done + len(self._world.left_out), failed=failed)
        summary = replace(FIRST, progress=progress, retries=self._round)
        if folder.control.wanted == "cancelled":
            return [WriteSummary(summary.in_phase(life.find_ending(folder.control))), Exit()]
        if not left:
            return [WriteSummary(summary.in_phase(Failed() if failed else Complete())), Exit()]
        if folder.control.wanted == "paused":
            return [WriteSummary(summary.in_phase(Paused()))]
        assert folder.control.holds_grant, "an item has run without the submitter's consent"
        outcomes = ["succeeded"] * 3 + (["failed", "retried"] if self._world.faults else [])
        held = []
        for number in self._rng.sample(left, min(len(left), self._rng.randint(1, 3))):
            name = f"{number}-{self._rng.getrandbits(32):08x}"
            held.append(store_attempt(store, number, name, self._rng.choice(outcomes)))
            self._world.attempts[held[-1]] = name
        store._commit(held, has_results=True, is_last=False)
        return [WriteSummary(summary.in_phase(Running()))]


class LossyLink(KeeperLink):
    """The collector's calls to the keeper, any of which may fail."""

    def __init__(self, world: JobWorld) -> None:
        super().__init__(LocalCalls(), str(world.disks.kept.state_dir), JOB)
        self._world = world

    def _reach(self) -> None:
        if not self._world.reaches_keeper():
            raise Unreachable("the keeper does not answer")

    def submit(self, function, *arguments):
        self._reach()
        return super().submit(function, *arguments)

    def read_pages(self, after: int, timeout_s: float | None) -> PageReply:
        self._reach()
        pages = read_pages(self._world.disks.kept.path, after)
        decoded = [KeptPage(position, decode_page(data), name) for position, name, data in pages]
        return PageReply(self._world.read_summary(), decoded)

    def release(self) -> None:
        self._world.check_collected()
        self._world.is_released = True


class CollectorNode(PollingNode):
    """`zlb wait`, which the user starts again whenever it has ended."""

    _collection: Collection | None = None

    def step(self) -> list[Event]:
        if self._world.is_released:
            return []
        if self._collection is None:
            self._collection = Collection(self._world.disks.own)
            self._collection._connect = lambda: LossyLink(self._world)
            self._collection._reviver._next_start_at = float("inf")  # that is left to the keeper
        try:
            if not (self._collection._collect_page(None) or self._collection.summary.is_open):
                self.close()
        except Unreachable:
            self._world.counts["lost calls"] += 1
        except FileNotFoundError as error:
            raise AssertionError(f"a page names a file that is gone: {error}") from error
        return []

    def close(self) -> None:
        if self._collection:
            self._collection.close()
        self._collection = None


class JobWorld(World):
    """The processes, their two disks, and the user."""

    def __init__(self, seed: int, disks: JobDisks) -> None:
        self._rng = stream(seed, "job")
        faults = change(draw_faults(seed), crash=self._rng.choice([0.01, 0.05, 0.2]), end_ns=CHAOS_S * SECOND)
        super().__init__(seed, faults, self._follow)
        self.folder = Folder()
        self.has_room = True
        self.disks = disks
        self.attempts: dict[str, str] = {}
        """The name of each attempt, by that of its files on the keeper."""
        self._has_backups = self._rng.random() < 0.5
        self._loses_keepers = stream(seed, "moves").random() < 0.3
        self.left_out: set[int] = set()
        """The items that the present keeper has not got, because they were collected from a former one."""
        self._abandoned: Counter[str] = Counter()
        """The lines of interrupted deliveries whose keeper was then lost."""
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

    def draw_death(self) -> bool:
        """A step has many more writes than another node's has effects."""
        return self.faults is not None and self._rng.random() < self.faults.crash / 2

    def check_collected(self) -> None:
        collected = self.disks.list_collected()
        successes = Counter(kept.numbers[0] for kept in collected if not kept.failed)
        assert len(successes) == TOTAL, "the job was released while results are missing"
        assert max(successes.values()) == 1, "a result was delivered twice"
        self.disks.fail_power(self.disks.work)
        lines = self._read_lines()
        expected = Counter({self.attempts[kept.files] for kept in collected})
        assert lines >= expected, "the files of a collected attempt are lost"
        # A restore may take away a delivery that was interrupted, and its item then runs again.
        assert lines <= expected + self._abandoned or self.counts["restores"], (
            "an attempt's line was appended twice"
        )

    def _read_lines(self) -> Counter[str]:
        log = self.disks.work / LOG
        return Counter(log.read_text().split() if log.exists() else ())

    def _move(self) -> None:
        """The user gives the job to a new keeper, while `zlb wait` goes on."""
        moved = self.disks.move()
        if moved is None:
            return
        self.counts["moves"] += 1
        first, self.left_out = moved
        self._abandoned |= self._read_lines() - Counter(
            self.attempts[kept.files] for kept in self.disks.list_collected()
        )
        self.crash(self.machines[KEEPER])
        self.folder = Folder(first, life.JobControl(retries=first.retries, grant=GRANT))
        self._backup = copy.deepcopy(self.folder)

    def crash(self, machine: SimulatedMachine) -> None:
        self.counts[f"{machine.name} crashes"] += 1
        if isinstance(machine.node, CollectorNode):
            machine.node.close()
        if self._rng.random() < 0.5:
            self.counts["power failures"] += 1
            self.disks.fail_power(self.disks.work if machine.name == COLLECTOR else self.disks.kept.path)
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
                self.disks.back_up_keeper()
            case 6 if self._has_backups:
                self.counts["restores"] += 1
                self.crash(self.machines[KEEPER])
                self.folder = copy.deepcopy(self._backup)
                self.disks.restore_keeper()
            case 7 | 8:
                self.order(self._rng.choice(["pause", "resume", "resume", "cancel"]))
            case 9 | 10:
                self.order("retry", self._rng.choice([None, GRANT]))
            case 11 if self._loses_keepers:
                self._move()

    def _follow(self, name: NodeId, event: Event) -> None:
        if name == KEEPER:
            self._follow_keeper(event)
            return
        folder = self.folder
        match event:
            case WriteSummary(summary):
                folder.summary = summary
            case Exit():
                self._end_runner()
            case Crash():
                self.crash(self.machines[name])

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
                if self.faults is not None and self._rng.random() < 0.5:  # it has come since the scan
                    self.order("retry", GRANT)
                folder.control = life.end_unused_grant(self.read_summary(), folder.control)


def _make_cpu() -> Cpu:
    return Cpu(1, 1.0, {})


def run(seed: int) -> ScenarioOutcome:
    with tempfile.TemporaryDirectory() as root, mock.patch.object(logging.getLogger("zlb"), "disabled", True):
        disks = JobDisks(Path(root), FIRST)
        with disks.intercept_writes():
            disks.submit()
            world = JobWorld(seed, disks)
            try:
                return _play(world)
            finally:
                if isinstance(collector := world.machines[COLLECTOR].node, CollectorNode):
                    collector.close()


def _play(world: JobWorld) -> ScenarioOutcome:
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
