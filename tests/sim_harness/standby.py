"""A job with a standby while its machines crash, freeze, fill up or are lost, links are cut, and orders come.

Every decision is made by `protocols/jobs/`. The disks are dictionaries, on which a commit is atomic; the real ones are
tested in `tests/jobs/test_mirroring.py`. A machine can die between any two writes, and may then lose those files that
the product does not flush.
"""

from collections import Counter
from dataclasses import dataclass, field
from dataclasses import replace as change
from typing import NamedTuple

from msgspec.structs import replace

from tests.sim_harness.fault_mixes import draw_faults
from tests.sim_harness.scenario import ScenarioOutcome, report_failure
from zlb.core.call_progress import CallProgress
from zlb.core.ids import NodeId
from zlb.core.job_phase import Complete, Failed, Paused, Running
from zlb.core.job_summary import JobSummary, RunningItem
from zlb.core.limits import JOB_HEARTBEAT_NS, SECOND
from zlb.jobs.job_peers import REPLY_S
from zlb.protocols.jobs import life, standby
from zlb.protocols.jobs.collecting import Conclusion, Holdings, ItemEnd, conclude, replaces
from zlb.sim.engine.cpu import Cpu
from zlb.sim.engine.faults import stream
from zlb.sim.engine.world import World
from zlb.wire.job_grant import JobGrant
from zlb.wire.job_pair import CopyGrants, PairOrder

JOB = "r-222222"
TOTAL = 12
NAMES = NodeId("keeper"), NodeId("standby")
FIRST = JobSummary(JOB, "map", CallProgress("f", "running", TOTAL, 0, 0, 0, 0.0, 0, 0), keeper="lab")
GRANTS = [CopyGrants(*[JobGrant(JOB, b"s" * 32, key * 32, 1, b"signature")] * 2) for key in (b"0", b"1")]
STEP_S, CHAOS_S, HEALING_S = 5, 240, 900


def make_control(side):
    grants = GRANTS[side]
    return life.JobControl(grant=grants.run, pair=life.PairControl(side, grants.mirror, GRANTS[1 - side]))


class PowerCut(Exception):
    """The machine has died before a write."""


class ModelCommit(NamedTuple):
    """A commit with one page, which has one result."""

    name: str
    number: int
    end: ItemEnd


@dataclass
class CopyDisk:
    control: life.JobControl
    summary: JobSummary = FIRST
    note: standby.PartnerNote = field(default_factory=standby.PartnerNote)
    own: list[ModelCommit] = field(default_factory=list)
    copied: list[str] = field(default_factory=list)
    pages: dict[str, ModelCommit] = field(default_factory=dict)
    receipts: set[str] = field(default_factory=set)
    ends: dict[int, ItemEnd] = field(default_factory=dict)
    has_room: bool = True
    cancelled_round: int = -1
    """For the check: the latest round of whose cancellation this machine has heard."""


