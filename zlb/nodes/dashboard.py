"""The node of `zlb web` and `zlb top`: an observer that polls for status, and hosts browser volunteers.

Each browser has a worker core on the server, so the lease protocol has one implementation. Coordinators see each
browser by name.

The dashboard does not listen on the bus. Submitters would take it for a peer and wait for its work.
"""

import random
from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from msgspec.structs import asdict

from zlb.core import endpoints as endpoint_syntax
from zlb.core.config import Method
from zlb.core.effects import Effect
from zlb.core.errors import RemoteProtocolError
from zlb.core.events import SILENT, Event, NeighbourLost, NeighbourUp
from zlb.core.ids import Endpoint, NodeId, RunId
from zlb.core.limits import (
    DEAD_PEER_NS,
    DEAD_PEERS_MAX,
    NEIGHBOURS_MAX,
    OPEN_JOBS_MAX,
    PRIORITY_DEFAULT,
    SECOND,
)
from zlb.core.message import Message
from zlb.core.work import Outcome
from zlb.nodes.browser_workers import BrowserWorkers
from zlb.nodes.observer import Observer, PeerWatched
from zlb.nodes.program_board import ProgramBoard, ProgramJob
from zlb.protocols.membership.dialler import Reason
from zlb.protocols.mining.volunteer import Payee
from zlb.protocols.tracker.commands import Status
from zlb.protocols.tracker.queries import JobLine
from zlb.wire import codec
from zlb.wire.messages import ErrorReply, JobAdvert
from zlb.wire.status_messages import Forwarded, JobStatus, MachineUsage, NodeStatus, StatusRequest

POLL, POLL_NS = "poll", SECOND
STALE_NS = 5 * SECOND
MENTIONED_NS = 60 * SECOND
MINING = "mining"
"""Stands for all mining jobs in `offers`, as their ids change with each block template."""


class ReportedNode(NamedTuple):
    status: NodeStatus
    at: int
    via: NodeId


class ReportedJob(NamedTuple):
    status: JobStatus
    at: int
    coordinator: NodeId

    def to_line(self, submitted_wall_ns: int) -> JobLine:
        """Describe the job as a tracker would."""
        shared = {
            name: value for name, value in asdict(self.status).items() if name in JobLine.__struct_fields__
        }
        shared["status"] = (
            Status(self.status.status) if self.status.status in list(Status) else Status.RUNNING
        )
        return JobLine(
            priority=PRIORITY_DEFAULT,
            coordinator=self.coordinator,
            submitted_wall_ns=submitted_wall_ns,
            **shared,
        )


class DeadPeer(NamedTuple):
    """A peer that has fallen silent without saying goodbye."""

    endpoint: str
    at: int


class Observation(NamedTuple):
    """A copy of the node's knowledge that another thread may read."""

    at: int
    peers: list[PeerWatched]
    hidden: list[NodeId]
    releases: dict[NodeId, str]
    nodes: dict[NodeId, ReportedNode]
    jobs: dict[str, ReportedJob]
    offered: dict[str, bool]
    """Whether each job that browsers could run is offered to them."""
    trackers: tuple[Endpoint, ...]
    programs: list[ProgramJob]
    dead: dict[NodeId, DeadPeer]
    may_poll: bool
    """Whether the role of this machine lets it ask for status."""

    def find_status(self, node: NodeId) -> NodeStatus | None:
        return self.nodes[node].status if node in self.nodes else None

    def list_bans(self) -> dict[str, str]:
        """Return the peers that open searches have banned, with the reasons."""
        workers = (worker for report in self.jobs.values() for worker in report.status.workers)
        return {worker.node: worker.banned for worker in workers if worker.banned}

    def find_usage(self, node: NodeId) -> MachineUsage | None:
        return self.nodes[node].status.usage if node in self.nodes else None


