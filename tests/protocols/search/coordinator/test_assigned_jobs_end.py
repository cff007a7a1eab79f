"""Jobs in a peer's hands: how they end, who takes them away, and what people want of them."""

import pytest

from tests.support.assigned_jobs import ME, J, Office, V, W
from zlb.core.effects import Send
from zlb.core.ids import NodeId
from zlb.core.limits import HITS_PER_JOB_MAX, SECOND
from zlb.core.work import StopRule
from zlb.protocols.search.coordinator import assigned_jobs
from zlb.protocols.tracker import commands as c
from zlb.protocols.tracker import queries
from zlb.protocols.tracker.commands import Status
from zlb.wire.messages import (
    JobClosed,
    LeaseReport,
    TaskAck,
    TaskCancel,
    TaskReport,
    TaskRequest,
)
from zlb.wire.tracker_messages import AskOutcome


def commit_three_times(assigned: Office, pause_ns: int) -> list[str]:
    """Return the commands that the trackers get in three rounds, each of which they answer."""
    seen = []
    for _ in range(3):
        assigned.tick(pause_ns)
        seen += assigned.commands
        assigned.answer()
    return seen


# -- the end


def test_the_end_is_the_last_checkpoint_then_finish_and_only_then_job_closed() -> None:
    assigned = Office()
    assigned.begin(rule=StopRule.FIRST, wanted=1)
    one, two = assigned.lease(2)
    assigned.report(one)
    assert TaskCancel(J, (two[0],)) in assigned.told(TaskCancel)
    assigned.tick()
    assert assigned.commands == ["Checkpoint"] and assigned.registry.jobs[J].open
    assigned.answer()
    assigned.tick()
    assert assigned.commands == ["Finish"] and assigned.told(JobClosed) == []
    assert assigned.registry.jobs[J].hits == {7: b"\x07"}
    assigned.answer()
    assert assigned.registry.jobs[J].status is Status.FOUND and not assigned.registry.jobs[J].open
    assert assigned.told(JobClosed) == [JobClosed(J, "found", epoch=1)] and assigned.core.jobs == []


def test_a_job_that_ends_while_a_checkpoint_is_out_ends_after_it() -> None:
    assigned = Office()
    assigned.begin(stop=21)
    one, two = assigned.lease(2)
    assigned.report(one)
    assigned.tick(SECOND)
    assigned.report(two, sequence=10)
    assert commit_three_times(assigned, 0) == ["Checkpoint", "Checkpoint", "Finish"]
    assert assigned.registry.jobs[J].status is Status.COMPLETE and assigned.registry.jobs[J].done == [(1, 20)]


def test_credit_of_all_workers_is_in_the_log_before_the_job_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(assigned_jobs.limits, "CREDITS_PER_CHECKPOINT_MAX", 1)
    assigned = Office()
    assigned.begin(stop=21)
    assigned.report(*assigned.lease(src=W), src=W)
    assigned.report(*assigned.lease(src=V), src=V)
    assert commit_three_times(assigned, SECOND) == ["Checkpoint", "Checkpoint", "Finish"]
    assert assigned.registry.jobs[J].credit == assigned.registry.credit == {W: 10, V: 10}


def test_the_credit_of_many_workers_delays_the_end_by_one_checkpoint() -> None:
    assigned = Office()
    assigned.begin(stop=2_001)
    for number in range(200):
        worker = NodeId(f"w{number}")
        assigned.report(*assigned.lease(src=worker), src=worker)
    assert commit_three_times(assigned, SECOND) == ["Checkpoint", "Checkpoint", "Finish"]
    assert sum(assigned.registry.jobs[J].credit.values()) == 2_000