class CopyNode:
    """A peer with its heartbeats, mirror and runner."""

    def __init__(self, world, side, rng):
        self._world, self._side, self._rng = world, side, rng
        self.disk = world.disks[side]
        self._silence = standby.PartnerSilence(world.now)
        self._has_asked = False
        self._is_merge_waiting = False
        self._asked_at = None
        self._due_at = world.now
        self.running = None
        """The item of its runner, with its round and the time of its end."""

    def deadline(self):
        return self._due_at

    def on_start(self, now):
        return []

    def on_tick(self, now):
        self._due_at = now + self._rng.randint(JOB_HEARTBEAT_NS, 4 * JOB_HEARTBEAT_NS)
        return self.attempt(lambda: (self._send_heartbeat(now), self._run(now)))

    def attempt(self, step):
        try:
            step()
        except PowerCut:
            self._world.switch_off(self._side, self._rng.choice([1, 20, 90]))
        return []

    def read_summary(self):
        disk = self.disk
        return life.find_current(disk.summary, disk.control, bool(self.running), disk.has_room)

    def write_control(self, control):
        if control != self.disk.control:
            self._world.may_die()
            if control.leads and not self.disk.control.leads:
                self._world.counts["takeovers"] += 1
            self._world.log(
                self._side, f"{control.wanted}, round {control.retries}, term {control.pair.term}"
            )
            self.disk.control = control
        if control.wanted == "cancelled" and not control.failure:
            self.disk.cancelled_round = control.retries

    def _describe(self):
        state = standby.describe_copy(self.read_summary(), self.disk.control)
        return replace(state, last_commit=self.disk.own[-1].name if self.disk.own else "")

    def _send_heartbeat(self, now):
        if self._asked_at is None:
            self._asked_at = now
            self._world.send(1 - self._side, self._describe(), is_reply=False)
        elif now - self._asked_at > REPLY_S * SECOND:
            self._asked_at = None
            self.write_control(self._silence.on_missed(now, self.disk.control, self.read_summary()))
            self.disk.note = replace(self.disk.note, is_linked=False)
            self._has_asked = True

    def on_heard(self, theirs, is_reply):
        disk = self.disk
        self._silence.on_heard(self._world.now)
        self.write_control(
            standby.merge_control(disk.control, self.read_summary(), theirs, lambda: disk.has_room)
        )
        self._has_asked = True
        has_all = not theirs.last_commit or theirs.last_commit in disk.copied
        if disk.has_room:
            disk.note = standby.PartnerNote(can_lead=theirs.summary.is_open)
            if not self.running:
                disk.summary = (
                    standby.adopt_summary(disk.control, self.read_summary(), theirs, has_all) or disk.summary
                )
            if not has_all and self._rng.random() < self._world.mirror_speed:
                self._mirror()
        if is_reply:
            self._asked_at = None
        else:
            self._world.send(1 - self._side, self._describe(), is_reply=True)

    def _mirror(self):
        partner = self._world.reach(1 - self._side, "partner")
        if partner is None:
            return
        disk = self.disk
        for name in partner.disk.receipts.intersection(disk.pages):
            disk.receipts.add(name)
            del disk.pages[name]
        for commit in partner.disk.own[len(disk.copied) :]:
            is_news = replaces(commit.end, disk.ends.get(commit.number))
            if is_news and commit.end.has_failed:
                self.write_control(
                    standby.retry_partners_failure(disk.control, self.read_summary(), commit.end.round)
                )
            self._is_merge_waiting = bool(self.running) and (is_news or not disk.control.leads)
            if self._is_merge_waiting:
                return
            self._world.may_die()
            disk.copied.append(commit.name)
            if commit.name not in partner.disk.receipts:
                disk.pages[commit.name] = partner.disk.pages[commit.name]
            if is_news:
                disk.ends[commit.number] = commit.end

    def _run(self, now):
        disk = self.disk
        current = self.read_summary()
        if not current.is_open:
            self.write_control(life.end_unused_grant(current, disk.control))
        control = disk.control
        if not (current.is_open and (control.leads or self.running) and self._has_asked and disk.has_room):
            self.running = None
        elif control.wanted == "cancelled":
            self.running = None
            disk.summary = current.in_phase(life.find_ending(control))
        elif self.running is None or now >= self.running[2]:
            self._end_item()
            if self._is_merge_waiting:
                self._mirror()
            if disk.control.leads:
                self._start_item(now)

    def _end_item(self):
        if self.running is None:
            return
        disk = self.disk
        number, round_number, _ = self.running
        has_failed = self._world.faults is not None and self._rng.random() < 0.1
        has_failed |= self._side == 1 and number in self._world.needs_keeper
        self._world.half_written.discard((self._side, number))
        commit = ModelCommit(f"{self._side}-{len(disk.own)}", number, ItemEnd(round_number, has_failed))
        self._world.may_die()
        self._world.log(self._side, str(commit))
        disk.own.append(commit)
        disk.pages[commit.name] = commit
        disk.ends[number] = commit.end
        self.running = None

    def _start_item(self, now):
        disk = self.disk
        control = disk.control
        ended = {n: end for n, end in disk.ends.items() if end.round == control.retries or not end.has_failed}
        failed = sum(end.has_failed for end in ended.values())
        progress = replace(FIRST.progress, done=len(ended), failed=failed)
        summary = replace(FIRST, progress=progress, retries=control.retries)
        self._world.may_die()
        if len(ended) == TOTAL:
            disk.summary = summary.in_phase(Failed() if failed else Complete())
        elif control.wanted == "paused":
            disk.summary = summary.in_phase(Paused())
        else:
            assert control.retries > disk.cancelled_round, "a cancelled job was resumed"
            assert control.holds_grant, "an item has run without the submitter's consent"
            number = min(set(range(TOTAL)) - set(ended))
            self._world.starts[number] += 1
            self._world.half_written.add((self._side, number))
            self.running = number, control.retries, now + self._world.item_s * SECOND
            disk.summary = replace(summary, running=(RunningItem(number, "", 0),)).in_phase(Running())


