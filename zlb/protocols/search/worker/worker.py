"""The part of a peer that searches: it asks for leases, searches them in slices, and reports until it is acknowledged.

```
 advert ─► request ─► transfer ─► lease: todo ─► running ─► pieces ─► report ─► acknowledged
              ▲ repeated until answered                          ▲ repeated until acknowledged
```

Reports and requests wait for the next tick, so that everything that happened in one wake-up shares a message.
`states.py` has the states of the worker and of its jobs.

Invariants:

* A result is resent until it is acknowledged as kept. If the coordinator is replaced first, the result is *orphaned*,
  and goes to the new one before any request.
* A lease is reported as ended only after all earlier reports about it have arrived. The coordinator leases the
  unreported rest of an ended lease again.
* Each job has at most one unanswered request, and only its answer can add leases.
"""

import itertools
import random
from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING

from zlb.core import limits
from zlb.core.capacity import Capacity
from zlb.core.config import DeviceConfig, WorkerConfig
from zlb.core.effects import Effect, Send
from zlb.core.events import Notice, WorkBegan
from zlb.core.ids import JobId, LeaseId, NodeId, RunId
from zlb.core.limits import MS, SECOND
from zlb.core.load import Load
from zlb.core.message import Message
from zlb.core.node import Core
from zlb.core.timers import NEVER
from zlb.core.work import Checker, Measure, Outcome, cannot_check, is_named_task
from zlb.protocols.search.coordinator.job_warnings import CompareVersions, has_no_versions
from zlb.protocols.search.coordinator.lease_server import LinkFacts
from zlb.protocols.search.worker.device_slots import DeviceProbes
from zlb.protocols.search.worker.held_leases import HeldJob, HeldLease
from zlb.protocols.search.worker.lease_reports import LeaseReporter
from zlb.protocols.search.worker.lease_requests import LeaseRequester
from zlb.protocols.search.worker.states import MEASURING, STOPPING, WORKING, Transitions, WorkerEvent
from zlb.protocols.search.worker.subleasing import Subleasing
from zlb.protocols.search.worker.work_queue import WorkQueue
from zlb.wire.messages import (
    JobAdvert,
    JobClosed,
    JobSpec,
    LeaseGrant,
    TaskAck,
    TaskCancel,
    TaskReport,
    TaskRequest,
    TaskShrink,
    TaskTransfer,
)

if TYPE_CHECKING:
    from zlb.wire.status_messages import DeviceStatus

BATCH_NS = 20 * MS
"""How long a finished lease without hits waits for others to share its report, while there is more to hash."""
HUB_BATCH_NS = 100 * MS
"""A hub (`Subleasing.is_hub`) reports and asks at multiples of this time, as each takes a pass over many leases."""
HEAD_START_NS = 100 * MS
"""A busy worker leaves a new job of a named task to idle ones for this long, because it often has only one call. It
does the same with returned integers while other work has all its slots."""
ORPHAN_NS = 10 * SECOND
"""How long a job is kept whose parent in the tree is gone, until somebody else passes it on."""
SAMPLES_MAX = limits.SAMPLES_PER_PART_MAX // 2
"""Expected samples of one pattern of a lease, at most: by chance there may be more, and they have to fit a report."""

ReviewMining = Callable[[NodeId, JobId, JobSpec], tuple[bool, list[Effect]]]


def knows_any_kernel(kernel: str) -> bool:
    """The `knows_kernel` of a worker that gets only the jobs of its own process, or is simulated."""
    return True


