"""Jobs in a peer's hands, from assignment to checkpoints. The tracker is a real registry that answers when told to."""

import itertools

import pytest

from tests.support.assigned_jobs import J, Office, V, W
from zlb.core.limits import MS, SECOND
from zlb.core.work import StopRule
from zlb.protocols.search.coordinator import checkpoints
from zlb.protocols.tracker import commands as c
from zlb.protocols.tracker.commands import Status
from zlb.wire.messages import (
    JobAdvert,
    LeaseReport,
    TaskAck,
    TaskReport,
    TaskRequest,
    TaskShrink,
)
from zlb.wire.tracker_messages import (
    AskOutcome,
    Roster,
    RosterJob,
)

# -- assignment


def test_a_job_that_the_roster_gives_us_is_resumed_and_then_served() -> None:
    assigned = Office()
    assigned.submit()
    assigned.roster()
    assert assigned.core.jobs == [J] and assigned.core.coordinator(J) is None
    assigned.answer()
    assert assigned.core.coordinator(J) is not None and assigned.lease() == [(1, 1, 11)]
    assert assigned.notices == ["coordinates job j, epoch 1"]


def test_before_it_is_resumed_and_of_anothers_job_nobody_is_served() -> None:
    assigned = Office()
    assigned.submit()
    assert assigned.hear(TaskRequest(J, 1, 1, 1, 0.0, True, 1)) is None
    assigned.roster()
    assert assigned.hear(TaskRequest(J, 1, 1, 1, 0.0, True, 1)) is None


def test_a_job_of_another_node_or_of_our_former_incarnation_is_not_ours() -> None:
    assigned = Office()
    jobs = (RosterJob("a", "running", 1, 5, "v", 1, ""), RosterJob("b", "running", 1, 5, "me", 0, ""))
    assigned.do(assigned.core.on_roster(0, Roster(1, (), jobs)))
    assert assigned.core.jobs == [] and assigned.core.drained


def test_a_job_is_resumed_where_its_checkpoints_end() -> None:
    assigned = Office()
    assigned.submit()
    assigned.commit(c.Checkpoint(J, 1, ((1, 20), (90, 11)), ((7, b"\x07"),), 40, 3))
    assigned.roster()
    assigned.answer()
    coordinator = assigned.core.coordinator(J)
    assert coordinator is not None and list(coordinator.ledger.unleased) == [(21, 90)]
    assert (coordinator.hits, coordinator.ledger.tested, coordinator.ledger.recomputed) == (1, 40, 3)


def test_all_neighbours_hear_of_a_job_that_begins_and_new_ones_too() -> None:
    assigned = Office()
    assigned.do(assigned.core.on_neighbour(0, V))
    assigned.begin()
    assert len(assigned.told(JobAdvert, V)) == 1
    assigned.do(assigned.core.on_neighbour(0, W))
    assert len(assigned.told(JobAdvert, W)) == 1


def test_an_assignment_that_is_stale_by_now_is_dropped() -> None:
    assigned = Office()
    assigned.submit()
    assigned.roster()
    assigned.commit(c.Assign(J, "v", 2))
    assigned.answer()
    assert assigned.core.jobs == [] and assigned.out == []


def test_a_job_that_ended_before_it_was_resumed_is_not_begun() -> None:
    assigned = Office()
    assigned.submit()
    assigned.roster()
    assigned.commit(c.Steer(J, Status.CANCELLED))
    assigned.answer()
    assert assigned.core.jobs == [] and assigned.core.drained


def test_a_job_whose_hits_cannot_be_checked_here_fails() -> None:
    assigned = Office()
    assigned.begin(kernel="other")
    assert assigned.commands == [] and assigned.core.jobs == [J]
    assigned.answer()
    entry = assigned.registry.jobs[J]
    assert (entry.status, entry.detail) == (Status.FAILED, "no kernel other")
    assert assigned.core.jobs == []