def test_job_closed_answers_whoever_asks_after_the_end() -> None:
    assigned = Office()
    assigned.begin(rule=StopRule.FIRST, wanted=1)
    (one,) = assigned.lease()
    assigned.report(one)
    for _ in range(2):
        assigned.answer()
    assigned.told(JobClosed)
    assigned.roster()
    assert assigned.report(one) == [Send(W, JobClosed(J, "found", epoch=1))]
    assert assigned.hear(TaskRequest(J, 1, 1, 1, 0.0, True, 1), V) == [
        Send(V, JobClosed(J, "found", epoch=1))
    ]


def test_a_job_with_enough_hits_in_its_checkpoints_ends_at_once() -> None:
    assigned = Office()
    assigned.submit(rule=StopRule.COUNT, wanted=2)
    assigned.commit(c.Checkpoint(J, 1, ((1, 20),), ((7, b"\x07"), (14, b"\x0e")), 20, 0))
    assigned.roster()
    assigned.answer()
    assigned.answer()
    assert assigned.registry.jobs[J].status is Status.FOUND


def test_another_coordinator_makes_us_forget_the_job_and_say_nothing() -> None:
    assigned = Office()
    assigned.begin()
    assigned.lease()
    assigned.out.clear()
    assigned.commit(c.Assign(J, "v", 2))
    assigned.roster()
    assert assigned.core.jobs == [] and assigned.out == []


def test_a_stale_checkpoint_makes_us_forget_the_job_and_say_nothing_to_workers() -> None:
    assigned = Office()
    assigned.begin()
    (one,) = assigned.lease()
    assigned.report(one)
    assigned.commit(c.Assign(J, "v", 2))
    assigned.tick(SECOND)
    assigned.told(TaskAck)
    assigned.answer()
    assert assigned.core.jobs == [] and assigned.told(JobClosed) == [] and assigned.told(TaskAck) == []


def test_the_same_job_in_a_higher_epoch_is_begun_anew() -> None:
    assigned = Office()
    assigned.begin()
    assigned.commit(c.Assign(J, "me", 2))
    assigned.roster()
    assigned.roster()
    assigned.answer()
    coordinator = assigned.core.coordinator(J)
    assert coordinator is not None and coordinator.epoch == 2


def test_a_job_that_is_over_for_people_is_closed() -> None:
    assigned = Office()
    assigned.begin()
    assigned.lease()
    assigned.commit(c.Steer(J, Status.CANCELLED))
    assigned.roster()
    assert assigned.told(JobClosed) == [JobClosed(J, "over", epoch=1)] and assigned.core.jobs == []


def test_an_answer_that_was_given_up_means_nothing() -> None:
    assigned = Office()
    assigned.begin()
    (one,) = assigned.lease()
    assigned.report(one)
    assigned.tick(SECOND)
    (ask,) = assigned.asks
    assigned.commit(c.Assign(J, "v", 2))
    assigned.roster()
    assigned.reply(ask, AskOutcome.DONE, c.pack_result(None))
    assert assigned.core.jobs == [] and TaskAck(J, 9, True) not in assigned.told(TaskAck)


def test_a_job_with_too_many_hits_fails() -> None:
    assigned = Office()
    assigned.submit(stop=10 * HITS_PER_JOB_MAX)
    assigned.registry.jobs[J].hits = dict.fromkeys(range(1000, 1000 + HITS_PER_JOB_MAX), b"")
    assigned.resume()
    (one,) = assigned.lease()
    assigned.report(one)
    assigned.tick(SECOND)
    assigned.answer()
    assigned.tick()
    assert assigned.commands == ["Finish"]
    assigned.answer()
    entry = assigned.registry.jobs[J]
    assert (entry.status, entry.detail) == (Status.FAILED, str(c.Denied.TOO_MANY_HITS))
    assert assigned.told(JobClosed) and assigned.core.jobs == []


def test_a_tracker_that_will_not_have_it_is_told_of_and_the_job_forgotten() -> None:
    assigned = Office()
    assigned.submit()
    assigned.roster()
    assigned.tick()
    assigned.reply(assigned.asks.pop(), AskOutcome.IMPOSSIBLE)
    (notice,) = assigned.notices
    assert "IMPOSSIBLE" in notice
    assert assigned.core.jobs == []


