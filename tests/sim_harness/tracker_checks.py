"""Checks trackers, coordinators and workers after every step, whatever faults there are.

* Once a worker is told that its work is kept, it is in the log, stays there, and is not leased again in that epoch or a
  later one. The exception are jobs whose results are checked: their work may be doubted later.
* A job has at most one coordinator in each epoch: the one in the log. Nobody else changes the job.
* Trackers that have applied the same entries have the same registry.
* Each ledger is a partition of its job.
* If faults are mild, work that a living worker has finished is not leased again, even if it is not in the log yet.
"""

import hashlib
from collections.abc import Callable, Sequence

import msgspec

from tests.sim_harness.tracker_jobs import DrawnJob
from zlb.core.effects import Effect, Persist, Run, Send
from zlb.core.ids import JobId, LeaseId, NodeId, RunId, Span
from zlb.core.interval_set import IntervalSet
from zlb.core.message import Message
from zlb.core.work import Outcome, Searched, SearchRange, StopRule
from zlb.nodes.peer import Peer
from zlb.nodes.tracker import Tracker
from zlb.protocols.tracker.commands import (
    Assign,
    Checkpoint,
    Command,
    Commands,
    Finish,
    read_spans,
    unpack_result,
)
from zlb.protocols.tracker.registry import Registry
from zlb.sim.engine.world import SimulatedMachine, World, WorldObserver
from zlb.wire.messages import TaskAck, TaskReport, TaskTransfer

Incarnation = tuple[NodeId, int]


class ObservedPeer(Peer):
    """A peer that reports to `checks` what its coordinators and its worker send, receive and run."""

    checks: TrackerChecks

    def on_done(self, now: int, run_id: RunId, outcome: Outcome) -> list[Effect]:
        """See `Peer`."""
        if isinstance(outcome, Searched):
            self.checks.on_searched(self._who, run_id, outcome.stopped_at)
        return super().on_done(now, run_id, outcome)

    def _on_linked(self, now: int, src: NodeId, message: Message) -> None:
        if isinstance(message, TaskAck) and message.kept:
            job = self.worker._jobs.get(JobId(message.job))
            if job is not None and job.coordinator == src and message.sequence in job.reports:
                self.checks.on_kept(job.reports[message.sequence].message)
        super()._on_linked(now, src, message)

    def _absorb(self, now: int, effects: list[Effect]) -> None:
        for effect in effects:
            match effect:
                case Send(_, TaskTransfer() as transfer) if transfer.leases:
                    coordinator = self.coordinators.coordinator(JobId(transfer.job))
                    if coordinator is not None:  # else it is a sublease
                        self.checks.on_transfer(self._who, coordinator.epoch, transfer)
                case Run(run_id, SearchRange() as search):
                    self.checks.on_run(self._who, run_id, search)
        super()._absorb(now, effects)

    @property
    def _who(self) -> Incarnation:
        return self.me, self.worker.incarnation