def test_an_overlong_error_still_fails_the_job(monkeypatch: pytest.MonkeyPatch) -> None:
    assigned = Office()
    monkeypatch.setattr(assigned.core, "_checker", lambda *_about: "x" * 5000)
    assigned.begin(kernel="other")
    assigned.answer()
    assert assigned.registry.jobs[J].status is Status.FAILED


def test_chunks_are_as_the_submitter_wants_them() -> None:
    assigned = Office()
    assigned.begin()
    assert assigned.lease(2) == [(1, 1, 11), (2, 11, 21)]


def test_adverts_of_all_our_jobs_are_numbered_one_after_the_other() -> None:
    assigned = Office()
    assigned.begin()
    assigned.commit(c.Submit("k", "", "", "k", b"", ((1, 9),), StopRule.ALL, 0), c.Assign("k", "me", 1))
    assigned.roster()
    assigned.answer()
    for _ in range(3):
        assigned.do(assigned.core.on_neighbour(assigned.now, W))
    sequences = [advert.sequence for advert in assigned.told(JobAdvert)]  # type: ignore[attr-defined]
    assert len(sequences) == len(set(sequences)) >= 6


# -- checkpoints


def test_the_first_news_are_checkpointed_after_a_second_with_all_that_came_in() -> None:
    assigned = Office()
    assigned.begin()
    one, two = assigned.lease(2)
    assigned.report(one)
    assigned.tick(400 * MS)
    assigned.report(two, sequence=10)
    assigned.tick(600 * MS - 1)
    assert assigned.commands == []
    assigned.tick(1)
    assert assigned.commands == ["Checkpoint"]
    assigned.answer()
    entry = assigned.registry.jobs[J]
    assert entry.done == [(1, 20)] and entry.hits == {7: b"\x07", 14: b"\x0e"} and entry.tested == 20


def test_checkpoints_go_out_one_at_a_time_and_at_most_once_a_second() -> None:
    assigned = Office()
    assigned.begin(stop=1001)
    times, sequence = [], 1
    while assigned.now < 10 * SECOND:
        sequence += 1
        (lease,) = assigned.lease(sequence=sequence)
        assigned.report(lease, sequence=1000 + sequence)
        assigned.tick(150 * MS)
        if assigned.commands:
            times.append(assigned.now)
            assert assigned.commands == ["Checkpoint"]
            assigned.answer()
    gaps = [later - earlier for earlier, later in itertools.pairwise(times)]
    assert len(times) >= 8 and min(gaps) >= SECOND


def test_while_a_checkpoint_is_not_answered_there_is_no_other() -> None:
    assigned = Office()
    assigned.begin()
    one, two = assigned.lease(2)
    assigned.report(one)
    assigned.tick(SECOND)
    assigned.report(two, sequence=10)
    for _ in range(5):
        assigned.tick(SECOND)
    assert len({ask.number for ask in assigned.asks}) == 1  # repeated, that is all


def test_a_report_is_kept_when_its_checkpoint_is_committed_and_not_before() -> None:
    assigned = Office()
    assigned.begin()
    (one,) = assigned.lease()
    assigned.report(one)
    assert assigned.told(TaskAck) == [TaskAck(J, 9, False)]
    assigned.tick(SECOND)
    assert assigned.told(TaskAck) == []
    assigned.answer()
    assert assigned.told(TaskAck, W) == [TaskAck(J, 9, True)]


def test_a_report_without_news_is_kept_at_once() -> None:
    assigned = Office()
    assigned.begin()
    (one,) = assigned.lease()
    assigned.hear(TaskReport(J, 1, 5, (LeaseReport(one[0], False, (), (), 0, ""),), 1))
    assert assigned.told(TaskAck) == [TaskAck(J, 5, True)]


def test_a_report_repeated_after_its_checkpoint_is_kept_without_another() -> None:
    assigned = Office()
    assigned.begin()
    (one,) = assigned.lease()
    assigned.report(one)
    assigned.tick(SECOND)
    assigned.answer()
    assigned.told(TaskAck)
    assigned.report(one)
    assigned.tick(SECOND)
    assert assigned.told(TaskAck) == [TaskAck(J, 9, False), TaskAck(J, 9, True)] and assigned.commands == []


