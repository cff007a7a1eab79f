"""What hostile or mindless peers cannot do: end a process, keep a job open, fill memory, or be believed for nothing."""

import pytest
from msgspec.structs import replace

from tests.support import assigned_jobs as assigned
from tests.support import subleases as parent
from tests.support import workers as worker
from tests.support.checked_job import A, B, Bench, C, D, bare, spot, spot_bench
from zlb.core.config import Method
from zlb.core.effects import Publish, Send
from zlb.core.ids import NodeId
from zlb.core.interval_set import IntervalSet
from zlb.core.limits import COUNT_MAX, MS, ORPHANS_MAX, SAMPLES_PER_PART_MAX, SECOND, SPANS_PER_PART_MAX
from zlb.core.work import Searched, StopRule
from zlb.protocols.search.coordinator import worker_supervisor
from zlb.protocols.search.coordinator.ledger import Lease
from zlb.protocols.search.coordinator.spot_checks import WAITING_MAX
from zlb.protocols.search.verification.trust import Trust
from zlb.protocols.tracker import commands
from zlb.search.result_checker import checker
from zlb.wire import values
from zlb.wire.codec import encode
from zlb.wire.messages import (
    JobClosed,
    LeaseGrant,
    LeaseReport,
    TaskReport,
    TaskRequest,
    TaskTransfer,
    WireInterval,
)

ALIVE: tuple[object, ...] = False, (), (), 0, ""
"""What a part says besides its lease if it says nothing."""

# -- to be believed


def test_hits_that_a_cheat_kept_to_itself_are_told_by_the_next_who_searches_there() -> None:
    bench = Bench(nodes=[A, B], size=100)
    (mine,) = bench.lease(A)
    bench.now = 4 * SECOND
    bench.do(bench.core.on_tick(bench.now))  # A is silent, and B gets its lease
    (again,) = bench.lease(B)
    bench.report(A, bench.part(mine, (0, 99), hits=[]))
    assert bench.ended() is None and bench.hits() == []
    bench.report(B, bench.part(again))
    assert bench.ended() is not None and bench.hits() == [0, 25, 50, 75]
    assert bench.workers[A].banned == "did not report the hit 0"


def late_with_a_hit(bench: Bench) -> tuple[Lease, LeaseReport]:
    """B has fallen silent, and A has searched the same since and kept the hits to itself; what B tells of then."""
    (late,) = bench.lease(B)
    bench.now = 4 * SECOND
    bench.do(bench.core.on_tick(bench.now))
    (again,) = bench.lease(A)
    assert again.span == late.span
    bench.report(A, bench.part(again, hits=[]))
    return again, bench.part(late)


def test_under_a_quorum_a_late_report_counts_against_who_kept_its_hits_to_itself() -> None:
    bench = Bench(Method.QUORUM, copies=2)
    _, told = late_with_a_hit(bench)
    bench.report(B, told)
    assert bench.accused() == [A] and bench.hits() == [0, 25, 50, 75]
    assert [(one.workers, one.hits) for one in bench.core.ledger.pending] == [((B,), (0, 25, 50, 75))]  # type: ignore[attr-defined]


