"""What the leader of the tracker decides: which peers are members, who coordinates which job, where trackers listen."""

from collections.abc import Callable, Iterable, Mapping

from zlb.core.held_searches import find_held_search, find_new_folder, is_held
from zlb.core.ids import JobId, NodeId
from zlb.core.limits import SECOND
from zlb.core.load import Load
from zlb.core.timers import NEVER
from zlb.protocols.membership.failure_detector import FailureDetector
from zlb.protocols.membership.links import Links
from zlb.protocols.membership.permissions import Operation, find_kernel_operation
from zlb.protocols.tracker.commands import Assign, Command, Join, Leave, Listen, Status, Steer, Tick
from zlb.protocols.tracker.job_entry import JobEntry
from zlb.protocols.tracker.registry import PeerEntry, Registry
from zlb.wire.tracker_messages import Beat

LEASE_NS = 4 * SECOND
"""A peer that sent no heartbeat for this long is taken off the roster: four heartbeats. Longer: its jobs wait longer
for another coordinator."""
TICK_NS = 1 * SECOND
STARTED_JOBS_MIN = 16
"""New jobs wait in a queue while this many run, or two for each slot of the grid if that is more. Every job that runs
is advertised to all peers, and is in every roster."""
STALL_NS = 3 * SECOND
"""If no job could leave the queue for this long, those that run are long or stuck, and no longer hold it up."""

MayCoordinate = Callable[[NodeId, str], bool]
"""Whether a peer may coordinate a job of that kernel. An empty kernel stands for any search."""


def may_coordinate(neighbours: Links, node: NodeId, kernel: str) -> bool:
    """See `MayCoordinate`. A tracker knows only the roles of its neighbours, and has no objection to other peers."""
    operations = Operation.COORDINATE, find_kernel_operation(kernel)
    return not neighbours.is_linked(node) or all(neighbours.permits(node, needed) for needed in operations)