class DashboardNode(Observer):
    """`may_coordinate` says whether a neighbour's role allows FORWARDED. Without `browser_rates` nothing is lent."""

    def __init__(
        self,
        me: NodeId,
        incarnation: int,
        endpoints: Iterable[Endpoint],
        rng: random.Random,
        may_coordinate: Callable[[NodeId], bool],
        browser_rates: Mapping[str, float],
    ) -> None:
        super().__init__(me, incarnation, endpoints, rng)
        self.browsers = BrowserWorkers(incarnation, browser_rates, self._forward)
        self.parts = (self.browsers,)
        self.offers: dict[str, bool] = {}
        """By job: whether browsers may compute for it. `web/server.py` sets this and the next two at its start."""
        self.offers_by_default = False
        """The answer for a job that is not in `offers`. It does not apply to mining."""
        self.possible_trackers: tuple[Endpoint, ...] = ()
        self._may_coordinate = may_coordinate
        self._trackers: dict[NodeId, Endpoint] = {}
        """Trackers that have answered. They are remembered through an outage, as long as peers name any."""
        self._polled: dict[NodeId, bool] = {}
        """The peers that report their status, and whether each may forward."""
        self._nodes: dict[NodeId, ReportedNode] = {}
        self._reported_jobs: dict[str, ReportedJob] = {}
        self._programs = ProgramBoard()
        self._endpoints: dict[NodeId, str] = {}
        """Where neighbours listen. `neighbours` has forgotten that when it reports a loss."""
        self._dead: dict[NodeId, DeadPeer] = {}
        self._gone_at: dict[NodeId, int] = {}
        """When links to peers were lost. Others go on mentioning such a peer for a while."""

    def observe(self, now: int) -> Observation:
        peers, nodes = self.list_peers(now), dict(self._nodes)
        releases = {peer.node: self.neighbours.software_of(peer.node).release for peer in peers}
        for name, browser in self.browsers.present.items():
            peers.append(PeerWatched(name, "", browser.worker.load()))
            nodes[name] = ReportedNode(
                NodeStatus(browser.worker.tested, "waiting for an offered job"), now, name
            )
        jobs = dict(self._reported_jobs)
        offered = {job: self._is_offered(job, jobs[job].coordinator) for job in jobs if self._can_lend(job)}
        trackers = tuple(sorted(self._trackers.values()))
        current = (
            row for node, report in nodes.items() if self._is_trusted(node) for row in report.status.programs
        )
        programs = self._programs.list_jobs(
            now, current, [self.neighbours.me, *filter(self._is_trusted, nodes)]
        )
        hidden = [node for node in self.list_hidden(now) if node not in self._gone_at]
        endpoints = {peer.endpoint for peer in peers} - {""}
        self._dead = {
            node: dead
            for node, dead in list(self._dead.items())[-DEAD_PEERS_MAX:]
            if node not in releases and dead.endpoint not in endpoints and now - dead.at < DEAD_PEER_NS
        }
        return Observation(
            now,
            peers,
            hidden,
            releases,
            nodes,
            jobs,
            offered,
            trackers,
            programs,
            dict(self._dead),
            self._may_coordinate(self.neighbours.me),
        )

    def list_missing(self) -> set[str]:
        """Return the peers that trusted ones have lost. If we have no room for all links, they may only have moved."""
        if self.neighbours.left_out:
            return set()
        trusted = filter(self._is_trusted, self._nodes)
        return {missing for node in trusted for missing in self._nodes[node].status.missing}

    def on_start(self, now: int) -> list[Effect]:
        self.timers.set(POLL, now + POLL_NS)
        return super().on_start(now)

    def on_join(self, now: int, browser: NodeId, slots: int, payee: Payee | None = None) -> list[Effect]:
        self.browsers.add(now, browser, slots, payee)
        return self.flush()

    def on_leave(self, now: int, browser: NodeId) -> list[Effect]:
        self.browsers.remove(now, browser)
        return self.flush()

    def on_offer(self, now: int, job: str, is_offered: bool) -> list[Effect]:
        self.offers[job] = is_offered
        if not is_offered:
            self.browsers.withdraw(now, job)
        return self.flush()

    def on_done(self, now: int, run_id: RunId, outcome: Outcome) -> list[Effect]:
        self.browsers.on_done(now, run_id, outcome)
        return self.flush()

    def flush(self) -> list[Effect]:
        return super().flush() + self.browsers.flush()

    def _on_timer(self, now: int, name: str) -> None:
        self.timers.set(POLL, now + POLL_NS)
        since = now - STALE_NS
        self._nodes = {node: report for node, report in self._nodes.items() if report.at > since}
        self._reported_jobs = {
            job: report for job, report in self._reported_jobs.items() if report.at > since
        }
        self._gone_at = {node: at for node, at in self._gone_at.items() if now - at < MENTIONED_NS}
        self._find_trackers(now)
        routes: dict[str, NodeId] = {}
        for peer, may_forward in self._polled.items():
            self._poll(peer)
            report = self._nodes.get(peer)
            if may_forward and report is not None:
                for submitter in report.status.submitters:
                    # Keep to the first peer, unless it has missed a poll that this one answered.
                    best = self._nodes[routes.setdefault(submitter, peer)]
                    if report.at - best.at > POLL_NS * 3 // 4:
                        routes[submitter] = peer
        frame = bytes(codec.encode(StatusRequest(bool(self.browsers.rates))))
        for submitter, via in routes.items():
            if submitter not in self._polled:
                self._send(via, Forwarded(self.neighbours.me, submitter, frame))

    def _find_trackers(self, now: int) -> None:
        """Dial the trackers that peers name. Only a node that answers as a tracker, and may be one, is believed."""
        named = [
            Endpoint(tracker)
            for peer in sorted(self._polled, key=lambda peer: not self._polled[peer])  # trusted peers first
            if peer in self._nodes
            for tracker in self._nodes[peer].status.trackers
            if self._is_meant_for_us(tracker, peer)
        ]
        self._absorb(now, self.neighbours.keep(now, Reason.TRACKER, (*self.possible_trackers, *named)))
        linked = {
            node: Endpoint(self.neighbours.route_of(node))
            for node in self.neighbours.linked
            if self.neighbours.cluster_of(node) and self._may_coordinate(node)
        }
        self._trackers = self._trackers | linked if named or linked else {}

    def _is_meant_for_us(self, tracker: str, peer: NodeId) -> bool:
        """The loopback address of another machine is not ours."""
        try:
            return not endpoint_syntax.is_local(tracker) or endpoint_syntax.is_local(
                self.neighbours.route_of(peer)
            )
        except ValueError:
            return False

    def _poll(self, peer: NodeId) -> None:
        self._send(peer, StatusRequest(bool(self.browsers.rates), self._polled[peer]))

    def _on_event(self, now: int, event: Event) -> None:
        if isinstance(event, NeighbourLost) and event.node in self._loads:
            self._gone_at[event.node] = now
            if event.reason == SILENT:
                self._dead[event.node] = DeadPeer(self._endpoints.get(event.node, ""), now)
        super()._on_event(now, event)
        if isinstance(event, NeighbourUp):
            self._endpoints[event.node] = self.neighbours.listen_of(event.node)
        match event:
            case NeighbourUp(node):
                if not self.neighbours.cluster_of(node) and self._may_coordinate(self.neighbours.me):
                    self._polled[node] = self._may_coordinate(node)
                    self._poll(node)
            case NeighbourLost(node):
                self._polled.pop(node, None)
                self._endpoints.pop(node, None)

    def _on_linked(self, now: int, src: NodeId, message: Message) -> None:
        if not isinstance(message, Forwarded):
            super()._on_linked(now, src, message)
            self._on_report(now, src, src, message, "")
            return
        try:
            inner = codec.decode(message.frame)
        except RemoteProtocolError as error:
            self._send(src, ErrorReply(error.code, error.detail))
        else:
            self._on_report(now, NodeId(message.source), src, inner, message.browser)

    def _on_report(self, now: int, source: NodeId, via: NodeId, message: Message, browser: str) -> None:
        match message:
            case NodeStatus() if source in self._nodes or len(self._nodes) < NEIGHBOURS_MAX:
                if message.mining is None or self._polled.get(via):
                    self._nodes[source] = ReportedNode(message, now, via)
                for program in message.programs if self._is_trusted(via) else ():
                    self._programs.add(now, program)
            case JobStatus(job, epoch):
                known = self._reported_jobs.get(job)
                if (epoch >= known.status.epoch) if known else (len(self._reported_jobs) < OPEN_JOBS_MAX):
                    self._reported_jobs[job] = ReportedJob(message, now, source)
            case JobAdvert(node, job=job) if node != source or not self._is_offered(job, source):
                pass
            case _ if browser:
                self.browsers.on_message(now, source, NodeId(browser), message)
            case JobAdvert(ancestors=()):
                self.browsers.on_advert(now, message)

    def _is_trusted(self, peer: NodeId) -> bool:
        """Any guest may send a status, but programs use only peers that may also coordinate."""
        return self._polled.get(peer, False)

    def _can_lend(self, job: str) -> bool:
        """Strangers must be checked, and a quorum would let one visitor vote once per tab."""
        status = self._reported_jobs[job].status
        return status.kernel in self.browsers.rates and status.verify in (Method.SHARES, Method.SPOT)

    def _is_offered(self, job: str, coordinator: NodeId) -> bool:
        if coordinator not in self._nodes:
            return False
        if self._nodes[coordinator].status.mining is not None:
            return self.offers.get(MINING, False)
        report = self._reported_jobs.get(job)
        is_known = report is not None and report.coordinator == coordinator
        return is_known and self._can_lend(job) and self.offers.get(job, self.offers_by_default)

    def _forward(self, coordinator: NodeId, message: Message, browser: str) -> None:
        if (report := self._nodes.get(coordinator)) is not None:
            frame = bytes(codec.encode(message))
            self._send(report.via, Forwarded(self.neighbours.me, coordinator, frame, browser))
