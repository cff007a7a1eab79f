"""Checks a simulated grid: the results of jobs, and what workers are told.

* Every hit is true and reported once, and each job ends as its rule says.
* When a worker is told that its report is kept, the reported work is done in the ledger of the submitter, or waits for
  other results of a quorum. This is also true for subleases.
* If nobody cheats, nobody is accused or banned. Only a quorum may ban a throttled peer for lateness: its slots can
  stand still for half a minute, and the job's last leases would go to it again and again.
* Recovery is prompt, see `RecoveryChecks`.
"""

from tests.support.hit_events import split_hits
from zlb.core.effects import Effect, Emit, Send
from zlb.core.errors import ErrorCode
from zlb.core.events import (
    Event,
    HitEvent,
    HitFound,
    HitsFound,
    JobEnded,
    NeighbourLost,
    Notice,
    WorkerAccused,
)
from zlb.core.ids import JobId, LeaseId, NodeId
from zlb.core.interval_set import IntervalSet
from zlb.core.limits import MS
from zlb.core.message import Message
from zlb.core.work import SearchJob, StopRule
from zlb.nodes.linked_node import LinkedNode
from zlb.nodes.peer import Peer
from zlb.nodes.submitter import Submitter
from zlb.protocols.search.coordinator.quorum_ledger import QuorumLedger
from zlb.sim.engine.faults import Faults
from zlb.sim.engine.known_hits import KnownHits, digest
from zlb.sim.engine.world import SimulatedMachine, World, WorldObserver
from zlb.wire.messages import ErrorReply, Hello, TaskAck, TaskReport, TaskTransfer, Welcome

BAN_NOTICE = "is banned from"
"""Part of the notice about a banned worker."""


class JobChecker:
    """Checks the events of one job."""

    def __init__(self, job: SearchJob, known_hits: KnownHits, copies: int = 1) -> None:
        self.job, self.known_hits, self.copies = job, known_hits, copies
        self.found: list[int] = []
        self.ended: JobEnded | None = None

    def on_event(self, event: Event) -> None:
        """Check one event of the job's coordinator."""
        match event:
            case HitsFound():
                for hit in split_hits([event]):
                    self.on_event(hit)
            case HitFound(_, n, digest_, _):
                assert self.ended is None, f"hit {n} after the end"
                assert n not in self.found, f"hit {n} found twice"
                assert digest_ == digest(n) and self.known_hits.check(n), f"{n} is no hit"
                self.found.append(n)
            case JobEnded():
                assert self.ended is None, "ended twice"
                self.ended = event
                self._check_end(event)

    def _check_end(self, end: JobEnded) -> None:
        wanted = [n for start, stop in self.job.spans for n in self.known_hits.list_between(start, stop)]
        assert end.hits == len(self.found)
        if self.job.rule is not StopRule.LOWEST:  # for which `done` shrinks with every lower hit
            again = end.tested - end.done  # with a quorum, some of these still wait for others
            assert again >= 0 and (again <= end.recomputed or self.copies > 1), f"{again} were hashed twice"
        match self.job.rule, end.status:
            case _, "cancelled" | "failed":
                raise AssertionError(f"nobody cancelled the job, yet it is {end}")
            case StopRule.ALL, "complete":
                assert sorted(self.found) == wanted, f"found {len(self.found)} of {len(wanted)} hits"
                assert end.done == self.job.size
            case StopRule.RECORDS, "complete":  # simulated digests rise with their integers
                assert (self.found, end.done) == (wanted, self.job.size)
            case StopRule.BEST, "complete":
                assert self.found == sorted(self.found) and self.found[-1:] == wanted[-1:]
                assert end.done == self.job.size
            case StopRule.LOWEST, "found":
                assert self.found == wanted[:1], f"lowest is {wanted[:1]}, not {self.found}"
            case ((StopRule.FIRST | StopRule.COUNT), "found"):
                assert len(self.found) == self.job.hits_wanted
            case _, "exhausted":
                assert len(wanted) < self.job.hits_wanted and sorted(self.found) == wanted
            case rule, status:
                raise AssertionError(f"{rule} cannot end {status}")


