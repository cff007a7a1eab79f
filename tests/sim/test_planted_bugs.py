"""Is the simulator awake? Each bug planted here must be found by its checkers, within a few hundred seeds.

A tamper gets every node that boots and breaks one of its parts. `RECOVERY_BUGS` cost only time, because a timeout
covers for them. They are found by faults aimed at lease holders.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Any

import pytest
from msgspec import structs
from msgspec.structs import replace

from tests.sim_harness import grid
from tests.sim_harness.fault_mixes import (
    LEASE_FAULTS,
)
from tests.sim_harness.grid import Tamper
from tests.sim_harness.scenario import ScenarioFailure
from zlb.core.effects import Effect, Send
from zlb.core.ids import JobId, LeaseId, NodeId, Span
from zlb.core.interval_set import IntervalSet
from zlb.core.node import Node
from zlb.core.timers import NEVER
from zlb.core.work import Searched
from zlb.nodes.peer import Peer
from zlb.nodes.submitter import Submitter
from zlb.protocols.search.coordinator.ledger import Lease, LedgerUpdate, UnverifiedWork
from zlb.protocols.search.worker.held_leases import ForwardedReport, HeldJob, StartedSlice
from zlb.wire.messages import ErrorReply, LeaseReport, TaskAck, TaskReport, TaskRequest, TaskShrink, to_wire

SEEDS = 300
BUGS: list[Tamper] = []
RECOVERY_BUGS: dict[Tamper, str] = {}


def bug(tamper: Tamper) -> Tamper:
    BUGS.append(tamper)
    return tamper


def recovery_bug(failure: str) -> Callable[[Tamper], Tamper]:
    """Register a bug with part of the message of the check that must find it."""

    def mark(tamper: Tamper) -> Tamper:
        RECOVERY_BUGS[tamper] = failure
        return tamper

    return mark


@bug
def hits_are_emitted_twice(node: Node) -> None:
    """Everything reported counts as fresh."""

    def report(lease: Lease, spans: Iterable[Span], hits: Sequence[int] = (), *rest: object) -> LedgerUpdate:
        spans = list(spans)
        honest(lease, spans, hits, *rest)
        return LedgerUpdate(spans, spans, list(hits), [], [])

    if isinstance(node, Submitter):
        honest = node.coordinator.ledger.report
        node.coordinator.ledger.report = report  # type: ignore[method-assign]


@bug
def a_late_report_leaves_integers_in_the_pool(node: Node) -> None:
    """Done, and yet leased again."""

    def take_open(lease: Lease, start: int, stop: int) -> bool:
        lease.remaining.remove(start, stop)
        return True

    if isinstance(node, Submitter):
        node.coordinator.ledger._take_open = take_open  # type: ignore[method-assign]


@bug
def leases_never_expire(node: Node) -> None:
    if isinstance(node, Submitter):
        node.coordinator.supervisor._expire = lambda now, leases: None  # type: ignore[method-assign]


def no_copies(node: Node) -> None:
    """Whoever is late is waited for."""
    if isinstance(node, Submitter):
        node.coordinator.supervisor.scheduler._choose_backup = lambda now, idle: []  # type: ignore[method-assign]


@bug
def leases_do_not_expire_by_silence(node: Node) -> None:
    """Only by the loss of the neighbour; nor is anything done twice, which would hide that."""
    if isinstance(node, Submitter):
        supervisor = node.coordinator.supervisor
        no_copies(node)
        supervisor.config = replace(supervisor.config, silence_ns=NEVER // 2)


@recovery_bug("without a link")
def a_lost_neighbour_keeps_its_leases(node: Node) -> None:
    if isinstance(node, Submitter):
        node.coordinator.on_lost = lambda now, node, is_silent: []  # type: ignore[method-assign]


@bug
def an_expired_lease_returns_nothing(node: Node) -> None:
    def end(lease: Lease, silent: bool, _hashed: int = 0) -> int:
        if silent:
            lease.remaining = IntervalSet()
        return honest(lease, silent)

    if isinstance(node, Submitter):
        honest = node.coordinator.ledger.end
        node.coordinator.ledger.end = end  # type: ignore[method-assign]


@bug
def a_repeated_request_gets_new_leases(node: Node) -> None:
    """The doubled transfer is ignored by the worker: its leases leak until they expire."""

    def on_lease_request(now: int, src: Any, message: TaskRequest) -> list[Any]:
        hand = core.supervisor.workers.get(src)
        if hand is not None:
            hand.request = -1
        return honest(now, src, message)

    if isinstance(node, Submitter):
        core, honest = node.coordinator, node.coordinator.on_lease_request
        core.on_lease_request = on_lease_request  # type: ignore[method-assign]


@bug
def incarnations_are_ignored(node: Node) -> None:
    """A worker that restarted is taken for what it was, its new requests for old ones."""
    if isinstance(node, Submitter):
        supervisor, honest = node.coordinator.supervisor, node.coordinator.supervisor.find_worker
        supervisor.find_worker = lambda now, src, incarnation: honest(now, src, 1)  # type: ignore[method-assign]


@bug
def a_job_ends_when_its_pool_is_empty(node: Node) -> None:
    if isinstance(node, Submitter):
        kind = type(node.coordinator.ledger)
        node.coordinator.ledger.__class__ = type(
            "Hasty", (kind,), {"is_complete": property(lambda self: not self.unleased)}
        )


@bug
def lowest_is_the_first_that_comes(node: Node) -> None:
    """Truncation ends the leases below the hit as well."""

    def truncate(stop: int) -> list[Lease]:
        idle = honest(stop)
        for lease in list(ledger.leases.values()):
            for span in lease.remaining:
                ledger.done.add(*span)
            lease.remaining.clear()
        return idle

    if isinstance(node, Submitter):
        ledger, honest = node.coordinator.ledger, node.coordinator.ledger.truncate
        ledger.truncate = truncate  # type: ignore[method-assign]


@bug
def truncation_forgets_the_pool(node: Node) -> None:
    """What is above the hit stays in the pool."""

    def truncate(stop: int) -> list[Lease]:
        before = IntervalSet(ledger.unleased)
        idle = honest(stop)
        ledger.unleased = before
        return idle

    if isinstance(node, Submitter):
        ledger, honest = node.coordinator.ledger, node.coordinator.ledger.truncate
        ledger.truncate = truncate  # type: ignore[method-assign]


@bug
def reports_are_not_repeated(node: Node) -> None:
    """The worker discards a report without waiting for its acknowledgement, and ends the lease with it."""

    def report(now: int, job: Any) -> None:
        honest(now, job)
        job.reports.clear()

    if isinstance(node, Peer):
        honest = node.worker._report
        node.worker._report = report  # type: ignore[method-assign]


@bug
def reports_are_not_repeated_and_leases_outlive_their_end(node: Node) -> None:
    """As above, under a coordinator that waits for the lost end of a lease for ever."""
    reports_are_not_repeated(node)
    leases_do_not_expire_by_silence(node)


@bug
def requests_are_not_repeated(node: Node) -> None:
    def ask(now: int, job: HeldJob, *rest: object) -> None:
        honest(now, job, *rest)
        if job.request is not None:
            job.request.resend_at = NEVER

    if isinstance(node, Peer):
        honest = node.worker._requester.ask
        node.worker._requester.ask = ask  # type: ignore[method-assign]


@bug
def a_run_that_was_cut_short_counts_whole(node: Node) -> None:
    def searched(run: StartedSlice, outcome: Searched) -> None:
        honest(run, outcome._replace(stopped_at=run.span[1]))

    if isinstance(node, Peer):
        honest = node.worker._queue._add_results
        node.worker._queue._add_results = searched  # type: ignore[method-assign]


@bug
def done_is_reported_before_it_is_searched(node: Node) -> None:
    """A lease counts as done as soon as it is named."""

    def take_parts(self: HeldJob, everything: bool) -> tuple[tuple[LeaseReport, ...], list[ForwardedReport]]:
        spans = {lease.id: lease.span for lease in self.leases.values()}
        parts, receipts = honest(self, everything)
        return tuple(structs.replace(part, done=to_wire([spans[part.lease]])) for part in parts), receipts

    if isinstance(node, Peer):
        honest, worker = HeldJob.take_parts, node.worker
        report = worker._report

        def eager(now: int, job: HeldJob) -> None:
            job.__class__ = Eager
            report(now, job)

        Eager = type("Eager", (HeldJob,), {"take_parts": take_parts})  # noqa: N806
        worker._report = eager  # type: ignore[method-assign]


@bug
def hits_are_lost_on_the_way(node: Node) -> None:
    """Every second hit of a run is left out."""

    def searched(run: StartedSlice, outcome: Searched) -> None:
        honest(run, outcome._replace(hits=outcome.hits[::2]))

    if isinstance(node, Peer):
        honest = node.worker._queue._add_results
        node.worker._queue._add_results = searched  # type: ignore[method-assign]


@bug
def pieces_are_told_in_every_report(node: Node) -> None:
    """`tested` grows with each: the invariant is about `done`, the doubled part must not count."""

    def report(lease: Lease, spans: Iterable[Span], *rest: object) -> LedgerUpdate:
        lease.unreported = IntervalSet([lease.span])
        return honest(lease, spans, *rest)

    if isinstance(node, Submitter):
        honest = node.coordinator.ledger.report
        node.coordinator.ledger.report = report  # type: ignore[method-assign]


@recovery_bug("with NOT_LINKED")
def not_linked_is_never_said(node: Node) -> None:
    def on_message(now: int, src: Any, message: Any) -> list[Any]:
        return [
            effect
            for effect in honest(now, src, message)
            if not (isinstance(effect, Send) and isinstance(effect.message, ErrorReply))
        ]

    honest = node.on_message
    node.on_message = on_message  # type: ignore[method-assign]


@bug
def goodbye_is_not_heard_and_silence_neither(node: Node) -> None:
    """A worker waits for a dead coordinator for ever."""
    if isinstance(node, Peer):
        node.worker.config = replace(node.worker.config, silence_ns=NEVER // 2)


@bug
def acknowledged_before_entered(node: Node) -> None:
    """Of a report with several parts only the first is entered, yet all are acknowledged."""

    def on_lease_report(now: int, src: Any, message: TaskReport) -> list[Any]:
        parts = message.parts[:1]
        return honest(now, src, TaskReport(message.job, message.incarnation, message.sequence, parts))

    if isinstance(node, Submitter):
        honest = node.coordinator.on_lease_report
        node.coordinator.on_lease_report = on_lease_report  # type: ignore[method-assign]


# -- peers that pass jobs on


@bug
def a_parent_says_kept_too_early(node: Node) -> None:
    """A child hears that its report is kept as soon as its parent has it."""

    def flush() -> list[Effect]:
        return [
            Send(effect.to, structs.replace(effect.message, kept=True))
            if isinstance(effect, Send) and isinstance(effect.message, TaskAck)
            else effect
            for effect in honest()
        ]

    if isinstance(node, Peer):
        honest = node.worker.subleasing.flush
        node.worker.subleasing.flush = flush  # type: ignore[method-assign]


@bug
def what_a_silent_child_holds_is_lost(node: Node) -> None:
    """Its parent waits for it for ever, and tells so once a second; nor is anything done twice."""
    no_copies(node)
    if isinstance(node, Peer):
        core = node.worker.subleasing
        core.config = replace(core.config, sublease_silence_ns=NEVER // 2)
        core.on_lost = lambda now, node, is_silent: None  # type: ignore[method-assign]


@bug
def returned_spans_are_also_kept(node: Node) -> None:
    """What a straggler gives back it searches all the same, as others do."""

    def on_lease_shrink(now: int, src: Any, message: TaskShrink) -> list[Any]:
        effects = honest(now, src, message)
        job = worker._jobs.get(JobId(message.job))
        lease = None if job is None else job.leases.get(LeaseId(message.lease))
        if job is not None and lease is not None:
            for span in lease.returned:
                worker._queue.put_back(job, lease, span)
        return effects

    if isinstance(node, Peer):
        worker, honest = node.worker, node.worker.on_lease_shrink
        worker.on_lease_shrink = on_lease_shrink  # type: ignore[method-assign]


@recovery_bug("its twin is complete")
def the_twin_of_a_backup_is_never_cancelled(node: Node) -> None:
    """What one of two has done the other goes on with."""

    def update_lease(record: Any, lease: Lease, part: LeaseReport) -> None:
        if not lease.remaining:
            lease.twin = None
        honest(record, lease, part)

    if isinstance(node, Submitter):
        honest = node.coordinator.supervisor.update_lease
        node.coordinator.supervisor.update_lease = update_lease  # type: ignore[method-assign]


def a_peer_that_cheats(node: Node) -> None:
    """It tells of no hits, and after a while of no samples either."""

    def searched(run: StartedSlice, outcome: Searched) -> None:
        count[0] += 1
        samples = outcome.samples if count[0] < 6 else tuple(() for _ in outcome.samples)
        honest(run, outcome._replace(hits=(), samples=samples))

    if isinstance(node, Peer) and node.me == "p1":
        count, honest = [0], node.worker._queue._add_results
        node.worker._queue._add_results = searched  # type: ignore[method-assign]


def rejected_work_stays_done(node: Node) -> None:
    """A cheat is accused, and what it has done is not done again."""

    def reject(worker: NodeId, *_of: Any) -> UnverifiedWork:
        ledger.unverified.pop(worker, None)
        return UnverifiedWork()

    a_peer_that_cheats(node)
    if isinstance(node, Submitter):
        ledger = node.coordinator.ledger
        ledger.reject = reject  # type: ignore[method-assign]


def first_found(tamper: Tamper, seeds: Iterable[int], **options: Any) -> tuple[int, str] | None:
    """The first of the seeds to which a checker objects; another error is one of this file, which is out of date."""
    for seed in seeds:
        try:
            grid.run(seed, tamper, lent_fully=True, **options)
        except ScenarioFailure as failure:
            return seed, str(failure)
    return None


FIRST = {
    "hits_are_emitted_twice": 262,
    "a_late_report_leaves_integers_in_the_pool": 18,
    "leases_never_expire": 90,
    "leases_do_not_expire_by_silence": 415,
    "an_expired_lease_returns_nothing": 18,
    "a_repeated_request_gets_new_leases": 418,
    "incarnations_are_ignored": 223,
    "lowest_is_the_first_that_comes": 53,
    "truncation_forgets_the_pool": 53,
    "reports_are_not_repeated": 417,
    "reports_are_not_repeated_and_leases_outlive_their_end": 49,
    "requests_are_not_repeated": 250,
    "hits_are_lost_on_the_way": 32,
    "pieces_are_told_in_every_report": 47,
    "goodbye_is_not_heard_and_silence_neither": 201,
    "acknowledged_before_entered": 41,
    "a_parent_says_kept_too_early": 207,
    "what_a_silent_child_holds_is_lost": 35,
    "returned_spans_are_also_kept": 40,
}
"""A seed from which on a bug is soon found, in a grid that is soon done."""
GRIDS = {"what_a_silent_child_holds_is_lost": {"faults": LEASE_FAULTS, "topology": grid.Topology.CHAIN}}
"""For bugs that random grids rarely expose."""


@pytest.mark.nightly
@pytest.mark.parametrize("tamper", BUGS, ids=lambda tamper: tamper.__name__)
def test_is_found(tamper: Tamper) -> None:
    first = FIRST.get(tamper.__name__, 0)
    found = first_found(tamper, range(first, first + SEEDS), **GRIDS.get(tamper.__name__, {}))
    assert found is not None, f"not found in {SEEDS} seeds"


def test_rejected_work_that_stays_done_is_found() -> None:
    for seed in range(56, 256):
        found = first_found(rejected_work_stays_done, [seed], honest=False)
        if found and not first_found(a_peer_that_cheats, [seed], honest=False):
            return  # the result is exact where what the cheat has done is done again
    pytest.fail("not found in 200 seeds")


@pytest.mark.nightly
@pytest.mark.parametrize("first", [0, 1000, 2000])
@pytest.mark.parametrize("tamper", RECOVERY_BUGS, ids=lambda tamper: tamper.__name__)
def test_recovery_bugs_are_found_from_any_seed(tamper: Tamper, first: int) -> None:
    found = first_found(tamper, range(first, first + SEEDS), faults=LEASE_FAULTS, topology=grid.Topology.FULL)
    assert found is not None, f"not found in {SEEDS} seeds"
    assert RECOVERY_BUGS[tamper] in found[1]


@pytest.mark.slow
@pytest.mark.nightly
def test_correct_nodes_survive_lease_faults() -> None:
    assert sum(grid.run(seed, faults=LEASE_FAULTS).recomputed for seed in range(20)) > 0
