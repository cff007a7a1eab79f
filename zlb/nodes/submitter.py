"""The node of a submitter that coordinates one job itself. It does not compute; peers ask it for leases."""

import random
from collections.abc import Iterable, Mapping

from zlb.core.config import SubmitterConfig
from zlb.core.effects import Effect
from zlb.core.errors import ErrorCode
from zlb.core.events import (
    INTERRUPTED,
    SILENT,
    TIMEOUT,
    UNREACHABLE,
    Event,
    JobEnded,
    NeighbourLost,
    NeighbourRefused,
    NeighbourUp,
    Stopped,
)
from zlb.core.ids import Address, Endpoint, NodeId
from zlb.core.limits import SECOND
from zlb.core.message import Message
from zlb.core.work import Oracle, SearchJob, is_named_task
from zlb.nodes.monitored_node import MonitoredNode
from zlb.protocols.membership.links import Links
from zlb.protocols.search.coordinator.checkpoints import ResumedState
from zlb.protocols.search.coordinator.coordinator import NOTHING_DONE, Coordinator
from zlb.protocols.search.verification.trust import Trust
from zlb.wire.messages import ErrorReply, TaskReport, TaskRequest
from zlb.wire.transport_messages import TransferProgress

UNASKED = "unasked"
UNASKED_NS = SECOND
"""If no peer has asked for a named task by then, those behind NAT are reached through relays: a peer passes on only
the tasks that it has installed. Doing so at once would cost each small job a circuit for each such peer."""


class Submitter(MonitoredNode):
    """A node that has the peers at `endpoints`, and those they name if it explores, complete `job`; then it stops."""

    def __init__(
        self,
        me: NodeId,
        incarnation: int,
        publish: str,
        endpoints: Iterable[Endpoint],
        job: SearchJob,
        oracle: Oracle,
        config: SubmitterConfig,
        rng: random.Random,
        trust: Mapping[NodeId, Trust] | None = None,
        resumed: ResumedState = NOTHING_DONE,
        emits_snapshots: bool = False,
    ) -> None:
        super().__init__()
        self.config = config
        self.job_name = config.name
        self.neighbours = Links(
            me, incarnation, "", publish, endpoints, config.neighbours, rng, config.explore
        )
        self.coordinator = Coordinator(
            me,
            incarnation,
            job,
            oracle,
            config.coordinator,
            rng,
            resumed=resumed,
            trust=trust,
            links=self._offer_link_facts(),
            emits_snapshots=emits_snapshots,
        )
        self.parts = (self.coordinator,)
        self._denied: set[str] = set()
        """Neighbours that take no jobs from this machine."""
        self._stopped = False

    def on_start(self, now: int) -> list[Effect]:
        """Call the peers, and advertise the job."""
        self.timers.set(UNREACHABLE, now + self.config.connect_ns)
        if self.config.timeout_ns is not None:
            self.timers.set(TIMEOUT, now + self.config.timeout_ns)
        if is_named_task(self.coordinator.job.kernel):
            self.timers.set(UNASKED, now + UNASKED_NS)
        self._absorb(now, self.neighbours.on_start(now))
        self._absorb(now, self.coordinator.on_start(now))
        return self.flush()

    def on_stop(self, now: int) -> list[Effect]:
        """Cancel the job if it has not ended, and leave."""
        self._absorb(now, self.coordinator.on_cancel(now, INTERRUPTED))
        return self.flush()

    def on_pause(self, now: int, is_paused: bool) -> list[Effect]:
        self._absorb(now, self.coordinator.on_steered(now, is_paused, self.coordinator.priority))
        return self.flush()

    def on_congested(self, now: int, is_congested: bool) -> list[Effect]:
        self._absorb(now, self.coordinator.on_congested(now, is_congested))
        return self.flush()

    def _list_coordinators(self) -> Iterable[Coordinator]:
        return (self.coordinator,)

    def _on_timer(self, now: int, name: str) -> None:
        if name == UNASKED:
            self._absorb(now, self.neighbours.use_relays(now))
            return
        if name == UNREACHABLE:
            self._report_trackers()
        self._absorb(now, self.coordinator.on_cancel(now, name))

    def _report_trackers(self) -> None:
        """Explain why no peer was found: every node that answered is a tracker."""
        for node in self.neighbours.linked:
            where = self.neighbours.listen_of(node) or node
            self._emit(NeighbourRefused(where, ErrorCode.NOT_A_COORDINATOR, "is a tracker: see --tracker"))

    def _on_linked(self, now: int, src: NodeId, message: Message) -> None:
        if isinstance(message, TaskRequest | TaskReport):
            self.timers.cancel(UNASKED)
            self._absorb(now, self.coordinator.on_message(now, src, message))
        elif isinstance(message, TransferProgress):
            self.coordinator.supervisor.on_progress(now, src, message)

    def _on_refused(self, now: int, src: Address, message: ErrorReply) -> None:
        super()._on_refused(now, src, message)
        if message.code == ErrorCode.DENIED:
            self._denied.add(src)
            if self._denied.issuperset(self.neighbours.linked):
                self._absorb(now, self.coordinator.on_cancel(now, UNREACHABLE))

    def _intercept(self, now: int, event: Event) -> bool:
        """Hide trackers, which do no work."""
        return isinstance(event, NeighbourUp) and bool(self.neighbours.cluster_of(event.node))

    def _on_event(self, now: int, event: Event) -> None:
        match event:
            case NeighbourUp(node):
                self.timers.cancel(UNREACHABLE)
                self._absorb(now, self.coordinator.on_neighbour(now, node))
            case NeighbourLost(node, reason):
                self._absorb(now, self.coordinator.on_lost(now, node, reason == SILENT))
            case JobEnded() if not self._stopped:
                self._stopped = True
                # the last advert: nothing to lease any more
                self._absorb(now, self.coordinator.on_tick(now))
                self._absorb(now, self.neighbours.on_stop(now))
                self._emit(Stopped())