class TrackerChecks(WorldObserver):
    """Performs the checks. `mild`: no message is lost, and no node is isolated or paused."""

    def __init__(self, world: World, jobs: dict[JobId, DrawnJob], mild: bool) -> None:
        self.world, self.jobs, self.mild = world, jobs, mild
        self.searched: dict[JobId, int] = dict.fromkeys(jobs, 0)
        """The number of integers that workers have searched, repetitions included."""
        self.twice: dict[JobId, int] = dict.fromkeys(jobs, 0)
        """The number of integers that were leased again in the same epoch: given back, or copied from a straggler."""
        self.epochs: dict[JobId, int] = dict.fromkeys(jobs, 0)
        self.kept: dict[tuple[JobId, int], IntervalSet] = {}
        """The work, by job and epoch, of which workers were told that it is kept."""
        self._owners: dict[tuple[JobId, int], Incarnation] = {}
        self._assigned: dict[tuple[JobId, int], str] = {}
        self._logged: dict[JobId, IntervalSet] = {job: IntervalSet() for job in jobs}
        self._lowest: dict[JobId, int] = {}
        self._leased: set[tuple[JobId, int, LeaseId]] = set()
        self._granted: dict[tuple[JobId, int], IntervalSet] = {}
        self._queue: dict[tuple[Incarnation, RunId], SearchRange] = {}
        self._finished: dict[tuple[Incarnation, JobId], IntervalSet] = {}
        self._fresh: dict[NodeId, list[Command]] = {}
        """The commands that each tracker has applied in its current step."""
        self._pending: dict[NodeId, list[tuple[Persist, list[Command]]]] = {}
        """The commands that each tracker has applied, after the record that has to be durable before they count."""
        self._digests: dict[int, bytes] = {}
        self._checked: dict[tuple[NodeId, int], int] = {}
        self._term = 0
        self._by_params = {drawn.spec.params: job for job, drawn in jobs.items()}

    # -- reports of peers

    def on_run(self, who: Incarnation, run_id: RunId, search: SearchRange) -> None:
        """Handle the begin of a run."""
        self._queue[who, run_id] = search

    def on_searched(self, who: Incarnation, run_id: RunId, stopped_at: int) -> None:
        """Handle the end of a run."""
        search = self._queue.pop((who, run_id))
        job = self._by_params[search.params]
        self.searched[job] += stopped_at - search.start
        if stopped_at > search.start:
            self._finished.setdefault((who, job), IntervalSet()).add(search.start, stopped_at)

    def on_transfer(self, who: Incarnation, epoch: int, transfer: TaskTransfer) -> None:
        """Check the leases that a coordinator grants. Repeated answers are ignored."""
        job = JobId(transfer.job)
        for grant in transfer.leases:
            if (job, epoch, grant.lease) in self._leased:
                continue
            self._leased.add((job, epoch, LeaseId(grant.lease)))
            first = self._granted.setdefault((job, epoch), IntervalSet()).add(*grant.span)
            self.twice[job] += grant.count - sum(stop - start for start, stop in first)
            if self.jobs[job].believed:  # else spot checks repeat finished work
                self._check_lease(who, job, epoch, grant.span, first)

    def _check_lease(
        self, who: Incarnation, job: JobId, epoch: int, span: Span, first: Sequence[Span]
    ) -> None:
        """Check that no finished work is leased. `first` is what was not leased before in this epoch."""
        for (other, kept_in), kept in self.kept.items():
            if other == job and kept_in <= epoch:
                again = kept.overlap(*span)
                assert not again, f"{who} leases {again} of {job} in epoch {epoch}, kept in epoch {kept_in}"
        for one in first if self.mild else ():
            self._check_not_finished(job, epoch, one)

    def _check_not_finished(self, job: JobId, epoch: int, span: Span) -> None:
        for ((node, incarnation), other), finished in self._finished.items():
            machine = self.world.machines[node]
            if other == job and machine.node is not None and machine.boots == incarnation:
                again = finished.overlap(*span)
                assert not again, (
                    f"{again} of {job} are leased in epoch {epoch}, though {node} has finished them"
                )

    def on_kept(self, report: TaskReport) -> None:
        """Check a report whose sender is told that it is kept: it must be in the log."""
        job = JobId(report.job)
        if not self.jobs[job].believed:
            return
        kept = self.kept.setdefault((job, report.epoch), IntervalSet())
        reported = IntervalSet(self._clip(job, [done.span for part in report.parts for done in part.done]))
        if self.jobs[job].spec.rule is StopRule.RECORDS:  # the integer of a record that waits is not saved
            reported.take_out(IntervalSet((n, n + 1) for n in self.jobs[job].hits()))
        for start, stop in reported:
            assert self._logged[job].covers(start, stop), (
                f"{start} to {stop} of {job} are kept, but not in the log"
            )
            kept.add(start, stop)

    def _clip(self, job: JobId, spans: list[Span]) -> list[Span]:
        """Return the parts of `spans` up to the lowest hit, if a job wants only that."""
        top = self._lowest.get(job, 1 << 64)
        return [(start, min(stop, top)) for start, stop in spans if start < top]

    # -- trackers

    def watch_tracker(self, tracker: Tracker) -> None:
        """Check all commands that a newly started tracker applies."""
        self._fresh[tracker.me], self._pending[tracker.me] = [], []
        registry, apply = tracker.registry, tracker.registry.apply
        registry.apply = lambda time_ns, data: self._on_apply(tracker, apply, time_ns, data)  # type: ignore[assignment,method-assign]

    def _on_apply(
        self, tracker: Tracker, apply: Callable[[int, bytes], bytes], time_ns: int, data: bytes
    ) -> bytes:
        command: Command = msgspec.msgpack.decode(data, type=Commands)
        before = _describe_job(tracker.registry, command)
        result = apply(time_ns, data)
        ok, _ = unpack_result(result)
        if isinstance(command, Checkpoint | Finish) and before is not None:
            epoch, coordinator, _ = before
            stale = epoch != command.epoch or not coordinator
            after = _describe_job(tracker.registry, command)
            assert not stale or after == before, f"{command} changed {command.job}, which is in epoch {epoch}"
        if ok and isinstance(command, Checkpoint | Assign):
            self._fresh[tracker.me].append(command)
        return result

    def _on_durable(self, command: Command) -> None:
        """Handle a command that a tracker has applied and made durable."""
        match command:
            case Assign(name, node, epoch):
                known = self._assigned.setdefault((JobId(name), epoch), node)
                assert known == node, f"{name} has two coordinators in epoch {epoch}: {known} and {node}"
            case Checkpoint():
                job = JobId(command.job)
                for start, count in command.done:
                    self._logged[job].add(start, start + count)
                if self.jobs[job].spec.rule is StopRule.LOWEST:
                    for n, _ in command.hits:
                        self._lowest[job] = min(n + 1, self._lowest.get(job, n + 1))

    # -- WorldObserver

    def on_step(self, machine: SimulatedMachine, effects: list[Effect]) -> None:
        """See `WorldObserver`. The commands that the step has applied count once its records are durable."""
        fresh = self._fresh.get(machine.name)
        if not fresh:
            return
        self._fresh[machine.name] = []
        records = [effect for effect in effects if isinstance(effect, Persist)]
        pending = self._pending[machine.name]
        if records:
            pending.append((records[-1], fresh))
        elif pending:
            pending[-1][1].extend(fresh)
        else:
            for command in fresh:
                self._on_durable(command)

    def before_effect(self, machine: SimulatedMachine, effect: Effect) -> None:
        """See `WorldObserver`."""
        pending = self._pending.get(machine.name)
        if pending and effect is pending[0][0]:
            for command in pending.pop(0)[1]:
                self._on_durable(command)

    def after_step(self, machine: SimulatedMachine) -> None:
        """See `WorldObserver`."""
        match machine.node:
            case Tracker() as tracker if not machine.held:
                self._check_tracker(machine, tracker)
            case Peer() as peer:
                self._check_coordinators(machine, peer)

    def _check_tracker(self, machine: SimulatedMachine, tracker: Tracker) -> None:
        replica = tracker.replica
        if self._checked.get((machine.name, machine.boots)) == replica.committed:
            return
        self._checked[machine.name, machine.boots] = replica.committed
        digest = hashlib.blake2b(tracker.registry.snapshot(), digest_size=8).digest()
        known = self._digests.setdefault(replica.committed, digest)
        assert known == digest, f"{machine.name} has another registry at {replica.committed} than others had"
        if (
            replica.leader is not None
            and replica.term >= self._term
            and replica.committed >= replica.leader.noop
        ):
            self._term = replica.term
            for job, epoch in self.kept:
                self._check_still_kept(tracker, job, epoch)

    def _check_still_kept(self, tracker: Tracker, job: JobId, epoch: int) -> None:
        entry = tracker.registry.jobs[job]
        done = IntervalSet(read_spans(entry.done))
        for start, stop in self._clip(job, list(self.kept[job, epoch])):
            assert done.covers(start, stop), f"{start} to {stop} of {job} are not kept any more"

    def _check_coordinators(self, machine: SimulatedMachine, peer: Peer) -> None:
        for job in peer.coordinators.jobs:
            coordinator = peer.coordinators.coordinator(job)
            if coordinator is None:
                continue
            epoch, who = coordinator.epoch, (machine.name, machine.boots)
            self.epochs[job] = max(self.epochs[job], epoch)
            known = self._owners.setdefault((job, epoch), who)
            assert known == who, f"{known} and {who} both coordinate {job} in epoch {epoch}"
            assert self._assigned.get((job, epoch)) == machine.name, (
                f"{who} was not given {job} in epoch {epoch}"
            )

    def check_ledgers(self) -> None:
        """Check that each ledger is a partition of its job."""
        for machine in self.world.machines.values():
            if isinstance(machine.node, Peer):
                for job in machine.node.coordinators.jobs:
                    coordinator = machine.node.coordinators.coordinator(job)
                    if coordinator is not None:
                        coordinator.ledger.check()


def _describe_job(registry: Registry, command: Command) -> tuple[int, str, bytes] | None:
    """Return the epoch, the coordinator and the whole entry of a command's job; None if there is no such job."""
    entry = registry.jobs.get(JobId(getattr(command, "job", "")))
    return None if entry is None else (entry.epoch, entry.coordinator, msgspec.msgpack.encode(entry))