class PairWorld(World):
    """The two machines and the submitter. Without `faults`, only what a test orders goes wrong."""

    def __init__(self, seed=0, faults=None, item_s=10):
        super().__init__(seed, faults, lambda *_: None)
        self.rng = stream(seed, "pair")
        self.item_s = item_s
        self.mirror_speed = 1.0
        self.disks = [CopyDisk(make_control(side)) for side in (0, 1)]
        self.cut_until = {"partner": 0, 0: 0, 1: 0}
        """The link between the machines, and the submitter's with each."""
        self.lost = None
        self.starts = Counter()
        self.needs_keeper = set()
        """The items that fail on the first standby, which lacks their data."""
        self.half_written = set()
        """The side and the item of each attempt that has begun to overwrite its shared output, and not ended."""
        self.collected = {}
        self.successes = Counter()
        self.is_released = False
        self._round = 0
        for side, name in enumerate(NAMES):
            self.add(
                name,
                lambda _, __, rng, side=side: CopyNode(self, side, rng),
                lambda: Cpu(1, 1.0, {}),
                returns=False,
            )

    def wait(self, seconds):
        self.run(self.now + seconds * SECOND)

    def log(self, side, text):
        self.transcript.add(self.now, NAMES[side], text)

    def may_die(self):
        if self.faults is not None and self.rng.random() < self.faults.crash:
            raise PowerCut

    def switch_off(self, side, seconds=None):
        """Without `seconds`, the machine is lost for good."""
        machine = self.machines[NAMES[side]]
        self.crash(machine)
        self.half_written = {one for one in self.half_written if one[0] != side}  # a documented limit
        disk = self.disks[side]
        if disk.summary.is_open and self.rng.random() < 0.5:
            disk.summary = FIRST
            disk.note = standby.PartnerNote()
        if seconds is None:
            self.counts["lost machines"] += 1
            self.lost = side
            machine.stopped = True
        else:
            self.start(self.now + seconds * SECOND, machine.name)

    def cut(self, link, seconds):
        self.counts["cuts"] += 1
        self.cut_until[link] = self.now + seconds * SECOND

    def freeze(self, side, seconds):
        self.machines[NAMES[side]].paused_until = self.now + seconds * SECOND

    def reach(self, side, link):
        machine = self.machines[NAMES[side]]
        is_lost = self.faults is not None and self.rng.random() < self.faults.loss
        if is_lost or self.now < max(self.cut_until[link], machine.paused_until):
            return None
        return machine.node

    def send(self, side, state, is_reply):
        if self.reach(side, "partner") is None:
            return
        delays = [0]
        if self.faults is not None:
            delays = [self.rng.randint(0, self.faults.delay_ns_max)]
            if self.rng.random() < self.faults.double / 4:  # a repeated request, which later ones overtake
                delays.append(self.rng.randint(0, int(REPLY_S * SECOND)))
        for delay in delays:
            self.call(
                self.now + delay,
                NAMES[side],
                lambda node, _: node.attempt(lambda: node.on_heard(state, is_reply)),
            )

    # -- the submitter

    def ask_both(self):
        answers = []
        for side in (0, 1):
            if node := self.reach(side, side):
                hosts = NAMES[side], NAMES[1 - side]
                summary = standby.add_standby(node.read_summary(), node.disk.control, hosts, node.disk.note)
                answers.append((side, node, summary))
        return sorted(answers, key=lambda answer: standby.rank_answer(answer[2]), reverse=True)

    def order(self, action, clock_error_s=0):
        answers = self.ask_both()
        if action == "retry":
            self._round = max([self._round, *(summary.retries for *_, summary in answers[:1])]) + 1
        issued = max(0, self.now + clock_error_s * SECOND)
        for side, node, summary in answers:
            control = node.disk.control
            if life.explain_refusal(summary, control, action, GRANTS[side].run):
                return
            self.counts[action] += 1
            order = PairOrder(issued, self._round, GRANTS[side], GRANTS[1 - side])
            changed = standby.apply_order(control, action, order)
            node.attempt(lambda node=node, changed=changed: node.write_control(changed))

    def collect(self):
        for side, node, summary in self.ask_both()[:1]:
            for commit in list(node.disk.pages.values()):
                if replaces(commit.end, self.collected.get(commit.number)):
                    self.collected[commit.number] = commit.end
                    self.successes[commit.number] += not commit.end.has_failed
                if self.faults is not None and self.rng.random() < 0.1:  # it is interrupted before it deletes
                    return
                node.disk.receipts.add(commit.name)
                del node.disk.pages[commit.name]
            if summary.state == "complete" and not self._drain(1 - side):
                return
            if not standby.await_successor(summary).is_open:
                conclusion = conclude(summary, Holdings(len(self.collected), self.successes.total()), True)
                assert conclusion is not Conclusion.INCOMPLETE, "the job has ended, but a result is lost"
                self.is_released = conclusion is Conclusion.RELEASE

    def _drain(self, side):
        node = self.reach(side, side)
        if node is None or not node.running:
            return True
        paused = standby.apply_order(node.disk.control, "pause", PairOrder(self.now))
        node.attempt(lambda: node.write_control(paused))
        return False

    def check(self):
        assert max(self.successes.values(), default=0) <= 1, "a result was delivered twice"
        for disk in self.disks:
            held = {(commit.number, commit.end) for commit in disk.pages.values()}
            for number, end in disk.ends.items():
                is_safe = (number, end) in held or not replaces(end, self.collected.get(number))
                assert is_safe, "an item counts as ended, but its result is lost"

    def disturb(self, is_attended):
        rng = self.rng
        side = rng.randrange(2)
        seconds = rng.choice([5, 45, 90, 150])
        disk = self.disks[side]
        match rng.randrange(50):
            case 0:
                self.switch_off(side, seconds)
            case 1 | 2:
                self.cut("partner", seconds)
            case 3 | 4:
                self.cut(side, seconds)
            case 5:
                self.freeze(side, seconds)
            case 6 if self.lost is None and rng.random() < 0.4:
                self.switch_off(side)
            case 7 | 8:
                disk.has_room = rng.random() < 0.6
            case 9 if is_attended and disk.control.leads and disk.control.wanted == "running":
                self.counts["breakdowns"] += 1
                disk.control = life.fail_job(disk.control, "an input is damaged")
            case number if 10 <= number < 20 and is_attended:
                action = rng.choice(["pause", "resume", "resume", "cancel", "retry", "retry"])
                self.order(action, rng.choice([0, 0, 0, -100, 100]))
            case number if 20 <= number < 26:
                self.collect()

    def heal(self):
        self.end_faults()
        self.cut_until = dict.fromkeys(self.cut_until, 0)
        self.mirror_speed = 1.0
        self.item_s = 1
        for disk, name in zip(self.disks, NAMES, strict=True):
            disk.has_room = True
            self.start(self.now, name)


