"""A detached job's cores together, while its keeper, runner and collector crash and the user gives orders."""

import copy
import random
from collections import Counter
from dataclasses import dataclass, field

import msgspec
import pytest
from msgspec.structs import replace

from zlb.core.call_progress import CallProgress
from zlb.core.effects import Emit
from zlb.core.job_phase import (
    Cancelled,
    Complete,
    Failed,
    Halted,
    Paused,
    Running,
    Stopping,
    Waiting,
    describe_phase,
    infer_phase,
)
from zlb.core.job_summary import JobSummary
from zlb.core.limits import SECOND
from zlb.protocols.jobs import life
from zlb.protocols.jobs.choice import SHARES_KEY, Rank, choose_best, explain_refusals
from zlb.protocols.jobs.collecting import Conclusion, Holdings, ItemEnd, conclude, replaces
from zlb.protocols.jobs.keeper import EndGrant, FailJob, Keeper, KeptJob, ScanJobs, StartRunner
from zlb.wire.job_messages import JobGrant, KeeperOffer

TOTAL = 12
GRANT = JobGrant("r-222222", b"s" * 32, b"k" * 32, 1, b"signature")
FIRST = JobSummary(
    "r-222222",
    "map",
    CallProgress("f", "running", TOTAL, 0, 0, 0, 0.0, 0, 0),
    keeper="lab",
    submitter="laptop",
)


@dataclass
class KeeperDisk:
    summary: JobSummary = FIRST
    control: life.JobControl = field(default_factory=lambda: life.JobControl(grant=GRANT))
    items: dict = field(default_factory=dict)
    pages: list = field(default_factory=list)
    """Each is a name and an item's end. A page that was deleted is None."""


class World:
    """Each step is one second, in which the runner commits at most one item and the collector takes one step."""

    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.disk = KeeperDisk()
        self.now = 0
        self.has_room = True
        self.is_calm = False
        self.runner_round = None
        self.held = {}
        self.applied = Counter()
        self.conclusion = None
        self.reboot_keeper()
        self.crash_collector()

    def read(self):
        disk = self.disk
        return life.find_current(disk.summary, disk.control, self.runner_round is not None, self.has_room)

    def reboot_keeper(self):
        self.runner_round = None
        self.keeper = Keeper()
        self.perform(self.keeper.on_changed(self.now))

    def perform(self, effects):
        for effect in effects:
            disk = self.disk
            match effect:
                case Emit(ScanJobs()):
                    is_open = self.read().is_open and disk.control.wanted != "cancelled"
                    has_runner = self.runner_round is not None
                    job = KeptJob(
                        "j", is_open, has_runner, len(disk.pages), "", self.has_room, disk.control.holds_grant
                    )
                    self.perform(self.keeper.on_scanned(self.now, [job]))
                case Emit(StartRunner()):
                    assert self.has_room and self.runner_round is None
                    self.runner_round = disk.control.retries
                case Emit(FailJob(_, why)):
                    disk.control = life.fail_job(disk.control, why)
                case Emit(EndGrant()) if not self.read().is_open:
                    disk.control = life.end_grant(disk.control)

    def order(self, action, grant=None):
        disk = self.disk
        if life.explain_refusal(self.read(), disk.control, action, grant):
            return False
        disk.control = life.apply_action(disk.control, action, grant)
        self.conclusion = None
        self.perform(self.keeper.on_changed(self.now))
        return True

    def step_runner(self):
        disk, number = self.disk, self.runner_round
        if number is None:
            return
        ended = {item: end for item, end in disk.items.items() if end.round == number or not end.has_failed}
        left = [item for item in range(TOTAL) if item not in ended]
        failed = sum(end.has_failed for end in ended.values())
        if disk.control.wanted == "cancelled":
            phase = life.find_ending(disk.control)
        elif not left:
            phase = Failed() if failed else Complete()
        elif disk.control.wanted == "paused" or not self.has_room:
            phase = Paused() if self.has_room else Waiting("room")
        else:
            assert disk.control.holds_grant, "an item has run without the submitter's consent"
            item = self.rng.choice(left)
            disk.items[item] = ItemEnd(number, not self.is_calm and self.rng.random() < 0.2)
            disk.pages.append((self.rng.random(), item, disk.items[item]))
            phase = Running()
        progress = replace(FIRST.progress, done=len(ended), failed=failed)
        disk.summary = replace(FIRST, progress=progress, retries=number).in_phase(phase)
        if not disk.summary.is_open:
            self.runner_round = None

    def crash_collector(self):
        self.position = 0
        self.has_read_from_start = False
        self.stored = None

    def step_collector(self):
        pages = self.disk.pages
        if self.stored is not None:  # the keeper deletes it only after the collector's commit
            pages[:] = [None if page == self.stored else page for page in pages]
            self.stored = None
            return
        summary = self.read()
        found = [
            (position, page) for position, page in enumerate(pages, 1) if page and position > self.position
        ]
        if found:
            self.position, self.stored = found[0]
            _, item, end = self.stored
            if replaces(end, self.held.get(item)):
                self.held[item] = end
                self.applied[item] += not end.has_failed
        elif not summary.is_open:
            holdings = Holdings(len(self.held), sum(not end.has_failed for end in self.held.values()))
            self.conclusion = conclude(summary, holdings, self.has_read_from_start)
            if self.conclusion is Conclusion.READ_AGAIN:
                self.position = 0
                self.has_read_from_start = True
            if self.conclusion is Conclusion.RELEASE:
                assert sorted(+self.applied) == list(range(TOTAL))

    def step(self):
        self.now += SECOND
        self.step_runner()
        self.step_collector()
        self.perform(self.keeper.on_tick(self.now))
        assert max(self.applied.values(), default=0) <= 1, "a result was delivered twice"

    def strike(self, backup):
        fault = self.rng.randrange(40)
        if fault == 0:
            self.runner_round = None
        elif fault == 1:
            self.reboot_keeper()
        elif fault in (2, 3):
            self.crash_collector()
        elif fault == 4:
            self.has_room = not self.has_room
        elif fault == 5:
            self.disk = copy.deepcopy(backup)
            self.reboot_keeper()
        elif fault in (6, 7, 8):
            self.order(("pause", "resume", "cancel")[fault - 6])
        elif fault == 9:
            self.order("retry", self.rng.choice([None, GRANT]))


