"""Passing leases on: each promise of subleasing.py is one test, in a worker as peers have it."""

from typing import TypeVar

import pytest
from msgspec.structs import replace

from tests.support.link_facts import MEMBER
from tests.support.subleases import (
    EVERY_8TH,
    HALF,
    SPEC,
    Bench,
    C,
    D,
    J,
    K,
    L,
    W,
    acks,
    bench,
    part,
    spans,
)
from zlb.core.errors import ErrorCode
from zlb.core.ids import NodeId
from zlb.core.limits import ANCESTORS_MAX, CHILDREN_MAX, MS, SECOND
from zlb.core.timers import NEVER
from zlb.core.work import NO_RANKING
from zlb.wire.messages import (
    ErrorReply,
    JobAdvert,
    JobClosed,
    LeaseGrant,
    LeaseReport,
    SubworkerBan,
    SubworkerInterval,
    TaskCancel,
    TaskReport,
    TaskRequest,
    TaskTransfer,
    WireHit,
    WireInterval,
)

M = TypeVar("M")


# -- offers


def test_a_job_is_offered_when_it_was_held_for_offer_ns_and_rarely_while_nobody_asks() -> None:
    it = bench()
    it.tick(4 * SECOND)
    assert [at for at, _ in it.published] == [2 * SECOND, 3500 * MS]
    assert it.published[0][1] == JobAdvert("w", 1, 1, "j", "k", 1800, 0, 5, ("c",))


def test_where_nobody_else_would_hear_nothing_is_due() -> None:
    it = bench()
    it.core.on_lost(it.now, K)  # which leaves the one that the job comes from
    assert it.core.subleasing.deadline() == NEVER
    it.core.on_neighbour(0, K)
    assert it.core.subleasing.deadline() == 2 * SECOND


def test_each_job_waits_for_itself() -> None:
    it = bench()
    it.tick(3100 * MS)
    it.published.clear()
    it.hold(LeaseGrant(0, 10_000, 1), job="i")
    it.tick(2200 * MS)
    assert min(at for at, advert in it.published if advert.job == "i") == 5100 * MS
    assert {advert.job for at, advert in it.published if at < 5 * SECOND} == {"j"}


def test_a_new_neighbour_hears_of_what_is_offered_and_not_before() -> None:
    it = bench()
    assert it.do(it.core.on_neighbour(it.now, K)) == []
    it.tick(2 * SECOND)
    ((to, advert),) = it.do(it.core.on_neighbour(it.now, K))
    assert to == K and isinstance(advert, JobAdvert) and advert.ancestors == ("c",)


def test_nothing_is_offered_of_jobs_of_our_own() -> None:
    it = Bench()
    it.hold(LeaseGrant(0, 10_000, 1))
    it.core._jobs[J].coordinator = W
    it.tick(3 * SECOND)
    assert it.published == []
    assert it.core.on_subworker(it.now, K, TaskRequest("j", 1, 1, 1, 1.0, False)) is None


def test_nothing_is_offered_while_the_parent_is_silent() -> None:
    it = Bench()
    it.hold(LeaseGrant(0, 10_000, 1), ancestors=("a",))
    it.tick(9900 * MS)
    it.published.clear()
    it.tick(3 * SECOND)
    assert it.published == [] and it.core.jobs == ["j"]
    assert it.core.on_subworker(it.now, K, TaskRequest("j", 1, 1, 1, 1.0, False)) is None
    assert it.core.on_subworker(it.now, K, TaskReport("j", 1, 1, ())) is None, (
        "it is not for us to take it in"
    )
    it.hear(ancestors=("a",))
    it.tick(SECOND)
    assert it.published


@pytest.mark.parametrize(("depth", "offered"), [(ANCESTORS_MAX - 1, True), (ANCESTORS_MAX, False)])
def test_a_tree_has_so_many_levels(depth: int, offered: bool) -> None:
    it = Bench()
    it.hold(LeaseGrant(0, 10_000, 1), ancestors=tuple(f"a{i}" for i in range(depth)))
    it.tick(3 * SECOND)
    assert bool(it.published) == offered


def test_a_resting_peer_still_offers_its_jobs() -> None:
    it = bench()
    it.do(it.core.on_rest(it.now))
    it.tick(3 * SECOND)
    assert it.published