def run(seed: int) -> ScenarioOutcome:
    run_healthy(seed)
    rng = stream(seed, "standby")
    faults = change(draw_faults(seed), crash=rng.choice([0.0, 0.01, 0.05]))
    world = PairWorld(seed, faults, item_s=rng.choice([1, 10, 25]))
    world.mirror_speed = rng.choice([0.02, 0.3, 1.0])
    is_attended = rng.random() < 0.7
    with report_failure(world):
        while world.now < CHAOS_S * SECOND and not world.is_released:
            world.wait(STEP_S)
            world.disturb(is_attended)
            world.check()
        if not world.is_released:
            _finish(world, is_attended)
        assert world.successes == Counter(range(TOTAL)), "the results have not all arrived"
    return ScenarioOutcome.from_world(world)


def run_healthy(seed: int) -> ScenarioOutcome:
    """A job that its keeper alone would complete, while either machine or their link is away for a while."""
    rng = stream(seed, "healthy")
    world = PairWorld(seed, item_s=rng.choice([1, 10, 25, 70]))
    world.mirror_speed = rng.choice([0.3, 1.0])
    world.needs_keeper = set(rng.sample(range(TOTAL), rng.choice([0, 1, TOTAL])))
    with report_failure(world):
        for _ in range(rng.randint(1, 3)):
            world.wait(rng.randint(1, 60))
            seconds = rng.choice([45, 90, 150, 400])
            if rng.random() < 0.5:
                world.cut("partner", seconds)
            else:
                rng.choice([world.switch_off, world.freeze])(rng.randrange(2), seconds)
            world.wait(seconds)
        while not world.is_released:
            assert world.now < 5000 * SECOND, "the job has stalled"
            world.wait(STEP_S)
            assert standby.await_successor(world.ask_both()[0][2]).state != "failed", (
                "a healthy job has failed"
            )
            world.collect()
            world.check()
        assert not world.half_written, "an attempt was stopped, or still writes after the collection"
    return ScenarioOutcome.from_world(world)


def _finish(world, is_attended):
    """Only the user's own orders, breakdowns and failed items may need the user."""
    world.heal()
    world.wait(2 * int(REPLY_S))
    if world.lost is None:
        first, second = (disk.control for disk in world.disks)
        assert first.leads != second.leads, "the machines have met, but do not agree on the lead"
        assert (first.retries, first.pair.orders) == (second.retries, second.pair.orders), "an order is lost"
    for _ in range(HEALING_S // STEP_S):
        world.collect()
        world.check()
        if world.is_released:
            return
        summary = world.ask_both()[0][2]
        if summary.phase == Failed() or (is_attended and not summary.is_open):
            world.order("retry")
        elif is_attended and summary.phase == Paused():
            world.order("resume")
        world.wait(STEP_S)
    raise AssertionError("the job has stalled")
