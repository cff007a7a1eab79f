"""The base of peers and submitters: answers dashboards, and admits their browser volunteers as workers.

```
 browser ─ WebSocket ─ dashboard ── FORWARDED ──► [peer] ── FORWARDED ──► coordinator
```

A coordinator sees each browser under its own name, so checks, bans and credit apply to it alone.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from msgspec.structs import replace

from zlb.core.effects import Effect, Emit, Publish, Send
from zlb.core.errors import RemoteProtocolError
from zlb.core.events import NeighbourUp
from zlb.core.ids import BROWSER_PREFIX, Address, NodeId, find_machine
from zlb.core.limits import DASHBOARDS_MAX, SECOND, STATUS_ROWS_MAX, WORKERS_PER_JOB_MAX
from zlb.core.message import Message
from zlb.nodes.linked_node import LinkedNode
from zlb.protocols.jobs.access import Access, find_access
from zlb.protocols.membership.permissions import GridRole, LocalRole, Operation, permits
from zlb.protocols.search.coordinator.coordinator import Coordinator
from zlb.protocols.search.coordinator.job_status import describe_job
from zlb.protocols.search.coordinator.lease_server import LinkFacts
from zlb.wire import codec
from zlb.wire.capabilities import Capability
from zlb.wire.messages import ErrorReply, Goodbye, JobAdvert, TaskReport, TaskRequest
from zlb.wire.status_messages import Forwarded, NodeStatus, ProgramStatus, StatusRequest

SILENCE_NS = 10 * SECOND
"""Dashboards and working browsers send something every second."""


class _Subscriber(NamedTuple):
    """A dashboard that has asked for this node's status."""

    via: NodeId
    request: StatusRequest
    heard_at: int