def test_a_resting_peer_asks_only_for_its_subworkers() -> None:
    it = bench()
    it.do(it.core.on_rest(it.now))
    it.ask(rate=77.0)
    (request,) = [message for _, message in it.tick(0) if isinstance(message, TaskRequest)]
    assert (request.team, request.slots, request.rate) == ((K,), 1, 77.0)


def test_a_stopping_peer_offers_nothing() -> None:
    it = bench()
    it.do(it.core.on_stop(it.now))
    it.tick(3 * SECOND)
    assert it.published == []


# -- sublets


def test_a_volunteer_can_neither_see_nor_answer_a_named_task_that_does_not_admit_it() -> None:
    it = bench()
    it.core._jobs[J].kernel = "task:t"
    it.core.subleasing.links = MEMBER._replace(is_volunteer=K.__eq__)
    for message in TaskRequest("j", 1, 1, 1, 1.0, False), TaskReport("j", 1, 1, ()):
        sent = it.do(it.core.on_subworker(it.now, K, message))
        assert sent == [(K, JobClosed("j", "this job does not use volunteers"))]


def test_sublets_are_slices_of_the_newest_lease() -> None:
    it = bench()
    transfer = it.ask(want=2)
    assert [(grant.start, grant.count) for grant in transfer.leases] == [(1000, 50), (1050, 50)]
    assert transfer.spec == SPEC and it.todo == [(200, 1000), (1100, 2000)]
    ids = {grant.lease for grant in transfer.leases}
    assert len(ids) == 2 and 0 not in ids
    assert it.notices == ["passes job j on to k"]


def test_a_child_is_asked_for_the_same_samples() -> None:
    (grant,) = bench(EVERY_8TH, HALF).ask().leases
    assert grant.patterns == (EVERY_8TH, HALF)


def test_a_repeated_request_gets_the_same_and_a_stale_one_nothing() -> None:
    it = bench()
    first, again = TaskRequest("j", 1, 5, 1, 1.0, True), TaskRequest("j", 1, 4, 1, 1.0, True)
    ((_, one),) = it.do(it.core.on_subworker(0, K, first))
    ((_, two),) = it.do(it.core.on_subworker(0, K, first))
    assert one == two and isinstance(one, TaskTransfer) and len(one.leases) == 1
    assert it.do(it.core.on_subworker(0, K, again)) == []


def test_a_hungry_child_hears_when_leases_come() -> None:
    it = Bench()
    it.hold(LeaseGrant(0, 100, 1))
    assert it.ask().leases == ()
    sent = len(it.sent)
    it.tick(SECOND)
    it.hold(LeaseGrant(100, 5000, 2))
    told = [message for to, message in it.sent[sent:] if to == K]
    assert len(told) == 1 and isinstance(told[0], JobAdvert) and told[0].unleased > 0


def test_slots_of_children_are_asked_for_too() -> None:
    it = Bench()
    it.hold(LeaseGrant(0, 100, 1))
    it.do(it.core.on_subworker(0, K, TaskRequest("j", 1, 5, 4, 1.0, True, slots=7)))
    request = [m for _, m in it.tick(300 * MS) if isinstance(m, TaskRequest)][-1]
    assert request.slots == 8 and request.want > 8


def test_too_many_children_are_refused() -> None:
    it = bench()
    for number in range(CHILDREN_MAX):
        it.do(it.core.on_subworker(0, NodeId(f"k{number}"), TaskRequest("j", 1, 1, 1, 1.0, True)))
    ((_, refused),) = it.do(it.core.on_subworker(0, K, TaskRequest("j", 1, 1, 1, 1.0, True)))
    assert isinstance(refused, ErrorReply) and refused.code == ErrorCode.FULL


# -- what children report


def test_a_report_becomes_pieces_with_exactly_its_hits_and_samples() -> None:
    it = bench(EVERY_8TH)
    (grant,) = it.ask().leases
    inside = tuple(n for n in range(1000, 1050) if n % 8 == 3)
    it.tell(part(grant, 1010, count=30, samples=(tuple(n for n in inside if n < 1030),)))
    it.tell(part(grant, at=30, samples=(tuple(n for n in inside if n >= 1030),)))
    report = it.up()
    assert spans(report) == [(2, 1000, 1050)]
    (told,) = report.parts
    assert told.hits == (WireHit(1010, b"d"),) and told.samples == (inside,)
    assert told.busy_ns == 50 * MS and not told.ended


