"""Whether a coordinator offers its job now, and the adverts that say so."""

from collections.abc import Iterator

from msgspec import Struct

from zlb.core.ids import NodeId
from zlb.core.limits import COUNT_MAX, DRAIN_NS_MAX, PRIORITY_DEFAULT
from zlb.core.node import Core, Subcore
from zlb.core.timers import NEVER
from zlb.protocols.search.coordinator.worker_supervisor import WorkerSupervisor
from zlb.wire.messages import JobAdvert

CROWD_ADVERT_PERIODS = 3
"""A crowd of workers gets an advert only after this many periods, as from a hub that subleases."""


class LeaseGate(Struct):
    """Says whether a job may be leased: not during a takeover or a pause, and never again once it drains or ends."""

    opens_at: int = 0
    """A coordinator that takes over leases nothing until then, so that workers first report what they have."""
    is_paused: bool = False
    is_congested: bool = False
    """See `Coordinator.on_congested`."""
    has_ended: bool = False
    drain_until: int = NEVER
    """When a draining job is cancelled, even if leases are still unreported."""
    drain_reason: str = ""
    """Why it is cancelled."""

    @property
    def is_draining(self) -> bool:
        return self.drain_until != NEVER

    def is_open(self, now: int) -> bool:
        if self.is_paused or self.is_congested or self.is_draining or self.has_ended:
            return False
        return now >= self.opens_at

    def drain(self, now: int, reason: str) -> None:
        self.drain_until = now + DRAIN_NS_MAX
        self.drain_reason = reason

    def is_drained(self, now: int, has_leases: bool) -> bool:
        """Return whether the job drains, and waits for no further report."""
        if not self.is_draining:
            return False
        awaits_reports = has_leases or now < self.opens_at  # those of orphaned results
        return not awaits_reports or now >= self.drain_until


class JobAdverts(Subcore):
    """The part of a coordinator that advertises the job of `supervisor`. `sequence` numbers a node's adverts."""

    def __init__(
        self,
        owner: Core,
        me: NodeId,
        incarnation: int,
        sequence: Iterator[int],
        supervisor: WorkerSupervisor,
        gate: LeaseGate,
    ) -> None:
        super().__init__(owner)
        self._me = me
        self._incarnation = incarnation
        self._sequence = sequence
        self._supervisor = supervisor
        self._gate = gate
        self.priority = PRIORITY_DEFAULT
        self.due_at = NEVER
        """When to publish the next advert. There is none before the start, and a single one after the end."""
        self._advertised_returned = 0
        """`ledger.returned` as of the last advert that was sent because of it."""

    def hasten(self, now: int) -> None:
        """Make the next advert due."""
        self.due_at = now

    def on_steered(self, now: int, priority: int) -> None:
        """Advertise a pause, its end or a new priority at once."""
        self.priority = priority
        if not self._gate.has_ended:
            self.hasten(now)

    def send(self, now: int, node: NodeId) -> None:
        self._send(node, self._make_advert(now))

    def publish(self, now: int) -> None:
        """Publish an advert, and plan the next."""
        self._publish(self._make_advert(now))
        period_ns = self._supervisor.config.period_ns
        if self._gate.has_ended:
            self.due_at = NEVER
        elif self._supervisor.scheduler.is_crowded:
            self.due_at = now + CROWD_ADVERT_PERIODS * period_ns
        else:
            self.due_at = now + period_ns
        if now < self._gate.opens_at:
            self.due_at = min(self.due_at, self._gate.opens_at)

    def announce_new_work(self, now: int) -> None:
        """Tell all workers of integers that were returned, and waiting ones of any that they could get."""
        scheduler = self._supervisor.scheduler
        returned = self._supervisor.ledger.returned
        if returned > self._advertised_returned and not scheduler.is_crowded:
            self._advertised_returned = returned
            self.hasten(now)
        if self._gate.is_open(now):
            for node in scheduler.take_underserved(now):
                self.send(now, node)

    def _make_advert(self, now: int) -> JobAdvert:
        supervisor = self._supervisor
        unleased = 0
        if self._gate.is_open(now):
            unleased = min(supervisor.scheduler.count_available(), COUNT_MAX)
            if supervisor.stalls.has_any:
                unleased = max(unleased, 1)
        return JobAdvert(
            self._me,
            self._incarnation,
            next(self._sequence),
            supervisor.job.id,
            supervisor.job.kernel,
            unleased,
            supervisor.epoch,
            self.priority,
        )