class Worker(Core):
    """A core that keeps `config.slots` slots busy with leases of the jobs that are advertised.

    `run_ids` numbers the runs of this process. With a `capacity`, it shares the slots with other work.
    """

    def __init__(
        self,
        me: NodeId,
        incarnation: int,
        config: WorkerConfig,
        run_ids: Iterator[int],
        sequence: Iterator[int] | None = None,
        checker: Checker = cannot_check,
        rng: random.Random | None = None,
        capacity: Capacity | None = None,
        *,
        links: LinkFacts,
        knows_kernel: Callable[[str], bool],
        review_mining: ReviewMining | None = None,
        device_probes: DeviceProbes | None = None,
        compare_versions: CompareVersions = has_no_versions,
    ) -> None:
        super().__init__()
        self.me = me
        self.incarnation = incarnation
        self.config = config
        self.knows_kernel = knows_kernel
        """Whether a job's kernel can run here. Of other jobs we take no notice."""
        self.review_mining = review_mining
        """Decides whether a mining job is hashed; see `PayoutAuditor.review`. None if nobody is to be paid."""
        self.rates: dict[str, float] = {}
        """Integers a second and slot, by kernel, as far as known."""
        self.jobs_begun = 0
        """The number of jobs of which it has got leases for its own slots."""
        self.state = WORKING
        """Only `_advance` changes it."""
        self._jobs: dict[JobId, HeldJob] = {}
        """Each job from its first advert until it is closed or dropped."""
        self._capacity = capacity or Capacity(config.slots)
        self._queue = WorkQueue(config, run_ids, self.rates, self._capacity, me, device_probes)
        """Cuts leases into slices, and runs them."""
        self.devices = self._queue.devices
        sequence = sequence or itertools.count(1)
        rng = rng or random.Random(incarnation)
        self.subleasing = Subleasing(
            me, incarnation, config, self._queue, self._jobs, sequence, checker, rng, links
        )
        """Passes leases on to neighbours."""
        self._ended: OrderedDict[tuple[NodeId, JobId, int], None] = OrderedDict()
        """Jobs whose adverts we ignore, each with its coordinator or the parent that has closed it."""
        self._sequence = itertools.count(1)
        """Numbers requests and reports together. It never restarts in this incarnation, not even for a new job."""
        self._requester = LeaseRequester(
            incarnation,
            config,
            self._queue,
            self.subleasing.find_rate,
            self._sequence,
            self.subleasing.count_slots,
        )
        self._reporter = LeaseReporter(
            self, self._sequence, self._requester, self.subleasing, compare_versions
        )
        self._ask_at = NEVER
        """When `on_tick` next considers asking for leases; `NEVER` if nothing has changed since it last did.

        Every event that may create demand or supply sets it to `now`: an advert, a lease that ends, a freed slot. That
        sends nothing by itself, so setting it needlessly is harmless, whereas an omission leaves slots idle. It lies
        ahead while a hub batches its requests, or while a job is left to idle workers (`HEAD_START_NS`).
        """
        self._patience_ns = config.silence_ns + ORPHAN_NS
        """How long to wait for another parent after the last advert of a silent one."""

    # -- views

    @property
    def resting(self) -> bool:
        """Whether its own slots must not search."""
        return self.state not in (WORKING, MEASURING)

    @property
    def tested(self) -> int:
        """Integers searched by this process."""
        return self._queue.tested

    @property
    def jobs(self) -> list[JobId]:
        """Jobs held, in the order they came."""
        return list(self._jobs)

    @property
    def coordinators(self) -> list[NodeId]:
        """The nodes that it holds jobs of directly, not as subleases."""
        return list(dict.fromkeys(job.coordinator for job in self._jobs.values() if not job.ancestors))

    def explain_idleness(self) -> str:
        """Return why it would hold no lease while it is not resting."""
        jobs = [job for job in self._jobs.values() if not job.silent]
        if self.state is MEASURING:
            return "measuring its speed"
        if not jobs:
            return "waiting for a coordinator" if self._jobs else "no job for it"
        if all(job.declined for job in jobs):
            return "too far from the coordinator"
        if all(map(self._queue.is_occupied, jobs)):
            return "its slots are busy with other work"
        return "nothing left to lease"

    @property
    def drained(self) -> bool:
        """Whether nothing runs, and every report is acknowledged."""
        busy = any(job.leases or job.unacknowledged or job.orphans for job in self._jobs.values())
        return not self._queue.running and not busy

    def load(self, kernel: str = "") -> Load:
        """Return how long the leases will take, and the rate of `kernel`, or else of another one."""
        rate = self.rates.get(kernel) or max(self.rates.values(), default=0.0)
        rate = self.devices.find_mean_rate(rate, self.config.slots, kernel)
        if self.resting and not self._queue.running:
            return Load(0, rate, 0, self.config.slots)
        usual_rate = rate or 1.0
        queued_s = sum(
            job.left / (self._requester.find_rate(job) or usual_rate) for job in self._jobs.values()
        )
        spans = [run.span for run in self._queue.running.values()]
        running_s = sum((stop - start) / usual_rate for start, stop in spans)
        left_ns = min(int((queued_s + running_s) * SECOND / self.config.slots), limits.LOAD_NS_MAX)
        leases = sum(job.unfinished for job in self._jobs.values())
        return Load(left_ns, rate, leases, self.config.slots)

    def describe_devices(self) -> tuple[DeviceStatus, ...]:
        return self._queue.describe_devices()

    # -- events

    def await_rate(self) -> None:
        """Ask for no leases until `on_ready`."""
        self._advance("measure")

    def measure_devices(self, work: Measure) -> list[Effect]:
        """Measure each device, which also tests it before a job comes."""
        self.devices.measure(work)
        self._collect_effects()
        return self.flush()

    def deadline(self) -> int:
        """Return the time in ns of the next report, repetition or timeout."""
        at = min(self._ask_at, self.subleasing.deadline(), self._queue.deadline())
        for job in self._jobs.values():
            at = min(at, job.report_at)
            if not job.silent:
                at = min(at, job.heard_at + self.config.silence_ns)
            elif not job.epoch:
                at = min(at, job.heard_at + self._patience_ns)
            if job.request is not None:
                at = min(at, job.request.resend_at)
            for report in job.reports.values():  # there may be many
                if report.resend_at < at:
                    at = report.resend_at
        return at

    def on_tick(self, now: int) -> list[Effect]:
        """Send reports and requests that are due, and drop jobs whose coordinator is silent."""
        for job in list(self._jobs.values()):
            silent_ns = now - job.heard_at
            if not job.silent:
                if silent_ns >= self.config.silence_ns:
                    self._handle_silence(job, f"no response from {job.coordinator}")
            elif not job.epoch and silent_ns >= self._patience_ns:  # no tracker will name a successor
                self._drop_job(job, f"{job.coordinator} is gone, and no other peer passes it on")
            if job.id not in self._jobs:
                continue
            if now >= job.report_at:
                self._report(now, job)
            if self._reporter.resend_due(now, job):
                self._ask_at = now
        self._queue.on_tick(now)
        if self.subleasing.on_tick(now):
            self._queue.start(now)
        self._collect_effects()
        if now >= self._ask_at:
            self._ask_at = NEVER
            if self.state is not STOPPING:
                self._request_leases(now)
        return self.flush()

    def on_ready(self, now: int) -> list[Effect]:
        """Ask for leases from now on."""
        self._advance("measured")
        self._ask_at = now
        return self.flush()

    def on_capacity(self, now: int) -> list[Effect]:
        """Start the runs whose turn has come."""
        self._start_runs(now)
        return self.flush()

    def learn_rates(self, rates: Mapping[str, float]) -> None:
        """Take over rates that were measured apart from leases, or in an earlier process."""
        self.rates.update(rates)

    def on_resize(self, now: int, slots: int) -> list[Effect]:
        """Keep this many slots busy from now on. Runs beyond them finish their slices."""
        if slots != self.config.slots:
            self._queue.resize(slots)
            self.config = self._queue.config
            self._ask_at = now
            self._start_runs(now)
        return self.flush()

    def on_devices(self, now: int, devices: DeviceConfig) -> list[Effect]:
        """Use these devices too. They are those of other machines, if the runs are calls."""
        if devices != self.config.devices:
            self._queue.change_devices(devices)
            self.config = self._queue.config
            self._start_runs(now)
        return self.flush()

    def on_job_advert(self, now: int, message: JobAdvert) -> list[Effect]:
        """Ask a coordinator for leases if there is room."""
        job_id = JobId(message.job)
        job = self._jobs.get(job_id)
        if message.ancestors and message.node == self.me:  # our own advert
            return self.flush()
        if job is None:
            if not self._may_join(message):
                return self.flush()
            job = HeldJob(job_id, NodeId(message.node), message.kernel, now, NEVER, message.epoch)
            if is_named_task(job.kernel):
                job.yields_until = now + HEAD_START_NS
            self._jobs[job_id] = job
        elif job.should_turn_to(self.me, message):
            if message.epoch > job.epoch and job.spec is not None and job.spec.kernel_version:
                self._drop_job(job, "it may go on with another version of its kernel")
                return self.on_job_advert(now, message)
            self._turn_to(now, job, message)
        elif job.is_farther_than(self.me, message):  # finish what is held, then turn to it
            job.closer_until = now + self.config.offer_ns
            job.unleased = False
        if (job.coordinator, job.epoch) == (message.node, message.epoch):
            if self.me in message.ancestors:  # it has the job from us: a circle
                job.advance("lose")
                job.heard_at = now - self.config.silence_ns
                return self.flush()
            if job.on_advert(now, message):
                self._ask_at = now
                if self._queue.is_occupied(job) and now >= job.yields_until:
                    job.yields_until = now + HEAD_START_NS
        return self.flush()

    def on_message(self, now: int, src: NodeId, message: Message) -> list[Effect]:
        """Handle what a coordinator sends."""
        match message:
            case JobAdvert():
                return self.on_job_advert(now, message)
            case TaskTransfer():
                return self.on_lease_transfer(now, src, message)
            case TaskAck():
                return self.on_lease_ack(now, src, message)
            case TaskShrink():
                return self.on_lease_shrink(now, src, message)
            case TaskCancel():
                return self.on_lease_cancel(now, src, message)
            case JobClosed():
                return self.on_job_closed(now, src, message)
        return []

    def on_lease_transfer(self, now: int, src: NodeId, message: TaskTransfer) -> list[Effect]:
        """Take in leases. Answers to anything but the latest request are ignored."""
        job = self._find_job(now, src, message.job)
        if job is None or job.request is None:
            return self.flush()
        if message.sequence != job.request.message.sequence:
            return self.flush()
        if message.spec is not None:
            self._learn_spec(job, message.spec)
        if job.spec is None:  # a faulty coordinator: ask once more
            return self.flush()
        job.answer_ns = now - job.request.sent_at
        if not job.request.is_repeated:
            job.rtts.append(job.answer_ns)
        if not job.request.message.only_spec:
            job.unleased = bool(message.leases) and now >= job.closer_until
        job.request = None
        if message.leases:
            self._queue_leases(now, job, message.leases)
        self._decline_if_far(job)
        if self.state is STOPPING or job.declined:
            self._give_back(now, [job])
        elif self.resting:
            if not self.subleasing.list_team(now, job):
                self._give_back(now, [job])
        elif message.leases and not job.has_begun:
            self._announce_begin(job)
        self._start_runs(now)
        can_offer = message.leases or self.resting  # a resting peer gets leases only once it has subworkers
        if can_offer and self.state is not STOPPING:
            self.subleasing.on_leases(now, job)
        if self._requester.is_worth_asking(self._queue.unfinished):
            self._ask_at = now
        self._collect_effects()
        return self.flush()

    def on_subworker(self, now: int, src: NodeId, message: TaskRequest | TaskReport) -> list[Effect] | None:
        """Handle a request or report of a peer that gets a job from us. Return None if we do not pass that job on."""
        job = self.subleasing.on_message(now, src, message)
        if job is None:
            return None
        is_hub = self.subleasing.is_hub(job.id)
        batch_at = now + HUB_BATCH_NS - now % HUB_BATCH_NS
        if isinstance(message, TaskReport):
            is_urgent = not is_hub or any(part.hits for part in message.parts)
            self._reporter.schedule(now + BATCH_NS if is_urgent else batch_at, job)
            if not self._queue.is_full:
                self._start_runs(now)
        elif job.unleased and job.request is None:  # else the transfer makes us ask again
            self._ask_at = min(self._ask_at, batch_at if is_hub else now)
        self._collect_effects()
        return self.flush()

    def on_neighbour(self, now: int, node: NodeId) -> list[Effect]:
        """Advertise the jobs that we pass on to a new neighbour."""
        self.subleasing.on_neighbour(now, node)
        if self.resting:
            self._ask_at = now
        self._collect_effects()
        return self.flush()

    def on_lost(self, now: int, node: NodeId, is_silent: bool = False) -> list[Effect]:
        """Take back the leases of a neighbour that is gone. If a job came from it, another peer may pass it on."""
        self.subleasing.on_lost(now, node, is_silent)
        for job in self._jobs.values():
            if job.coordinator == node and job.ancestors:
                job.advance("lose")
        self._start_runs(now)
        self._collect_effects()
        return self.flush()

    def on_lease_ack(self, now: int, src: NodeId, message: TaskAck) -> list[Effect]:
        """Stop repeating a report that has arrived, and forget it once it is kept."""
        job = self._find_job(now, src, message.job)
        if job is not None:
            self.subleasing.on_bans(job, message.bans)
            self._reporter.on_ack(now, job, message.sequence, message.kept)
            self._start_runs(now)
            self._collect_effects()
        return self.flush()

    def on_lease_shrink(self, now: int, src: NodeId, message: TaskShrink) -> list[Effect]:
        """Give back the part of a lease from `stop` on that has not begun, and report that at once."""
        job = self._find_job(now, src, message.job)
        lease = None if job is None else job.leases.get(LeaseId(message.lease))
        if job is not None and lease is not None:
            lease.give_back(message.stop)
            if not lease.todo:
                self._queue.remove(lease)
            if message.halt:
                lease.halted = True
                job.unleased = False
                self._queue.cancel(lease)
            if message.halt or message.stop == 0:  # all of it is wanted back, also what waits at subworkers
                self.subleasing.shrink(job, lease, message.halt)
                self._collect_effects()
            job.beat_at = now  # an answer is due, even if nothing is given back
            self._reporter.schedule(now, job)
        return self.flush()

    def on_lease_cancel(self, now: int, src: NodeId, message: TaskCancel) -> list[Effect]:
        """Stop and forget these leases."""
        job = self._find_job(now, src, message.job)
        if job is not None:
            for lease_id in message.leases:
                lease = job.leases.pop(LeaseId(lease_id), None)
                if lease is not None:
                    self._cancel_lease(job, lease)
            self._start_runs(now)
            self._ask_at = now
        return self.flush()

    def on_job_closed(self, now: int, src: NodeId, message: JobClosed) -> list[Effect]:
        """Drop a job that is over, or that we are banned from, and ignore the adverts of this epoch from now on."""
        job = self._find_job(now, src, message.job)
        if job is not None and not 0 < message.epoch < job.epoch:
            self._ended[job.coordinator, job.id, job.epoch] = None
            if job.ancestors and not message.banned:  # also ignore other peers that still pass it on
                self._ended[job.ancestors[0], job.id, job.epoch] = None
            while len(self._ended) > limits.ENDED_JOBS_MAX:
                self._ended.popitem(last=False)
            self._drop_job(job, f"{src} has banned us: {message.reason}" if message.banned else "")
            self._start_runs(now)
            self._ask_at = now
        return self.flush()

    def on_goodbye(self, now: int, src: NodeId) -> list[Effect]:
        """Drop the jobs of a coordinator that leaves, unless a tracker knows them."""
        for job in list(self._jobs.values()):
            if job.coordinator == src:
                self._handle_silence(job, f"{src} left")
        self._start_runs(now)
        self._ask_at = now
        return self.flush()

    def on_open_jobs(self, now: int, jobs: Collection[JobId]) -> list[Effect]:
        """Drop jobs that the tracker does not list and whose coordinator is silent. The list may be a little old."""
        for job in list(self._jobs.values()):
            if job.epoch and job.id not in jobs and job.silent:
                self._drop_job(job, "")
                self._ask_at = now
        self._start_runs(now)
        return self.flush()

    def on_done(self, now: int, run_id: RunId, outcome: Outcome) -> list[Effect]:
        """Take in the result of a run, and start the next. Report soon if a lease has ended or there is a hit."""
        if run_id in self.devices.chores:
            self.devices.on_chore_done(now, run_id, outcome)
            self._start_runs(now)
            return self.flush()
        is_overdue = self._queue.is_overdue(run_id)
        run = self._queue.on_done(now, run_id, outcome)
        job = run.job
        if is_overdue:
            self._reporter.schedule(now, job)
        if run.device and run.device not in self.devices.list_usable(job.kernel, job):
            self._give_back(now, [job])  # its leases were sized for the device
            self._ask_at = now
        self._start_runs(now)
        leases = [part.lease for part in run.parts if job.holds(part.lease)]
        if any(part.lease.orphaned for part in run.parts) and job.orphans:
            self._reporter.schedule(now, job)
        has_hit = any(lease.pieces and lease.pieces[-1].hits for lease in leases)
        if not has_hit and not any(lease.finished for lease in leases):
            return self.flush()
        has_error = any(lease.error for lease in leases)
        if has_hit or has_error or not self._queue.queue:
            self._reporter.schedule(now, job)
        elif self._requester.count_batch(job) == 1:
            self._reporter.schedule(now + BATCH_NS, job)
        else:  # usually the next request takes the report along sooner
            self._reporter.schedule(now + self.config.report_ns, job)
        has_run_dry = all(lease.finished for lease in job.leases.values())  # whatever other jobs hold
        if has_run_dry or self._requester.is_worth_asking(self._queue.unfinished):
            self._ask_at = now
        return self.flush()

    def on_stop(self, now: int) -> list[Effect]:
        """Stop all runs, give back what is left, and ask for nothing more."""
        self._advance("stop")
        self.subleasing.take_back()
        return self.on_rest(now)

    def on_rest(self, now: int) -> list[Effect]:
        """Stop all runs, give back what is left, and search nothing until `on_resume`."""
        self._advance("rest")
        self._queue.stop_runs()
        self._collect_effects()
        self._give_back(now, self._jobs.values())
        self._ask_at = now
        return self.flush()

    def on_resume(self, now: int) -> list[Effect]:
        """Ask for leases again."""
        self._advance("resume")
        self._start_runs(now)
        self._ask_at = now
        return self.flush()

    # -- new jobs and leases

    def _may_join(self, advert: JobAdvert) -> bool:
        """Return whether to take on a job that we do not hold yet."""
        if self.state is STOPPING or len(self._jobs) >= limits.JOBS_PER_WORKER_MAX:
            return False
        if self.me in advert.ancestors:  # its sender got it from us, before we dropped it
            return False
        sender_and_coordinator = advert.node, *advert.ancestors[:1]
        if any((node, advert.job, advert.epoch) in self._ended for node in sender_and_coordinator):
            return False
        return self.knows_kernel(advert.kernel)

    def _learn_spec(self, job: HeldJob, spec: JobSpec) -> None:
        if not self.knows_kernel(spec.kernel):  # it may differ from the advertised one
            return
        job.spec = spec
        job.kernel = spec.kernel
        if spec.mining and self.review_mining is not None:
            is_accepted, effects = self.review_mining(job.coordinator, job.id, spec)
            if not is_accepted:
                job.advance("decline")
            job.claims = [effect for effect in effects if isinstance(effect, Send)]
            self._out += effects

    def _queue_leases(self, now: int, job: HeldJob, grants: tuple[LeaseGrant, ...]) -> None:
        for lease in job.add_leases(grants):
            if lease.samples_expected > SAMPLES_MAX:
                lease.todo.clear()
                lease.error = "more samples are asked for than a report holds"
                self._reporter.schedule(now, job)
            else:
                self._queue.append(job, lease)
        rivals = (other for other in self._jobs.values() if other.priority >= job.priority)
        self._requester.look_ahead(rivals)
        if job.report_at == NEVER:
            job.report_at = job.beat_at = now + self.config.report_ns

    def _decline_if_far(self, job: HeldJob) -> None:
        limit_ns = self.config.rtt_ns_max
        if limit_ns is None or job.declined:
            return
        if job.rtt_ns > limit_ns:
            job.advance("decline")
            self._emit(
                Notice(f"{job.coordinator} takes {job.rtt_ns // MS} ms to answer: too far away to work for")
            )

    def _announce_begin(self, job: HeldJob) -> None:
        job.has_begun = True
        self.jobs_begun += 1
        self._emit(WorkBegan(job.id, job.coordinator))

    # -- helpers

    def _advance(self, event: WorkerEvent) -> None:
        self.state = Transitions.find_next(self.state, event)
        self._queue.halted = self.resting

    def _find_job(self, now: int, src: NodeId, job_id: str) -> HeldJob | None:
        job = self._jobs.get(JobId(job_id))
        if job is None or job.coordinator != src:
            return None
        # A subleasing parent still answers after it has lost the coordinator, so only its adverts prove the job alive.
        if not job.ancestors:
            job.heard_at = now
        return job

    def _request_leases(self, now: int) -> None:
        """Ask for leases. First report those that have ended, since the coordinator counts what we hold."""
        jobs = [job for job in self._jobs.values() if self._needs_leases(now, job)]
        for job in [job for job in jobs if now < job.yields_until and not job.leases]:
            if not self._queue.has_idle_slot(job):
                jobs.remove(job)
                self._ask_at = min(self._ask_at, job.yields_until)
        for job, want in self._requester.choose_jobs(jobs):
            has_news = job.report_at < job.beat_at
            has_batched_results = job.unreported and self._requester.count_batch(job) > 1
            if has_news or has_batched_results:
                if job.ancestors:  # by naming all leases, it saves a busy parent the periodic report
                    job.beat_at = now
                self._report(now, job)
            self._requester.ask(now, job, want, self.subleasing.list_team(now, job))
        self._collect_effects()

    def _needs_leases(self, now: int, job: HeldJob) -> bool:
        if self.resting:
            return self.subleasing.needs_leases(now, job)
        if self.state is MEASURING:
            return False
        # A blocked job must not take the room of a nested one, for which the calls that block it may be waiting.
        return not self._queue.is_blocked(job) or self.subleasing.count_slots(job.id) > 0

    def _report(self, now: int, job: HeldJob) -> None:
        if job.orphans and job.unacknowledged < limits.REPORTS_UNACKED_MAX:
            self._ask_at = now  # once they are reported
        self.subleasing.return_unsearchable(now, job)
        if self._reporter.send(now, job):
            self._collect_effects()
            self._start_runs(now)

    def _start_runs(self, now: int) -> None:
        self._queue.start(now)
        self._collect_effects()

    def _give_back(self, now: int, jobs: Iterable[HeldJob]) -> None:
        """Give back what is not begun of these jobs."""
        for job in jobs:
            for lease in job.leases.values():
                lease.todo.clear()
                self._queue.remove(lease)
            self._reporter.schedule(now, job)

    def _handle_silence(self, job: HeldJob, why: str) -> None:
        """Drop a job whose coordinator is gone, unless a tracker or another peer can name a new one."""
        if job.epoch or job.ancestors:
            job.advance("lose")
        else:
            self._drop_job(job, why)

    def _turn_to(self, now: int, job: HeldJob, advert: JobAdvert) -> None:
        """Work for another coordinator. What runs ends by itself; the new one leases the rest."""
        for lease in job.leases.values():
            self._queue.remove(lease)
        job.turn_to(NodeId(advert.node), advert.epoch, tuple(map(NodeId, advert.ancestors)))
        job.report_at = now if job.orphans else NEVER  # before it leases the same integers again

    def _drop_job(self, job: HeldJob, why: str) -> None:
        """Forget a job. Without a reason `why`, it has ended normally, and subworkers are told so."""
        del self._jobs[job.id]
        self.subleasing.drop(job, over=not why)
        for lease in job.leases.values():
            self._cancel_lease(job, lease)
        job.leases.clear()
        if why:
            self._emit(Notice(f"job {job.id} dropped: {why}"))

    def _cancel_lease(self, job: HeldJob, lease: HeldLease) -> None:
        job.unreported -= sum(piece.weight for piece in lease.pieces)
        self._queue.cancel(lease)
        self.subleasing.cancel(job, lease)
        self._collect_effects()

    def _collect_effects(self) -> None:
        for part in (self._requester, self._queue, self.subleasing):
            self._out += part.flush()