def test_a_lease_that_others_have_searched_ends() -> None:
    it = Bench()
    it.hold(LeaseGrant(0, 300, 1))
    ask = it.ask(want=2)
    for grant in ask.leases:
        it.tell(part(grant))
    for run_id in list(it.out):
        it.finish(run_id)
    last = it.up()
    it.ack(last)
    while it.core._jobs[J].leases:
        for run_id in list(it.out):
            it.finish(run_id)
        for _, message in it.tick(20 * MS):
            if isinstance(message, TaskReport):
                it.ack(message)
                last = message
    assert last.parts[-1].ended and not last.parts[-1].error


def test_what_a_child_gives_up_is_ours_again() -> None:
    it = bench()
    (grant,) = it.ask().leases
    it.tell(part(grant, count=20, ended=True))
    assert it.todo == [(200, 1000), (1020, 2000)]


def test_a_silent_child_s_unreported_part_is_ours_again() -> None:
    it = bench()
    one, two = it.ask(want=2).leases
    it.tell(part(one, count=20))
    it.tick(2 * SECOND)
    it.tell(part(two, count=0))  # as it does once a second
    it.tick(1600 * MS)
    assert (1020, 1050) in it.todo and not any(start <= 1050 < stop for start, stop in it.todo)
    assert any("k is silent" in text for text in it.notices)


def test_a_lost_child_s_unreported_part_is_ours_again() -> None:
    it = bench()
    (grant,) = it.ask().leases
    it.tell(part(grant, count=20))
    it.do(it.core.on_lost(it.now, K))
    assert it.todo == [(200, 1000), (1020, 2000)]
    assert it.core.subleasing.count_slots(J) == 0


def test_a_sublease_outlasts_a_link_that_timed_out() -> None:
    it = bench()
    it.ask()
    it.do(it.core.on_lost(it.now, K, is_silent=True))
    assert not any(start <= 1000 < stop for start, stop in it.todo)
    it.tick(3600 * MS)
    assert any(start <= 1000 < stop for start, stop in it.todo)


def test_a_restarted_child_holds_nothing() -> None:
    it = bench()
    it.ask()
    (grant,) = it.ask(incarnation=2).leases
    assert (grant.start, grant.count) == (1000, 50)


def test_of_a_late_report_counts_what_nobody_has_begun_again() -> None:
    it = bench()
    (grant,) = it.ask().leases
    it.do(it.core.on_lost(it.now, K))
    (again,) = it.ask(L).leases
    assert again.start == 1000
    it.tell(part(again, count=20, ended=True), child=L)
    it.tell(part(grant))
    assert it.todo == [(200, 1000), (1050, 2000)]
    assert spans(it.up()) == [(2, 1000, 1050)]


def test_what_a_child_fails_on_is_left_to_others() -> None:
    it = bench()
    (grant,) = it.ask().leases
    it.tell(part(grant, count=10, error="no such kernel", ended=True))
    (told,) = [p for p in it.up().parts if p.lease == 2]
    assert [done.span for done in told.done] == [(1000, 1010)]
    assert not (told.ended or told.error or told.returned)
    assert it.todo == [(200, 1000), (1010, 2000)]
    assert it.ask().leases[0].start == 200
    assert it.ask(L).leases[0].start == 1010


def test_a_lease_fails_when_three_children_have_failed_on_it() -> None:
    it = Bench()
    it.hold(LeaseGrant(0, 1000, 1))
    for child in "xyz":
        (grant,) = it.ask(child).leases
        it.tell(part(grant, count=0, error="boom", ended=True), child=child)
    for run_id in list(it.out):
        it.finish(run_id)
    (told,) = it.up().parts
    assert told.ended and told.error == "boom"


def test_a_child_that_fails_three_times_is_banned_here_and_fails_no_lease() -> None:
    it = bench()
    grants = it.ask(want=3).leases
    sent = it.tell(*(part(grant, count=0, error="boom", ended=False) for grant in grants))
    assert (K, JobClosed("j", "you failed 3 times in a row", banned=True)) in sent
    assert it.todo == [(200, 1000), (1000, 2000)]
    assert not it.up(SECOND).bans, "a failure is no lie"