class MonitoredNode(LinkedNode):
    """A node that reports to dashboards, and admits their browser volunteers."""

    browser_messages: tuple[type[Message], ...] = (TaskRequest, TaskReport)
    """What reaches `_on_linked` from a browser."""
    job_name = ""
    """Of a node that has only one job. Trackers know the names of the others."""

    def __init__(self) -> None:
        super().__init__()
        self._dashboards: dict[NodeId, _Subscriber] = {}
        self._browsers: dict[str, tuple[NodeId, int]] = {}
        """Each browser's dashboard, and when it was last heard."""
        self._reported_ends: set[str] = set()
        self._expire_at = 0

    def _list_coordinators(self) -> Iterable[Coordinator]:
        raise NotImplementedError

    def _describe(self, now: int) -> NodeStatus:
        return NodeStatus()

    def _has_kernel(self, name: str) -> bool:
        return False

    def _find_kernel_version(self, name: str) -> str:
        return ""

    def _offer_link_facts(self) -> LinkFacts:
        """Return what the coordinators and the worker of this node may ask about its links."""
        return LinkFacts(
            is_trusted_hub=self._is_trusted_hub,
            names_subworkers=True,
            may_sublease=lambda: permits(self.neighbours.find_own_role(), Operation.COORDINATE),
            is_crowded=lambda: self.neighbours.is_crowded,
            is_volunteer=self._is_volunteer,
            ranks=self._ranks,
            is_browser=lambda worker: worker in self._browsers,
        )

    def _is_volunteer(self, worker: NodeId) -> bool:
        links = self.neighbours
        return worker != links.me and not links.permits(worker, Operation.SUBMIT_TASKS)

    def _is_trusted_hub(self, node: NodeId) -> bool:
        """Return whether a neighbour is believed about which of its subworkers searched what."""
        links = self.neighbours
        return links.is_linked(node) and links.permits(node, Operation.RETURN_PICKLES)

    def _ranks(self, worker: NodeId) -> bool:
        links = self.neighbours
        return worker == links.me or links.supports(worker, Capability.RANKING)

    def _on_browser_up(self, now: int, browser: NodeId) -> None:
        """For nodes that keep their own list of workers."""

    def _on_browser_lost(self, now: int, browser: NodeId, is_silent: bool) -> None:
        pass

    def on_message(self, now: int, src: Address, message: Message) -> list[Effect]:
        if self._dashboards and now >= self._expire_at:
            self._expire_silent(now)
        node = NodeId(src)
        if not isinstance(message, (StatusRequest, Forwarded)) or not self.neighbours.is_linked(node):
            return super().on_message(now, src, message)
        self.neighbours.on_heard(now, node, message)
        if isinstance(message, StatusRequest):
            self._on_status_request(now, node, node, message)
        elif message.target == self.neighbours.me:
            self._on_forwarded(now, node, message)
        elif message.source == src and self.neighbours.is_linked(NodeId(message.target)):
            self._send(NodeId(message.target), message)
        self._settle(now)
        return self.flush()

    def flush(self) -> list[Effect]:
        effects = super().flush()
        if not self._dashboards:
            return effects
        # Ends go first, because a submitter says goodbye in the same step.
        return [*self._report_ends(), *self._reroute(effects)]

    def _on_forwarded(self, now: int, via: NodeId, envelope: Forwarded) -> None:
        try:
            message = codec.decode(envelope.frame)
        except RemoteProtocolError as error:
            self._send(via, ErrorReply(error.code, error.detail))
            return
        dashboard = NodeId(envelope.source)
        browser = NodeId(envelope.browser)
        if isinstance(message, StatusRequest):
            # A worker's peer that only dials out is taken for a submitter, but its answer would be refused.
            if permits(self.neighbours.find_own_role(), Operation.LEND):
                self._on_status_request(now, dashboard, via, message)
        elif not self._admits_browser(dashboard, browser):
            return
        elif isinstance(message, Goodbye):
            self._remove_worker(now, browser)
            self._on_browser_lost(now, browser, False)
        elif isinstance(message, self.browser_messages):
            if browser not in self._browsers:
                self._on_browser_up(now, browser)
            self._browsers[browser] = dashboard, now
            if isinstance(message, TaskRequest | TaskReport):
                coordinator = next((c for c in self._list_coordinators() if c.job.id == message.job), None)
                if coordinator is None:  # never a sublease
                    return
                coordinator.supervisor.add_neighbour(browser)
                coordinator.supervisor.bans.dashboards.add(find_machine(dashboard))
            self._on_linked(now, browser, message)

    def _admits_browser(self, dashboard: NodeId, browser: NodeId) -> bool:
        """A browser's name must carry its dashboard's key fingerprint, and must not be that of a neighbour."""
        if dashboard not in self._dashboards or not browser.startswith(BROWSER_PREFIX):
            return False
        is_plain = browser.isascii() and browser.replace("-", "").replace(".", "").isalnum()
        has_fingerprint = browser.split(".")[1:-1] == dashboard.split(".")[1:-1]
        if not is_plain or not has_fingerprint or self.neighbours.is_linked(browser):
            return False
        return browser in self._browsers or len(self._browsers) < WORKERS_PER_JOB_MAX

    def _on_status_request(self, now: int, dashboard: NodeId, via: NodeId, request: StatusRequest) -> None:
        if dashboard not in self._dashboards and len(self._dashboards) >= DASHBOARDS_MAX:
            return
        self._dashboards[dashboard] = _Subscriber(via, request, now)
        if via == dashboard:  # a job must not wait for it to take work
            self._remove_worker(now, dashboard)
        status = self._hide_errors(self._describe(now), dashboard, via)
        if request.kernel:
            has_kernel = self._has_kernel(request.kernel)
            version = self._find_kernel_version(request.kernel) if has_kernel else ""
            status = replace(status, has_kernel=has_kernel, kernel_version=version)
        self._out.append(self._address(dashboard, status))
        for coordinator in list(self._list_coordinators())[:STATUS_ROWS_MAX]:
            self._out.append(self._address(dashboard, describe_job(coordinator, now, self.job_name)))

    def _hide_errors(self, status: NodeStatus, dashboard: NodeId, via: NodeId) -> NodeStatus:
        """Remove what a dashboard may not see. Exceptions and tracebacks quote a program's items and source code."""
        calls = []
        for row in status.calls:
            is_shown = self._may_read_errors(dashboard, via, row.submitter)
            calls.append(row if is_shown else replace(row, last_error=""))
        programs = []
        if self.neighbours.permits(via, Operation.CALL_FUNCTIONS):
            for program in status.programs:
                is_shown = self._may_read_errors(dashboard, via, program.submitter)
                programs.append(program if is_shown else _drop_tracebacks(program))
        return replace(status, calls=tuple(calls), programs=tuple(programs))

    def _may_read_errors(self, dashboard: NodeId, via: NodeId, program: str) -> bool:
        own_role = self.neighbours.find_own_role()
        if not isinstance(own_role, GridRole):  # outside a grid, a peer does not tell accounts apart
            return self.neighbours.permits(via, Operation.CALL_FUNCTIONS)
        if find_machine(dashboard) != find_machine(via):  # only `via` has proved who it is
            return False
        role = self.neighbours.role_of(via)
        if role is LocalRole.SELF:  # owning the peer gives no rights over the programs of others
            role = own_role
        return find_access(role, via, find_machine(program), is_on_grid=True) is Access.CONTROL

    def _remove_worker(self, now: int, node: NodeId) -> None:
        self._browsers.pop(node, None)
        for coordinator in self._list_coordinators():
            coordinator.supervisor.remove_neighbour(node)
            coordinator.supervisor.lose_worker(now, node, is_silent=True)

    def _expire_silent(self, now: int) -> None:
        self._expire_at = now + SECOND
        since = now - SILENCE_NS
        self._dashboards = {node: state for node, state in self._dashboards.items() if state.heard_at > since}
        for browser, (dashboard, heard_at) in list(self._browsers.items()):
            if heard_at <= since or dashboard not in self._dashboards:
                self._remove_worker(now, NodeId(browser))
                self._on_browser_lost(now, NodeId(browser), True)

    def _report_ends(self) -> Iterator[Effect]:
        ended = [coordinator for coordinator in self._list_coordinators() if coordinator.ended is not None]
        for coordinator in ended:
            if coordinator.job.id not in self._reported_ends:
                status = describe_job(coordinator, 0, self.job_name)
                yield from (self._address(dashboard, status) for dashboard in self._dashboards)
        self._reported_ends = {coordinator.job.id for coordinator in ended}

    def _reroute(self, effects: list[Effect]) -> Iterator[Effect]:
        """Wrap messages to browsers, and add what dashboards have subscribed to."""
        for effect in effects:
            if type(effect) is Send and effect.to in self._browsers:
                yield self._address(self._browsers[effect.to][0], effect.message, effect.to)
                continue
            yield effect
            match effect:
                case Publish(JobAdvert(ancestors=()) as advert):
                    for dashboard, state in self._dashboards.items():
                        if state.request.wants_adverts:
                            yield self._address(dashboard, advert)
                case Emit(NeighbourUp(node)) if self._may_be_submitter(node):
                    for dashboard, state in self._dashboards.items():
                        if state.request.introduce and dashboard != node:
                            frame = codec.encode(replace(state.request, introduce=False))
                            yield Send(node, Forwarded(dashboard, node, bytes(frame)))

    def _may_be_submitter(self, node: NodeId) -> bool:
        return self.neighbours.is_linked(node) and not self.neighbours.listen_of(node)

    def _address(self, dashboard: NodeId, message: Message, browser: str = "") -> Send:
        via = self._dashboards[dashboard].via
        if via == dashboard and not browser:
            return Send(via, message)
        return Send(via, Forwarded(self.neighbours.me, dashboard, bytes(codec.encode(message)), browser))


def _drop_tracebacks(program: ProgramStatus) -> ProgramStatus:
    jobs = tuple(replace(job, last_error="") for job in program.report.jobs)
    return replace(program, report=replace(program.report, jobs=jobs))