@pytest.mark.parametrize("first_seed", range(0, 300, 50))
def test_every_result_is_collected_once_whatever_crashes(first_seed):
    for seed in range(first_seed, first_seed + 50):
        world = World(seed)
        backup = copy.deepcopy(world.disk)
        for _ in range(60):
            world.strike(backup)
            world.step()
            if world.rng.random() < 0.1:
                backup = copy.deepcopy(world.disk)
        world.is_calm = world.has_room = True
        world.has_read_from_start = False
        world.conclusion = None
        for _ in range(300):
            world.order("resume")
            if not world.read().is_open:
                world.order("retry", GRANT)
            world.step()
        assert world.conclusion is Conclusion.RELEASE, seed
        assert not world.disk.control.holds_grant, seed


@pytest.mark.parametrize(
    ("phase", "failed", "holdings", "expected"),
    [
        (Complete(), 0, Holdings(TOTAL - 1, TOTAL - 1), Conclusion.INCOMPLETE),
        (Complete(), 0, Holdings(TOTAL, TOTAL - 1), Conclusion.INCOMPLETE),
        (Failed(), 2, Holdings(TOTAL - 1, TOTAL - 2), Conclusion.INCOMPLETE),
        (Failed(), 2, Holdings(TOTAL, TOTAL - 2), Conclusion.COLLECTED),
        (Halted(has_succeeded=True), 0, Holdings(1, 1), Conclusion.COLLECTED),
        (Cancelled(), 0, Holdings(0, 0), Conclusion.COLLECTED),
    ],
)
def test_job_is_not_collected_while_results_are_missing(phase, failed, holdings, expected):
    summary = replace(FIRST, progress=replace(FIRST.progress, failed=failed)).in_phase(phase)
    assert conclude(summary, holdings, has_read_from_start=True) is expected


def test_only_the_submitters_retry_renews_the_grant():
    control = life.JobControl(grant=GRANT)
    later = replace(GRANT, expires_wall_ns=2)
    assert life.apply_action(control, "resume", later).grant == GRANT
    assert not life.apply_action(control, "cancel", later).holds_grant
    assert not life.fail_job(control, "why").holds_grant
    # The keeper has not yet noticed the end, so the grant is still there.
    assert "laptop" in life.explain_refusal(FIRST.in_phase(Failed()), control, "retry", None)


@pytest.mark.parametrize(
    "phase",
    [
        Running("late"),
        Paused(),
        Waiting("runner"),
        Stopping(),
        Complete(),
        Halted(True),
        Halted(False),
        Failed("x"),
    ],
)
def test_phase_survives_a_release_that_knows_only_its_text(phase):
    assert infer_phase(*describe_phase(phase)) == phase
    assert (
        msgspec.msgpack.decode(msgspec.msgpack.encode(FIRST.in_phase(phase)), type=JobSummary).phase == phase
    )


@pytest.mark.parametrize(
    ("stays_on_here", "expected", "others"),
    [
        (True, None, {"laptop": (False, True)}),
        (True, "desk", {"desk": (True, True)}),
        (True, None, {"colleague": (True, False)}),
        (False, "colleague", {"colleague": (True, False), "laptop": (False, True)}),
        (False, "desk", {"colleague": (True, False), "desk": (True, True)}),
        (False, None, {"colleague": (False, False)}),
        (False, None, {}),
    ],
)
def test_keeper_is_the_machine_most_likely_to_stay_and_then_the_owners(stays_on_here, expected, others):
    ranks = {name: Rank(*merits, True, 100 - index) for index, (name, merits) in enumerate(others.items())}
    assert choose_best(ranks, stays_on_here) == expected


def test_machines_that_share_a_key_keep_nothing():
    def offer(host, state_dir="/state"):
        return KeeperOffer(host, bytes(32), "", True, 1, state_dir)

    offers = {
        "cluster.aaaaaaaaaaaaaaaa.p-1": offer("node1"),
        "cluster.aaaaaaaaaaaaaaaa.p-2": offer("node2"),
        "pods.bbbbbbbbbbbbbbbb.p-1": offer("pod", "/one"),
        "pods.bbbbbbbbbbbbbbbb.p-2": offer("pod", "/two"),
        "desk.cccccccccccccccc.p-1": offer("desk"),
        "desk.cccccccccccccccc.p-2": offer("desk"),
    }
    assert explain_refusals(offers) == dict.fromkeys(list(offers)[:4], SHARES_KEY)