class LeaderDuties:
    """One term of leadership. It proposes commands for the log through `propose`, and reads `registry`.

    What was put into the log is not proposed again: it is committed, or we lead no longer. Roles are not in the
    log: only the leader needs them, so replicas of all releases apply the same commands.
    """

    def __init__(
        self,
        me: NodeId,
        registry: Registry,
        view_loads: Callable[[int], Mapping[NodeId, Load]] = lambda now: {},
        *,
        may_coordinate: MayCoordinate,
    ) -> None:
        self.me = me
        self.registry = registry
        self._view_loads = view_loads
        self._may_coordinate = may_coordinate
        self._rank: set[NodeId] = set()
        """The peers whose heartbeats have shown `Capability.RANKING`."""
        self._declined: dict[NodeId, tuple[str, ...]] = {}
        """The jobs that each peer has declined in its last heartbeat."""
        self._unfit: set[NodeId] = set()
        """Peers whose role did not allow coordinating at their last heartbeat."""
        self.heartbeats: FailureDetector[NodeId] = FailureDetector(LEASE_NS)
        """Peers on the roster, as heard here or by another tracker. In memory: heartbeats never enter the log."""
        self._began = False
        self._proposals: list[Command] = []
        self._joining: dict[NodeId, Beat] = {}
        self._assigned: dict[JobId, int] = {}
        """The epoch last proposed."""
        self._listens: dict[NodeId, str] = {}
        """Where trackers listen, as last proposed."""
        self._assigned_for: tuple[int, int] | None = None
        """The registry's version and number of peers at the last `_assign`; None if that is due in any case."""
        self._tick_at = NEVER
        self._started: list[JobId] = []
        """Running jobs that have left the queue since it last stalled."""
        self._stall_at = NEVER

    def deadline(self) -> int:
        """Return the time in ns at which the next peer may have been silent too long, or anything else is due."""
        return min(self.heartbeats.deadline(), self._tick_at, self._stall_at)

    def on_beat(self, now: int, beat: Beat) -> None:
        """Note that a peer is alive."""
        node = NodeId(beat.node)
        self.heartbeats.hear(now, node)
        is_unfit = not (beat.may_coordinate and self._may_coordinate(node, ""))
        if is_unfit != (node in self._unfit):
            self._unfit ^= {node}
            self._assigned_for = None
        if beat.ranks != (node in self._rank):
            self._rank ^= {node}
            self._assigned_for = None
        if beat.declined != self._declined.get(node, ()):
            self._declined[node] = beat.declined
            self._assigned_for = None
        known = self.registry.peers.get(node)
        if known is not None and _same(known, beat):
            if self._joining.pop(node, None) is not None:
                self._assigned_for = None  # it is entered, and may coordinate
        elif self._joining.get(node) != beat:
            self._joining[node] = beat
            self._proposals.append(Join(beat.node, beat.listen, beat.slots, beat.incarnation))

    def on_members(self, listens: Mapping[NodeId, str]) -> None:
        """Set which members of the cluster can be dialled, and where."""
        for node, endpoint in listens.items():
            if self.registry.trackers.get(node) != endpoint:
                self.announce(node, endpoint)
        for node in self.registry.trackers:
            if node not in listens:
                self.announce(node, "")

    def announce(self, node: NodeId, endpoint: str) -> None:
        """Note that a tracker listens there; without an endpoint, that it is no member any more."""
        if self._listens.get(node) != endpoint:
            self._listens[node] = endpoint
            self._proposals.append(Listen(node, endpoint))

    def propose(self, now: int) -> list[Command]:
        """Return the commands that are due. Called only once all entries of earlier terms are applied."""
        if not self._began:  # only now is it known who is on the roster: each gets a lease
            self._began = True
            for node in sorted(self.registry.peers):
                if node not in self.heartbeats:
                    self.heartbeats.hear(now, node)
        gone = self.heartbeats.find_silent(now)
        if gone:
            for node in gone:
                self.heartbeats.forget(node)
                self._joining.pop(node, None)
                self._unfit.discard(node)
                self._rank.discard(node)
                self._declined.pop(node, None)
            self._proposals.append(Leave(tuple(gone)))
        self._advance_log_time(now)
        if now >= self._stall_at:
            self._started.clear()
            self._stall_at = NEVER
            self._assigned_for = None
        current = self.registry.version, len(self.registry.peers)
        if current != self._assigned_for:
            self._assigned_for = current
            self._assign_held()
            self._assign(now)
        proposals, self._proposals = self._proposals, []
        return proposals

    def retry(self, command: Command) -> None:
        """Propose a command again, which the log did not accept."""
        self._proposals.append(command)

    def on_denied(self, command: Command) -> None:
        """Handle a command that had no effect, perhaps because a coordinator had left."""
        if isinstance(command, Assign):
            self._assigned.pop(JobId(command.job), None)
            self._assigned_for = None

    def find_successor(self, linked: Iterable[NodeId]) -> NodeId | None:
        """Return a tracker that can take over leadership."""
        return next((node for node in linked if node in self.registry.trackers and node != self.me), None)

    def _advance_log_time(self, now: int) -> None:
        """Propose a `Tick` if jobs have deadlines: without commands, log time stands still."""
        if self._tick_at != NEVER:
            if now < self._tick_at:
                return
            self._proposals.append(Tick())
        waits = any(entry.spec.within_ns for entry in self.registry.open_jobs.values())
        self._tick_at = now + TICK_NS if waits else NEVER

    def _assign_held(self) -> None:
        """Park each held search that runs, and give it to the latest holder of its present kernel. None is queued."""
        held = {job: entry for job, entry in self.registry.open_jobs.items() if is_held(entry.spec.kernel)}
        if not held:
            return
        peers = self.registry.peers
        holders = sorted(filter(find_held_search, peers), key=lambda node: peers[node].joined_at)
        fit = (node for node in holders if node not in self._unfit)
        latest = {(find_held_search(node), find_new_folder(node)): node for node in fit}
        for job, entry in held.items():
            if entry.status is Status.RUNNING:
                self._proposals.append(Steer(job, Status.PAUSED, parking=True))
            if holder := latest.get((job, entry.folder)):
                self._appoint_holder(job, entry, holder)

    def _appoint_holder(self, job: JobId, entry: JobEntry, holder: NodeId) -> None:
        epoch = entry.epoch + 1
        if entry.coordinator != holder and self._assigned.get(job) != epoch and self._is_fit(holder, job):
            self._assigned[job] = epoch
            self._proposals.append(Assign(job, holder, epoch))

    def _assign(self, now: int) -> None:
        """Give each running job that lacks a fit coordinator to the peer with the fewest jobs, then the least load."""
        registry = self.registry
        if not registry.peers:
            return
        coordinated = {node: 0 for node, peer in registry.peers.items() if peer.endpoint}
        self._assigned = {job: epoch for job, epoch in self._assigned.items() if job in registry.open_jobs}
        without = []
        for job, entry in registry.open_jobs.items():
            if is_held(entry.spec.kernel):
                continue
            if entry.coordinator in coordinated and self._is_fit(NodeId(entry.coordinator), job):
                coordinated[NodeId(entry.coordinator)] += 1
            elif entry.status is Status.RUNNING and self._assigned.get(job) != entry.epoch + 1:
                without.append((job, entry.epoch + 1))
        if not (without and coordinated):
            return
        left_ns = {node: load.left_ns for node, load in self._view_loads(now).items()}

        def order(node: NodeId) -> tuple[int, int, int]:
            return coordinated[node], left_ns.get(node, 0), -registry.peers[node].joined_at

        jobs = registry.open_jobs
        self._started = [job for job in self._started if job in jobs and jobs[job].status is Status.RUNNING]
        started_max = max(STARTED_JOBS_MIN, 2 * sum(peer.slots for peer in registry.peers.values()))
        is_full = False
        for job, epoch in sorted(without, key=lambda pair: -jobs[pair[0]].priority):
            # A job that has lost its coordinator goes on at once, and so does a nested one, for which a call waits.
            is_queued = epoch == 1 and not jobs[job].spec.depth
            if is_queued and not is_full:
                is_full = self._count_ahead(job) >= started_max
            if is_queued and is_full:
                self._stall_at = min(self._stall_at, now + STALL_NS)
                continue
            fit = [node for node in coordinated if self._is_fit(node, job)]
            if jobs[job].spec.rule.is_ranked:
                fit = [node for node in fit if node in self._rank]
            node = min(fit, key=order, default=None)
            if node is None:
                continue
            if is_queued:
                self._started.append(job)
                self._stall_at = NEVER
            coordinated[node] += 1
            self._assigned[job] = epoch
            self._proposals.append(Assign(job, node, epoch))

    def _count_ahead(self, job: JobId) -> int:
        """Count the started jobs that `job` may have to wait for: not those of a lower priority."""
        jobs = self.registry.open_jobs
        return sum(jobs[other].priority >= jobs[job].priority for other in self._started)

    def _is_fit(self, node: NodeId, job: JobId) -> bool:
        kernel = self.registry.open_jobs[job].spec.kernel
        if node in self._unfit or job in self._declined.get(node, ()):
            return False
        return self._may_coordinate(node, kernel)


def _same(known: PeerEntry, beat: Beat) -> bool:
    return (known.incarnation, known.endpoint, known.slots) == (beat.incarnation, beat.listen, beat.slots)