class GridChecks(WorldObserver):
    """Checks all events and messages of a grid. If not `honest`, some peers cheat."""

    def __init__(self, world: World, faults: Faults, honest: bool) -> None:
        self.world, self.honest = world, honest
        self.jobs: dict[JobId, JobChecker] = {}
        fails = faults.crash or faults.pause or faults.leaves or faults.submitter_dies or faults.lease_fault
        self.mild = not fails and faults.loss <= 0.1 and faults.delay_ns_max <= 200 * MS
        """Whether no peer is silent for so long that its leases expire. Others may then repeat its work, although it
        was told that its report is kept."""
        self.kept = 0
        """The number of reports whose senders were told that they are kept."""
        self.subjobs: set[tuple[NodeId, str, int]] = set()
        """The leases that have reached a worker: who granted them, the job, and the id of the lease."""
        self.may_stall: set[NodeId] = set()
        """The throttled peers of a grid with a quorum."""

    def on_event(self, node: NodeId, event: Event) -> None:
        """Check one event of a node."""
        if isinstance(event, HitEvent | JobEnded):
            self.jobs[event.job].on_event(event)
        if not self.honest:
            return
        match event:
            case WorkerAccused():
                raise AssertionError(f"{node} accuses an honest worker: {event}")
            case Notice(text) if BAN_NOTICE in text:
                banned = text.split()[0]
                assert banned in self.may_stall and "did not finish" in text, f"{node}: {text}"

    def on_message(self, machine: SimulatedMachine, src: NodeId, message: Message) -> None:
        """See `WorldObserver`."""
        if isinstance(message, TaskTransfer):
            self.subjobs.update((src, message.job, grant.lease) for grant in message.leases)
        if isinstance(message, TaskAck) and message.kept and isinstance(machine.node, Peer):
            job = machine.node.worker._jobs.get(JobId(message.job))
            report = None if job is None else job.reports.get(message.sequence)
            if job is not None and job.coordinator == src and report is not None:
                self.kept += 1
                if self.mild and self.honest:
                    self._check_kept(machine.name, src, report.message)

    def _check_kept(self, name: NodeId, src: NodeId, report: TaskReport) -> None:
        for machine in self.world.machines.values():
            if not isinstance(machine.node, Submitter) or machine.node.coordinator.job.id != report.job:
                continue
            ledger, job = machine.node.coordinator.ledger, machine.node.coordinator.job
            known = IntervalSet(ledger.wanted) if job.rule is StopRule.LOWEST else IntervalSet(job.spans)
            for done in (done for part in report.parts for done in part.done):
                for start, stop in known.overlap(*done.span):
                    waits = isinstance(ledger, QuorumLedger) and not ledger.unleased.overlap(start, stop)
                    assert waits or ledger.done.covers(start, stop), (
                        f"{src} told {name} that {start} to {stop} of {job.id} are kept, and they are not done"
                    )


class RecoveryChecks(WorldObserver):
    """Checks the fast paths of recovery. Timeouts cover for them, so a job's result does not show that one is broken.

    * A worker's leases end in the step in which its link does.
    * A lease ends in the step in which its twin is reported complete.
    * A message from a node without a link is answered with NOT_LINKED.
    """

    def __init__(self) -> None:
        self._unlinked: NodeId | None = None
        """The sender of this step's message, if the receiver has no link with it."""
        self._redundant: list[LeaseId] = []
        """The twins of the leases that this step's message completes."""

    def on_message(self, machine: SimulatedMachine, src: NodeId, message: Message) -> None:
        node = machine.node
        if not isinstance(node, LinkedNode) or isinstance(message, Hello | Welcome | ErrorReply):
            return
        if not node.neighbours.is_linked(src):
            self._unlinked = src
        elif isinstance(node, Submitter) and isinstance(message, TaskReport):
            for part in message.parts:
                lease = node.coordinator.ledger.leases.get(LeaseId(part.lease))
                if lease is not None and lease.twin is not None and lease.remaining:
                    done = IntervalSet(piece.span for piece in part.done)
                    if all(done.covers(*span) for span in lease.remaining):
                        self._redundant.append(lease.twin)

    def on_step(self, machine: SimulatedMachine, effects: list[Effect]) -> None:
        unlinked, self._unlinked = self._unlinked, None
        redundant, self._redundant = self._redundant, []
        if unlinked is not None:
            sent = [effect.message for effect in effects if isinstance(effect, Send)]
            codes = [message.code for message in sent if isinstance(message, ErrorReply)]
            assert ErrorCode.NOT_LINKED in codes, f"{machine.name} did not answer {unlinked} with NOT_LINKED"
        node = machine.node
        if not isinstance(node, Submitter) or node.coordinator.ended is not None:
            return
        events = [effect.event for effect in effects if isinstance(effect, Emit)]
        lost = [event.node for event in events if isinstance(event, NeighbourLost)]
        for lease in node.coordinator.ledger.leases.values():
            assert lease.worker not in lost, f"{lease.worker} keeps lease {lease.id} without a link"
            assert lease.remaining or lease.id not in redundant, (
                f"{lease.worker} keeps lease {lease.id} although its twin is complete"
            )