def test_a_report_repeated_while_its_checkpoint_is_out_is_kept_only_when_that_is_committed() -> None:
    assigned = Office()
    assigned.begin()
    (one,) = assigned.lease()
    assigned.report(one)
    assigned.tick(SECOND)
    assigned.report(one)
    for _ in range(3):
        assigned.tick(SECOND)
    assert TaskAck(J, 9, True) not in assigned.told(TaskAck)
    assigned.answer()
    assert TaskAck(J, 9, True) in assigned.told(TaskAck)


def test_what_is_checkpointed_by_an_office_that_begins_again_in_the_same_epoch_counts() -> None:
    assigned = Office()
    assigned.begin()
    assigned.report(*assigned.lease())
    assigned.tick(SECOND)
    assigned.answer()
    assigned.report(*assigned.lease(sequence=2), sequence=10)
    assigned.tick(SECOND)
    (ask,), assigned.asks = assigned.asks, []
    assigned.reply(ask, AskOutcome.TOO_LARGE)
    assert not assigned.core.jobs
    assigned.commit(c.Listen("t", "tcp://127.0.0.1:9"))  # a roster of another version
    assigned.roster()
    assigned.answer()
    assigned.report(*assigned.lease(sequence=3), sequence=11)
    assigned.tick(SECOND)
    assigned.answer()
    assert assigned.registry.jobs[J].done == [(1, 20)]


def test_evidence_goes_along_until_nobody_keeps_it() -> None:
    assigned = Office()
    assigned.begin(certified=True)
    for number in range(3):
        assigned.report(*assigned.lease(sequence=2 * number), sequence=100 + number)
        assigned.tick(SECOND)
        if number == 1:
            assigned.registry.evidence.clear()
        assigned.answer()
        coordinator = assigned.core.coordinator(J)
        assert coordinator is not None and (coordinator.supervisor.coverage is None) == (number >= 1)
        if not number:
            assert [(row.start, row.stop, row.worker) for row in assigned.registry.evidence[J].rows()] == [
                (1, 11, W)
            ]
    assert assigned.registry.jobs[J].done == [(1, 30)] and not assigned.registry.evidence


def test_news_that_have_no_room_in_a_checkpoint_go_out_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(checkpoints, "SPANS_PER_CHECKPOINT_MAX", 1)
    assigned = Office()
    assigned.begin()
    first, _, third = assigned.lease(3)
    assigned.report(first, third)
    assigned.tick(SECOND)
    assigned.answer()
    assert assigned.registry.jobs[J].done == [(1, 10)]
    assigned.tick()
    assert assigned.commands == ["Checkpoint"]


def test_drained_is_who_has_all_it_knows_in_the_log() -> None:
    assigned = Office()
    assigned.begin()
    assert assigned.core.drained
    (one,) = assigned.lease()
    assigned.report(one)
    assert not assigned.core.drained
    assigned.do(assigned.core.on_stop(assigned.now))
    assert not assigned.core.drained
    assigned.answer()
    assert assigned.core.drained and assigned.registry.jobs[J].done == [(1, 10)]


@pytest.mark.parametrize("has_silent_worker", [False, True])
def test_cancelling_saves_unsaved_and_late_reports(has_silent_worker: bool) -> None:
    assigned = Office()
    assigned.begin()
    first, second = assigned.lease(2)
    if has_silent_worker:
        assigned.lease(src=V)
    assigned.report(first)
    assigned.commit(c.Steer(J, Status.PAUSED, cancelling=True))
    assigned.roster()
    assert assigned.told(TaskShrink, W) == [TaskShrink(J, second[0], 0, halt=True)]
    assert assigned.lease(sequence=10) == []
    assigned.report(second, sequence=11)
    assigned.tick(3 * SECOND * has_silent_worker)
    for _ in range(3):
        assigned.answer()
    entry = assigned.registry.jobs[J]
    assert (entry.status, entry.detail, list(entry.hits), entry.credit) == (
        Status.CANCELLED,
        "",
        [7, 14],
        {W: 20},
    )
