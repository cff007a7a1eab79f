"""The jobs that the tracker has assigned to this peer. It saves their progress at the tracker in checkpoints.

```
 roster names us ─► JobHistory ─► Coordinator ─► Checkpoint (at most one a second, one at a time) ─► TASK_ACK kept
 roster names another, STALE ─► forgotten             job ended ─► last Checkpoint ─► Finish ─► JOB_CLOSED
```
"""

import itertools
import random
from collections import OrderedDict
from collections.abc import Iterator
from dataclasses import dataclass, field

from msgspec.structs import replace

from zlb.core import limits
from zlb.core.effects import Effect, Emit, Persist
from zlb.core.events import Answered, JobEnded, JobProgress, JobWarning, Notice, WorkerAccused
from zlb.core.held_searches import find_held_search, is_held
from zlb.core.humanize import clip
from zlb.core.ids import JobId, NodeId
from zlb.core.limits import MS, SECOND
from zlb.core.message import Message
from zlb.core.node import Core
from zlb.core.timers import NEVER
from zlb.core.work import Checker, SearchJob, Standing
from zlb.protocols.search.coordinator.checkpoints import CheckpointDelta
from zlb.protocols.search.coordinator.coordinator import Coordinator
from zlb.protocols.search.coordinator.job_history import JobHistory
from zlb.protocols.search.coordinator.job_warnings import CompareVersions, JobWarnings, has_no_versions
from zlb.protocols.search.coordinator.lease_server import LinkFacts
from zlb.protocols.search.verification.credit import Change, add_changes, find_changes
from zlb.protocols.search.verification.trust import Trust, read_standing
from zlb.protocols.tracker import commands, queries
from zlb.protocols.tracker.client import TrackerClient
from zlb.protocols.tracker.commands import Accusation, Checkpoint, Command, Denied, Finish, Status
from zlb.wire.messages import JobClosed, TaskReport, TaskRequest
from zlb.wire.tracker_messages import AskKind, AskOutcome, Roster
from zlb.wire.transport_messages import TransferProgress

CHECKPOINT_NS = 1 * SECOND
"""The time between two checkpoints of a job. Longer: a smaller log, and workers keep results longer."""
SHORTEST_NS_PER_WORKER = 3 * MS
"""Unlike a submitter, a peer may be linked with a thousand volunteers. Their short first and last leases would overload
it just when the members that serve all other volunteers need theirs."""


@dataclass(slots=True)
class _AssignedJob:
    """An assigned job in one epoch. `coordinator` is None until the tracker has sent its state."""

    epoch: int
    status: str
    priority: int
    number: int
    """The number of its pending ask, or 0. There is at most one, so the log gets its checkpoints in order."""
    coordinator: Coordinator | None = None
    history: JobHistory | None = None
    """What the tracker has sent so far, while more of it is being read."""
    delta: CheckpointDelta | None = None
    """The content of the pending checkpoint."""
    credit: dict[NodeId, int] = field(default_factory=dict)
    """The credit of workers, as saved in checkpoints."""
    inherited: dict[NodeId, int] = field(default_factory=dict)
    """The part of `credit` that earlier epochs have saved."""
    accused: list[Accusation] = field(default_factory=list)
    """Those that no checkpoint has carried yet."""
    warnings: JobWarnings = field(default_factory=JobWarnings)
    checkpoint_at: int = NEVER
    finish: Finish | None = None
    """Once the job has ended: the command that follows its last checkpoint."""
    finishing: bool = False
    """Whether the pending ask is a `Finish`."""
    cancelling: bool = False
    """Whether a user has cancelled it, so that its coordinator has to drain."""
    is_declined: bool = False
    """Whether we have another version of its kernel. It then gets no coordinator here, and waits for another peer."""