# -- leaving


def test_who_is_about_to_leave_leases_nothing_more_and_takes_up_nothing_new() -> None:
    assigned = Office()
    assigned.begin()
    assigned.do(assigned.core.on_stop(assigned.now))
    assert assigned.lease() == []
    assigned.commit(c.Submit("k", "", "", "k", b"", ((1, 9),), StopRule.ALL, 0), c.Assign("k", "me", 1))
    assigned.roster()
    assert assigned.core.jobs == [J]


def test_what_is_still_heard_while_we_leave_is_checkpointed_at_once() -> None:
    assigned = Office()
    assigned.begin()
    one, two = assigned.lease(2)
    assigned.do(assigned.core.on_stop(assigned.now))
    for lease, sequence in ((one, 9), (two, 10)):
        assigned.report(lease, sequence=sequence)
        assert not assigned.core.drained
        assigned.answer()
    assert assigned.core.drained and assigned.registry.jobs[J].done == [(1, 20)]


# -- people


def test_pausing_stops_leasing_and_going_on_resumes_it() -> None:
    assigned = Office()
    assigned.begin()
    assigned.commit(c.Steer(J, Status.PAUSED))
    assigned.roster()
    assert assigned.lease() == []
    assigned.commit(c.Steer(J, Status.RUNNING))
    assigned.roster()
    assert assigned.lease(sequence=2) == [(1, 1, 11)]


def test_a_job_that_is_paused_when_it_begins_leases_nothing() -> None:
    assigned = Office()
    assigned.submit()
    assigned.commit(c.Steer(J, Status.PAUSED), c.Prioritise(J, 8))
    assigned.roster()
    assigned.answer()
    assert assigned.lease() == []
    coordinator = assigned.core.coordinator(J)
    assert coordinator is not None and coordinator.priority == 8


# -- workers


def test_a_neighbour_that_is_lost_loses_its_leases() -> None:
    assigned = Office()
    assigned.begin()
    assigned.lease()
    assigned.do(assigned.core.on_lost(1, W))
    assert assigned.lease(src=V) == [(2, 1, 11)]


def test_a_worker_that_cannot_does_not_fail_the_job_while_our_own_still_may() -> None:
    assigned = Office()
    assigned.do(assigned.core.on_neighbour(0, W))
    assigned.begin()
    (one,) = assigned.lease()
    assigned.hear(TaskReport(J, 1, 9, (LeaseReport(one[0], True, (), (), 0, "no such kernel"),), 1))
    coordinator = assigned.core.coordinator(J)
    assert coordinator is not None and coordinator.ended is None


def test_a_job_that_nobody_can_do_fails() -> None:
    assigned = Office()
    assigned.begin()
    (one,) = assigned.lease(src=ME)
    assigned.hear(TaskReport(J, 1, 9, (LeaseReport(one[0], True, (), (), 0, "no such kernel"),), 1), ME)
    assigned.tick(SECOND)
    assigned.answer()
    assert assigned.registry.jobs[J].status is Status.FAILED


def test_the_duration_of_a_job_includes_the_time_in_which_the_log_stood_still() -> None:
    assigned = Office()
    assigned.begin(rule=StopRule.FIRST, wanted=1)
    registry = assigned.registry
    apply = registry.apply
    registry.apply = lambda _, command: apply(registry.jobs[J].submitted_at, command)
    assigned.tick(2 * SECOND)
    assigned.report(assigned.lease(1)[0])
    commit_three_times(assigned, 0)
    registry.restore(registry.snapshot())
    (line,) = queries.ListJobs.read(queries.answer(registry, c.pack(queries.ListJobs())))
    assert (line.status, line.elapsed_ns // SECOND) == (Status.FOUND, 2)