def test_who_is_forgotten_is_believed_and_a_late_report_about_it_ends_no_coordinator(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(worker_supervisor, "WORKERS_PER_JOB_MAX", 2)
    bench = Bench()
    again, told = late_with_a_hit(bench)
    bench.do(bench.core.on_lost(bench.now, A))
    bench.lease(C)
    assert A not in bench.workers and A not in bench.core.ledger.unverified
    bench.report(B, told)
    assert not bench.accused() and bench.core.ledger.done.covers(*again.span)


@pytest.mark.parametrize("epoch", [0, 2])
def test_nobody_ends_a_job_by_saying_that_all_of_it_was_searched_for_somebody_who_is_gone(epoch: int) -> None:
    known = Trust(in_a_row=10)
    bench = Bench(epoch=epoch, size=10**6, chunk_count=50_000, trust={A: known})
    bench.now = 3 * SECOND
    bench.lease(B, 64)
    bench.do(bench.core.on_lost(bench.now, B))  # without a tracker an accomplice has to take it all, and go
    bench.report(A, bare(0, (0, 10**6)))
    assert bench.ended() is None and not bench.core.ledger.done and not bench.workers[A].credit


# -- to keep a job open


@pytest.mark.parametrize("how", ["in two pieces", "as the slowest of all", "under a quorum"])
def test_whoever_only_says_that_it_lives_keeps_no_job_open(how: str) -> None:
    checked = (Method.QUORUM, 2) if "quorum" in how else (Method.SHARES, 1)
    bench = Bench(checked[0], nodes=[A, B, C], copies=checked[1], chunk_count=None if "slow" in how else 100)
    bench.sequence += 1
    rate = 1e-6 if "slow" in how else 0.0
    bench.do(bench.core.on_lease_request(0, A, TaskRequest("j", 1, bench.sequence, 1, rate, True, 0)))
    (lease,) = bench.core.ledger.leases.values()
    if "pieces" in how:
        bench.report(A, bench.part(lease, (50, 51), ended=False))
    while bench.ended() is None:
        assert bench.now < 600 * SECOND, f"{bench.core.ledger.done.measure} of 1000 are done"
        bench.now += SECOND
        bench.do(bench.core.on_tick(bench.now))
        bench.report(A, LeaseReport(lease.id, *ALIVE))
        for node in (B, C):
            if bench.ended() is None:
                bench.work(node)


# -- to end a process


def test_two_messages_about_all_integers_end_no_coordinator() -> None:
    bench = assigned.Office()
    bench.submit()
    bench.commit(commands.Assign("j", "v", 2), commands.Assign("j", "me", 3))
    bench.roster()
    bench.answer()
    bench.tick(3 * SECOND)
    parts = (
        LeaseReport(0, False, (WireInterval(1000, COUNT_MAX - 1000),), *ALIVE[2:]),
        LeaseReport(0, False, (WireInterval(1, 5),), *ALIVE[2:]),
    )
    for sequence, part in enumerate((parts[0], parts[0], parts[1]), 1):
        bench.hear(TaskReport("j", 1, sequence, (part,), 3), assigned.V)
    bench.tick(SECOND)  # for the checkpoint
    assert "j" in bench.core.jobs


def test_two_leases_of_all_integers_end_no_peer() -> None:
    bench = parent.Bench()
    bench.hold(LeaseGrant(0, COUNT_MAX, 1), LeaseGrant(0, COUNT_MAX, 2))
    bench.now += 3 * SECOND
    told = [e.message for e in bench.core.on_tick(bench.now) if isinstance(e, Publish | Send)]
    assert told and all(map(encode, told))


def test_a_job_whose_integers_its_kernel_cannot_express_fails_and_ends_no_coordinator() -> None:
    bench = assigned.Office()
    bench.core._checker = checker
    params = values.pack({"difficulty": 20, "encoding": "u32le"})
    bench.commit(commands.Submit("j", "", "", "sha256", params, ((2**40, 1000),), StopRule.ALL, 0))
    bench.commit(commands.Assign("j", "me", 1))
    bench.roster()
    bench.answer()
    bench.answer()
    assert bench.registry.jobs["j"].status is commands.Status.FAILED


# -- to fill memory, or keep a process busy


def test_a_lease_named_twice_is_not_searched_for_ever() -> None:
    bench = worker.Bench()
    grants = LeaseGrant(0, 2**62, 7), LeaseGrant(2**62, 2**62, 7)
    transfer = TaskTransfer("j", bench.request().sequence, grants, worker.ALL)
    bench.do(bench.core.on_lease_transfer(bench.now, worker.C, transfer))
    bench.do(bench.core.on_job_closed(bench.now, worker.C, JobClosed("j", "over")))
    for run_id, search in list(bench.out.items()):
        del bench.out[run_id]
        bench.do(bench.core.on_done(bench.now, run_id, Searched(search.stop, (), 100 * MS)))
    assert not bench.core.jobs and not bench.out


def test_a_late_report_in_crumbs_is_compared_once_with_what_others_hold(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    bench = Bench(Method.NONE, nodes=[A, B], size=30_000, chunk_count=10)
    bench.lease(A)
    bench.workers[A].sizer.config = replace(bench.core.config, chunk_count=4096)
    (lease,) = bench.lease(A)
    bench.now = 4 * SECOND
    bench.core.on_tick(bench.now)
    bench.lease(B, 1024)
    crumbs = tuple(WireInterval(n, 1) for n in range(*lease.span, 2))
    changes, change = [0], IntervalSet._change

    def counted(self: IntervalSet, start: int, stop: int, to: int) -> list[tuple[int, int]]:
        changes[0] += 1
        return change(self, start, stop, to)

    monkeypatch.setattr(IntervalSet, "_change", counted)
    report = TaskReport("j", 1, 10**6, (LeaseReport(lease.id, False, crumbs, *ALIVE[2:]),))
    bench.core.on_lease_report(bench.now, A, report)
    assert bench.core.ledger.done.measure == len(crumbs)
    assert changes[0] < 20 * (len(crumbs) + len(bench.core.ledger.leases))


def test_what_is_told_again_and_again_of_a_block_takes_no_room() -> None:
    bench, _, again = spot()
    part = LeaseReport(again.id, *ALIVE, (tuple(range(SAMPLES_PER_PART_MAX)),))
    for _ in range(10):
        bench.report(again.worker, *[part] * 20)
    (check,) = bench.core.supervisor.spot_checks._checks.values()
    assert len(check.samples_again) <= again.size


@pytest.mark.slow
def test_pieces_that_were_searched_for_others_are_taken_in_up_to_a_bound() -> None:
    bench = parent.Bench()
    bench.hold(LeaseGrant(0, 1000, 1))
    for sequence in range(1, 2 + ORPHANS_MAX // SPANS_PER_PART_MAX):
        first = sequence * 2 * SPANS_PER_PART_MAX
        pieces = tuple(WireInterval(first + 2 * n, 1) for n in range(SPANS_PER_PART_MAX))
        report = TaskReport("j", 1, sequence, (LeaseReport(0, False, pieces, *ALIVE[2:]),))
        bench.do(bench.core.on_subworker(bench.now, D, report))
    assert len(bench.core._jobs[parent.J].orphans) == ORPHANS_MAX
    assert "too many pieces" in bench.notices[-1]


def test_who_vanished_with_what_is_forgotten_once_that_is_done() -> None:
    bench = Bench(nodes=[A, B], size=10_000)
    for _ in range(50):
        bench.lease(A)
        bench.now += 4 * SECOND
        bench.do(bench.core.on_tick(bench.now))
        bench.work(B)
        bench.work(B)
    assert bench.core.ledger.is_complete and not any(bench.core.ledger._abandoned_by.values())


@pytest.mark.slow
def test_checks_that_nobody_can_do_do_not_pile_up() -> None:
    bench = spot_bench(size=640 * 200)
    for node in (B, C, D):
        bench.core.on_lost(0, node)
    for _ in range(199):
        bench.work(A)
    assert len(bench.core.supervisor.spot_checks) == WAITING_MAX


def test_a_parent_of_many_slots_names_all_its_leases_before_they_expire(monkeypatch) -> None:
    monkeypatch.setattr("zlb.protocols.search.worker.lease_requests.PRESENTED_SLOTS_MAX", 600)
    bench = parent.Bench()
    bench.hold(LeaseGrant(0, 10**6, 1))
    for child in ("k1", "k2"):
        bench.do(
            bench.core.on_subworker(bench.now, NodeId(child), TaskRequest("j", 1, 1, 1, 1e3, True, 0, 300))
        )
    held = 1
    for _ in range(2):
        bench.hear()
        bench.tick(MS)
        request = bench.core._jobs[parent.J].request
        assert request is not None
        upto = held + request.message.want
        grants = tuple(LeaseGrant(10**6 * n, 10**6, n + 1) for n in range(held, upto))
        transfer = TaskTransfer("j", request.message.sequence, grants, parent.SPEC)
        bench.do(bench.core.on_lease_transfer(bench.now, parent.C, transfer))
        held = upto
    named = set()
    for _ in range(29):
        for to, message in bench.tick(100 * MS):
            if isinstance(message, TaskReport) and to == parent.C:
                named |= {part.lease for part in message.parts}
                bench.ack(message)
    assert len(named) == held > 1024