class AssignedJobs(Core):
    """A core that coordinates the jobs that `on_roster` assigns to `me` in this `incarnation`.

    It asks by `tracker_client`.
    """

    def __init__(
        self,
        me: NodeId,
        incarnation: int,
        checker: Checker,
        tracker_client: TrackerClient,
        rng: random.Random,
        sequence: Iterator[int] | None = None,
        trust: dict[NodeId, Trust] | None = None,
        *,
        links: LinkFacts,
        compare_versions: CompareVersions = has_no_versions,
    ) -> None:
        super().__init__()
        self.me = me
        self.incarnation = incarnation
        self.tracker_client = tracker_client
        self._links = links
        self._checker = checker
        self._compare_versions = compare_versions
        self._rng = rng
        self.trust = {} if trust is None else trust
        """The evidence about workers from jobs here."""
        self._assigned: dict[JobId, _AssignedJob] = {}
        self._declined: list[JobId] = []
        """The open jobs that we have declined, also if others have them by now."""
        self._neighbours: dict[NodeId, None] = {me: None}
        """Nodes that may work for us, including ourselves."""
        self._over: OrderedDict[JobId, JobClosed] = OrderedDict()
        """The ends of our last jobs, for workers that have not heard of them."""
        self._sequence = itertools.count(1) if sequence is None else sequence
        """Numbers the adverts of all jobs and epochs: receivers know only which of our adverts is the newest."""
        self._numbers = itertools.count(1)
        """Numbers all checkpoints: a job that is assigned again in the same epoch continues with higher numbers."""
        self._stopping = False

    @property
    def jobs(self) -> list[JobId]:
        """The assigned jobs."""
        return list(self._assigned)

    @property
    def drained(self) -> bool:
        """Whether the tracker's log has everything that we know."""
        for assigned in self._assigned.values():
            if assigned.number:
                return False
            if assigned.coordinator is not None and assigned.coordinator.checkpoints:
                return False
        return True

    def coordinator(self, job: JobId) -> Coordinator | None:
        """Return the coordinator of a job; None if it is not assigned to us, or has not begun."""
        assigned = self._assigned.get(job)
        return None if assigned is None else assigned.coordinator

    def list_declined(self) -> tuple[JobId, ...]:
        """Return them for a heartbeat, by which the leader passes us over. Those that wait for that come first."""
        ordered = sorted(self._declined, key=self._assigned.__contains__, reverse=True)
        return tuple(ordered[: limits.DECLINED_JOBS_MAX])

    def deadline(self) -> int:
        """Return the earliest deadline of all coordinators and checkpoints, in ns."""
        at = NEVER
        for assigned in self._assigned.values():
            if assigned.coordinator is not None:
                at = min(at, assigned.coordinator.deadline())
                if not assigned.number:
                    at = min(at, assigned.checkpoint_at)
        return at

    # -- events

    def on_roster(self, now: int, roster: Roster) -> list[Effect]:
        """Begin with newly assigned jobs, and drop those that are over or assigned to others."""
        mine = {
            JobId(job.job): job
            for job in roster.jobs
            if (job.node, job.incarnation) == (self.me, self.incarnation)
        }
        open_jobs = {job.job for job in roster.jobs}
        self._declined = [job for job in self._declined if job in open_jobs]
        for job, assigned in list(self._assigned.items()):
            if job not in mine or mine[job].epoch != assigned.epoch:
                self._drop(job, assigned, over=job not in open_jobs)
        for job, told in mine.items():
            known = self._assigned.get(job)
            if known is None and self._stopping:
                continue
            if known is None:
                number = self.tracker_client.ask(
                    now, AskKind.QUERY, commands.pack(queries.ResumeJob(job, told.epoch))
                )
                self._assigned[job] = _AssignedJob(
                    told.epoch, told.status, told.priority, number, cancelling=told.cancelling
                )
                continue
            known.status = told.status
            known.priority = told.priority
            known.cancelling = told.cancelling
            if known.coordinator is not None:
                self._steer(now, known, known.coordinator)
            elif known.is_declined:
                self._finish_if_cancelled(now, job, known)
        return self.flush()

    def on_answered(self, now: int, answer: Answered) -> bool:
        """Handle an answer of the tracker. Return whether it was for us; effects come with the next `flush`."""
        for job, assigned in self._assigned.items():
            if assigned.number == answer.number:
                assigned.number = 0
                self._on_answer(now, job, assigned, answer)
                return True
        return False

    def on_tick(self, now: int) -> list[Effect]:
        for job, assigned in list(self._assigned.items()):
            coordinator = assigned.coordinator
            if coordinator is None:
                continue
            if now >= coordinator.deadline():
                self._absorb(now, job, assigned, coordinator.on_tick(now))
                self._schedule(now, assigned, coordinator)
            if now >= assigned.checkpoint_at and not assigned.number:
                self._checkpoint(now, job, assigned, coordinator)
        return self.flush()

    def on_message(self, now: int, src: NodeId, message: Message) -> list[Effect] | None:
        """Handle a worker's request or report. Return None if the job was never assigned to us."""
        assert isinstance(message, TaskRequest | TaskReport)
        job = JobId(message.job)
        assigned = self._assigned.get(job)
        if assigned is None and job in self._over:
            self._send(src, self._over[job])
            return self.flush()
        if assigned is None or assigned.coordinator is None:
            return None
        self._absorb(now, job, assigned, assigned.coordinator.on_message(now, src, message))
        self._schedule(now, assigned, assigned.coordinator)
        return self.flush()

    def on_caught(self, now: int, job: JobId, node: NodeId, why: str) -> list[Effect]:
        """Accuse a subworker that has failed a check outside the coordinator."""
        assigned = self._assigned[job]
        coordinator = assigned.coordinator
        assert coordinator is not None
        self._absorb(now, job, assigned, coordinator.on_caught(now, node, why))
        return self.flush()

    def on_warning(self, now: int, job: JobId, text: str) -> None:
        """Pass a line on to the job's submitter."""
        self._absorb(now, job, self._assigned[job], [Emit(JobWarning(job, text))])

    def on_progress(self, now: int, src: NodeId, progress: TransferProgress) -> None:
        for assigned in self._assigned.values():
            if assigned.coordinator is not None:
                assigned.coordinator.supervisor.on_progress(now, src, progress)

    def on_neighbour(self, now: int, node: NodeId) -> list[Effect]:
        """Advertise all jobs to a new neighbour."""
        self._neighbours[node] = None
        for job, assigned in self._assigned.items():
            if assigned.coordinator is not None:
                self._absorb(now, job, assigned, assigned.coordinator.on_neighbour(now, node))
        return self.flush()

    def on_lost(self, now: int, node: NodeId, is_silent: bool = False) -> list[Effect]:
        """End the leases of a neighbour that is gone."""
        self._neighbours.pop(node, None)
        for job, assigned in self._assigned.items():
            if assigned.coordinator is not None:
                self._absorb(now, job, assigned, assigned.coordinator.on_lost(now, node, is_silent))
        return self.flush()

    def on_stop(self, now: int) -> list[Effect]:
        """Lease nothing more. From now on, save all progress in the tracker's log without delay."""
        self._stopping = True
        for assigned in self._assigned.values():
            if assigned.coordinator is not None:
                self._steer(now, assigned, assigned.coordinator)
                if assigned.coordinator.checkpoints:
                    assigned.checkpoint_at = now
        return self.on_tick(now)

    # -- asking the tracker

    def _on_answer(self, now: int, job: JobId, assigned: _AssignedJob, answer: Answered) -> None:
        if AskOutcome(answer.outcome) is not AskOutcome.DONE:
            self._emit(
                Notice(f"job {job}: the tracker refused an update with {AskOutcome(answer.outcome).name}")
            )
            del self._assigned[job]
            return
        if assigned.is_declined and not assigned.finishing:  # the log has our warning now
            if job not in self._declined:
                self._declined.append(job)
            self._finish_if_cancelled(now, job, assigned)
            return
        if assigned.coordinator is None and not assigned.finishing:
            self._on_history(now, job, assigned, answer.payload)
            return
        ok, why = commands.unpack_result(answer.payload)
        if why in commands.OVERFLOWS:
            self._send_finish(now, assigned, Finish(job, assigned.epoch, Status.FAILED, str(why)))
        elif not ok:
            self._emit(Notice(f"no longer coordinating job {job}: {why}"))
            self._drop(job, assigned, over=why in (Denied.ENDED, Denied.NO_SUCH_JOB))
        elif assigned.finishing:
            self._drop(job, assigned, over=True)
        else:
            self._on_checkpoint_saved(now, job, assigned, keeps_rows=bool(why))

    def _on_history(self, now: int, job: JobId, assigned: _AssignedJob, payload: bytes) -> None:
        """Take in an answer about a job that has not begun. Ask for the next page, or begin."""
        history = assigned.history
        if history is None:
            resumed = queries.ResumeJob.read(payload)
            if isinstance(resumed, Denied) or resumed.status not in commands.OPEN:
                del self._assigned[job]
                return
            history = assigned.history = JobHistory(resumed)
        else:
            page = queries.ReadHistory.read(payload)
            if isinstance(page, Denied) and page is not Denied.MALFORMED:
                del self._assigned[job]
                return
            history.add(None if isinstance(page, Denied) else page)
        if history.position is None:
            assigned.history = None
            self._begin(now, job, assigned, history)
        else:
            query = queries.ReadHistory(job, assigned.epoch, history.position)
            assigned.number = self.tracker_client.ask(now, AskKind.QUERY, commands.pack(query))

    def _on_checkpoint_saved(self, now: int, job: JobId, assigned: _AssignedJob, keeps_rows: bool) -> None:
        """Acknowledge its reports. `keeps_rows` is whether the tracker still collects rows for a certificate."""
        delta = assigned.delta
        coordinator = assigned.coordinator
        assert delta is not None and coordinator is not None
        assigned.delta = None
        if not keeps_rows:
            coordinator.supervisor.drop_coverage()
        self._absorb(now, job, assigned, coordinator.on_kept(delta.reports))
        if delta.cut and coordinator.checkpoints:
            assigned.checkpoint_at = now
        self._schedule(now, assigned, coordinator)

    def _send_finish(self, now: int, assigned: _AssignedJob, finish: Finish) -> None:
        assigned.finish = finish
        assigned.finishing = True
        assigned.number = self._tell(now, finish)

    def _finish_if_cancelled(self, now: int, job: JobId, declined: _AssignedJob) -> None:
        if declined.cancelling and not declined.number:
            self._send_finish(now, declined, Finish(job, declined.epoch, Status.CANCELLED, ""))

    def _begin(self, now: int, job: JobId, assigned: _AssignedJob, history: JobHistory) -> None:
        resumed = history.resumption
        spec = resumed.spec
        if is_held(spec.kernel) and find_held_search(self.me) != job:  # an older leader has chosen us
            del self._assigned[job]
            return
        if why := self._compare_versions(spec.kernel, spec.kernel_version):  # its kernel confirms the hits
            assigned.is_declined = True
            assigned.warnings.add([f"{self.me} {why}"])
            self._save_remarks(now, job, assigned)
            return
        spans = commands.read_spans(spec.spans)
        oracle = self._checker(spec.kernel, spec.params, spans)
        if isinstance(oracle, str):
            finish = Finish(job, assigned.epoch, Status.FAILED, oracle[: limits.TEXT_BYTES_MAX])
            self._send_finish(now, assigned, finish)
            return
        assigned.inherited = dict(history.credit)
        coordinator = Coordinator(
            self.me,
            self.incarnation,
            SearchJob(job, spec.kernel, spec.params, spans, spec.rule, spec.hits_wanted),
            oracle,
            replace(
                spec.coordinator,
                progress_ns=NEVER,
                remembers=True,
                shortest_ns_per_worker=SHORTEST_NS_PER_WORKER,
            ),
            self._rng,
            assigned.epoch,
            history.resume(),
            self._sequence,
            self.trust,
            links=self._links,
            is_local=is_held(spec.kernel),
        )
        for accusation in resumed.accused:
            coordinator.supervisor.bans.add(NodeId(accusation.node), accusation.is_browser)
        assigned.coordinator = coordinator
        assigned.credit = dict(assigned.inherited)
        if resumed.accused:  # the last coordinator may have ended before it had taken back a cheat's work
            coordinator.supervisor.reject_inherited()
            self._discredit_banned(assigned)
            if coordinator.ledger.settled.has_unattributed and (cheat := history.find_unattributed_cheat()):
                coordinator.supervisor.fail_for_unattributed(cheat)
        self._emit(Notice(f"coordinates job {job}, epoch {assigned.epoch}"))
        self._absorb(now, job, assigned, coordinator.on_start(now))
        self._steer(now, assigned, coordinator)
        for node in self._neighbours:
            self._absorb(now, job, assigned, coordinator.on_neighbour(now, node))

    def _checkpoint(self, now: int, job: JobId, assigned: _AssignedJob, coordinator: Coordinator) -> None:
        """Save what is new in the tracker's log; the end of a job comes last."""
        assigned.checkpoint_at = NEVER
        assert coordinator.checkpoints is not None
        if assigned.accused or assigned.warnings:
            self._save_remarks(now, job, assigned)
            return
        credit = self._find_credit(assigned, coordinator)
        if not coordinator.checkpoints:
            if assigned.finish is None:  # a change of credit alone can wait for the next results
                return
            if not credit:
                self._send_finish(now, assigned, assigned.finish)
                return
        delta = assigned.delta = coordinator.checkpoints.take(coordinator.supervisor.coverage)
        if delta.cut:  # credit is for what the log says is done, and some of that has yet to follow
            credit = []
        if not (
            delta.done or delta.hits or delta.undone or delta.authored or credit
        ):  # all of it is in the log already
            assigned.delta = None
            self._absorb(now, job, assigned, coordinator.on_kept(delta.reports))
            self._schedule(now, assigned, coordinator)
            return
        checkpoint = Checkpoint(
            job,
            assigned.epoch,
            done=commands.write_spans(delta.done),
            hits=delta.hits,
            tested=min(coordinator.ledger.tested, limits.COUNT_MAX),
            recomputed=min(coordinator.ledger.recomputed, limits.COUNT_MAX),
            undone=commands.write_spans(delta.undone),
            number=next(self._numbers),
            rows=tuple(map(commands.wire_row, delta.rows)),
            credit=tuple(credit),
            finders=delta.finders,
            authored=commands.write_authored(delta.authored),
        )
        add_changes(assigned.credit, credit, limits.WORKERS_PER_JOB_MAX)
        assigned.number = self._tell(now, checkpoint)

    def _save_remarks(self, now: int, job: JobId, assigned: _AssignedJob) -> None:
        """Send accusations and warnings in their own checkpoint, as results may fill one. Those follow at once."""
        accused = tuple(assigned.accused[: limits.BANS_PER_JOB_MAX])
        assigned.accused.clear()
        assigned.delta = CheckpointDelta((), (), (), cut=True)
        checkpoint = Checkpoint(
            job,
            assigned.epoch,
            (),
            (),
            0,
            0,
            number=next(self._numbers),
            accused=accused,
            warnings=assigned.warnings.take(),
        )
        assigned.number = self._tell(now, checkpoint)

    def _discredit_banned(self, assigned: _AssignedJob) -> None:
        """Take the credit for what `WorkerSupervisor.reject_inherited` has taken back."""
        assert assigned.coordinator is not None
        for node in filter(assigned.coordinator.supervisor.bans.covers, assigned.inherited):
            assigned.inherited[node] = 0

    def _find_credit(self, assigned: _AssignedJob, coordinator: Coordinator) -> list[Change]:
        """Return the changes of credit since the last checkpoint. Integers that still lack their quorum earn none."""
        credit = coordinator.supervisor.workers.share_credit(coordinator.ledger.count_unconfirmed())
        if coordinator.supervisor.has_rejected_earlier:
            kept = coordinator.ledger.settled.inherited
            assigned.inherited = {
                node: min(count, kept[node].measure) if node in kept else 0
                for node, count in assigned.inherited.items()
            }
        credit.update(assigned.inherited)
        # A worker whose record was evicted counts from zero if it returns.
        assigned.credit = {node: count for node, count in assigned.credit.items() if node in credit}
        count_max = limits.CREDITS_PER_CHECKPOINT_MAX if coordinator.checkpoints else limits.CREDITS_ALONE_MAX
        return find_changes(assigned.credit, credit, count_max)

    def _schedule(self, now: int, assigned: _AssignedJob, coordinator: Coordinator) -> None:
        """Schedule the next checkpoint: at once when the job has ended, else a little later."""
        must_flush = self._stopping and coordinator.checkpoints
        if assigned.finish is not None or must_flush:
            assigned.checkpoint_at = now
        elif coordinator.checkpoints and assigned.checkpoint_at == NEVER:
            assigned.checkpoint_at = now + CHECKPOINT_NS

    def _tell(self, now: int, command: Command) -> int:
        return self.tracker_client.ask(now, AskKind.COMMAND, commands.pack(command))

    # -- coordinators

    def _steer(self, now: int, assigned: _AssignedJob, coordinator: Coordinator) -> None:
        paused = assigned.status == Status.PAUSED or self._stopping
        self._out += coordinator.on_steered(now, paused, assigned.priority)
        if assigned.cancelling:
            self._absorb(now, coordinator.job.id, assigned, coordinator.drain(now, ""))

    def _drop(self, job: JobId, assigned: _AssignedJob, over: bool) -> None:
        """Drop a job that is another peer's, or `over`: then its workers may forget it."""
        del self._assigned[job]
        if assigned.number:
            self.tracker_client.give_up(assigned.number)
        if over and assigned.coordinator is not None:
            ended = assigned.coordinator.ended
            status = "over" if ended is None else ended.status
            self._over[job] = JobClosed(job, status, epoch=assigned.epoch)
            if len(self._over) > limits.ENDED_JOBS_MAX:
                self._over.popitem(last=False)
            self._out += assigned.coordinator.close(status)

    def _absorb(self, now: int, job: JobId, assigned: _AssignedJob, effects: list[Effect]) -> None:
        for effect in effects:
            match effect:
                case Emit(JobEnded(_, status, detail, elapsed_ns=elapsed_ns)):
                    detail = detail[: limits.TEXT_BYTES_MAX]
                    assigned.finish = Finish(job, assigned.epoch, Status(status), detail, max(0, elapsed_ns))
                    assigned.checkpoint_at = now
                case Emit(JobProgress()):
                    pass
                case Emit(WorkerAccused(_, node, why, again, is_browser)):
                    self._discredit_banned(assigned)
                    why = clip(why, limits.ACCUSATION_BYTES_MAX)
                    assigned.accused.append(Accusation(node, why, min(again, limits.COUNT_MAX), is_browser))
                    assigned.checkpoint_at = now
                    self._out.append(effect)
                case Emit(JobWarning(_, text)):
                    assigned.warnings.add([text])
                    assigned.checkpoint_at = now
                case Persist(Standing() as standing):
                    self.trust[standing.node] = read_standing(standing)
                    self._out.append(effect)
                case _:
                    self._out.append(effect)