# -- receipts


def test_a_report_is_kept_when_all_its_pieces_are_kept_above() -> None:
    it = Bench()
    it.hold(LeaseGrant(0, 220, 1), LeaseGrant(1000, 20, 2))
    one, two = it.ask(want=2).leases
    assert {one.start, two.start} == {1000, 200}, "it is of two leases"
    assert acks(it.tell(part(one), part(two), sequence=7)) == [("k", 7, False)]
    report = it.up()
    assert acks(it.ack(report)) == [("k", 7, True)]


def test_a_report_above_that_is_only_known_keeps_nothing() -> None:
    it = bench(epoch=1)
    (grant,) = it.ask().leases
    assert acks(it.tell(part(grant), sequence=7)) == [("k", 7, False)]
    report = it.up()
    assert acks(it.ack(report, kept=False)) == []
    assert acks(it.ack(report)) == [("k", 7, True)]


def test_a_report_without_news_is_kept_at_once() -> None:
    it = bench()
    (grant,) = it.ask().leases
    assert acks(it.tell(part(grant, count=0), sequence=7)) == [("k", 7, True)]


def test_a_repeated_report_counts_once_and_is_answered_each_time() -> None:
    it = bench()
    (grant,) = it.ask().leases
    for _ in range(3):
        assert acks(it.tell(part(grant, 1010, count=20), sequence=7)) == [("k", 7, False)]
    report = it.up()
    assert spans(report) == [(2, 1000, 1020)] and len(report.parts[0].hits) == 1
    it.ack(report)
    for _ in range(3):  # the word that it is kept was lost
        assert acks(it.tell(part(grant, 1010, count=20), sequence=7)) == [("k", 7, True)]
    assert not [m for _, m in it.tick(500 * MS) if isinstance(m, TaskReport)]
    assert acks(it.tell(part(grant, at=20), sequence=8)) == [("k", 8, False)], "and it is still believed"


def test_a_report_that_was_repeated_long_after_is_no_lie() -> None:
    it = bench()
    (grant,) = it.ask().leases
    it.tell(part(grant, count=20), sequence=7)
    it.ack(it.up())
    for number in range(1000, 1300):  # more than are remembered
        it.tell(part(grant, count=0), sequence=number)
    assert acks(it.tell(part(grant, count=20), sequence=7)) == [("k", 7, True)]
    assert not any("is banned" in text for text in it.notices)


def test_of_a_cancelled_lease_nothing_need_be_kept() -> None:
    it = bench()
    (grant,) = it.ask().leases
    it.tell(part(grant, count=20), sequence=7)
    sent = it.do(it.core.on_lease_cancel(it.now, C, TaskCancel("j", (2,))))
    assert acks(sent) == [("k", 7, True)]
    assert ("k", TaskCancel("j", (grant.lease,))) in sent
    assert not any(map(len, it.core.subleasing._servers.values()))


def test_over_a_hand_over_a_report_is_kept_when_the_next_one_keeps_it() -> None:
    it = bench(epoch=1)
    (grant,) = it.ask().leases
    it.tell(part(grant, 1010, count=30), sequence=7)
    it.up()  # and no answer
    it.epoch = 2
    it.hear("d")
    ((_, report),) = [(to, m) for to, m in it.tick() if isinstance(m, TaskReport)]
    assert [(p.lease, p.done, p.hits) for p in report.parts] == [
        (0, (WireInterval(1000, 30),), (WireHit(1010, b"d"),))
    ]
    assert acks(it.ack(report, kept=False, src=D)) == []
    assert acks(it.ack(report, src=D)) == [("k", 7, True)]


def test_what_children_find_for_a_lease_that_is_over_is_for_the_next_coordinator() -> None:
    it = bench(epoch=1)
    (grant,) = it.ask().leases
    it.epoch = 2
    it.hear("d")
    it.tick()
    assert acks(it.tell(part(grant, 1010), sequence=7)) == [("k", 7, False)]
    (report,) = [m for to, m in it.tick(25 * MS) if isinstance(m, TaskReport) and to == D]
    assert spans(report) == [(0, 1000, 1050)] and report.parts[0].hits == (WireHit(1010, b"d"),)
    assert acks(it.ack(report, src=D)) == [("k", 7, True)]


def test_what_was_searched_for_a_parent_that_is_gone_goes_up_as_such() -> None:
    it = bench()
    gone = LeaseReport(0, False, (WireInterval(5000, 100),), (), 0, "")
    assert acks(it.tell(gone, child=L, sequence=7)) == [("l", 7, False)]
    report = it.up()
    assert spans(report) == [(0, 5000, 5100)]
    assert acks(it.ack(report)) == [("l", 7, True)]


def test_what_an_earlier_process_of_ours_passed_on_is_not_taken_for_what_we_pass_on() -> None:
    (old,) = bench().ask().leases
    it = bench(incarnation=2)
    (new,) = it.ask().leases
    assert old.lease != new.lease
    it.tell(LeaseReport(old.lease, True, (WireInterval(7000, 50),), (), 0, ""), sequence=7)
    assert spans(it.up()) == [(0, 7000, 7050)], "it goes up as searched for somebody who is gone"
    assert not any("is banned" in text for text in it.notices)


# -- forged names


@pytest.mark.parametrize(("is_trusted", "author", "banned"), [(False, "k", []), (True, "l", ["l"])])
def test_only_a_trusted_hub_can_name_or_accuse_another_peer(is_trusted, author, banned) -> None:
    it = bench()
    it.core.subleasing.links = MEMBER._replace(is_trusted_hub=lambda _: is_trusted)
    (grant,) = it.ask().leases
    blamed = replace(part(grant, 1010), subworkers=(SubworkerInterval(grant.start, grant.count, L),))
    it.do(it.core.on_subworker(it.now, K, TaskReport("j", 1, 999, (blamed,), 0, (SubworkerBan(L, "lied"),))))
    report = it.up()
    assert [interval.node for one in report.parts for interval in one.subworkers] == [author]
    assert [ban.node for ban in report.bans] == banned


# -- subworkers that stall


def stall(it: Bench, grant: LeaseGrant) -> int | None:
    """Report no progress. Return after how many seconds the sublease is taken back; None if it stays."""
    it.notices.clear()
    for seconds in range(1, 40):
        it.hear()
        it.tell(part(grant, count=0))
        it.tick(SECOND)
        if any("k is late" in notice for notice in it.notices):
            return seconds
    return None


def test_a_late_sublease_is_searched_here_once_a_slot_is_idle() -> None:
    it = bench()
    (grant,) = it.ask().leases
    assert stall(it, grant) is None
    while it.out:
        it.finish(min(it.out))
    assert stall(it, grant) == 1
    assert [(run.start, run.stop) for run in it.out.values()] == [grant.span]


def test_a_late_sublease_stays_if_the_idle_peers_are_in_its_quorum_already() -> None:
    it = Bench()
    it.hold(LeaseGrant(0, 1, 1, (), (W, L)))
    (grant,) = it.ask(want=2).leases
    it.ask(L)
    assert stall(it, grant) is None


def test_each_stall_doubles_the_time_allowed_and_the_third_causes_a_ban() -> None:
    it = Bench()
    it.hold(LeaseGrant(0, 1, 1, (), (W,)))
    waits = []
    for _ in range(3):
        (grant,) = it.ask().leases
        it.ask(L)
        waits.append(stall(it, grant))
    assert waits == [9, 18, 35] and "k is banned" in it.notices[-1]


def test_claiming_to_be_very_slow_does_not_keep_a_sublease() -> None:
    it = bench()
    (grant,) = it.ask(rate=1e-5).leases
    while it.out:
        it.finish(min(it.out))
    assert stall(it, grant) == 9


def test_a_sublease_has_the_floor_of_its_lease_and_goes_to_no_older_peer() -> None:
    it = bench()
    job = it.core._jobs[J]
    job.spec = replace(SPEC, ranking="best")
    for lease in job.leases.values():
        lease.floor = b"\7"
    it.core.subleasing.links = MEMBER._replace(ranks=lambda node: node != K)
    sent = it.do(it.core.on_subworker(it.now, K, TaskRequest("j", 1, 1, 1, 1.0, False)))
    assert sent == [(K, JobClosed("j", f"this peer {NO_RANKING}"))]
    assert [grant.floor for grant in it.ask(L).leases] == [b"\7"]
