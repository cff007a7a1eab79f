"""Warnings travel from a worker through hubs, the coordinator and the trackers, each text once."""

from random import Random

from tests.support import assigned_jobs, subleases
from tests.support.leader_duties import AT, Throne
from tests.support.link_facts import MEMBER
from zlb.core.ids import RunId
from zlb.core.limits import MS, SECOND, TEXT_BYTES_MAX, WARNINGS_PER_JOB_MAX
from zlb.core.work import Searched, StopRule
from zlb.protocols.search.coordinator.assigned_jobs import AssignedJobs
from zlb.protocols.search.coordinator.job_warnings import JobWarnings
from zlb.protocols.tracker.commands import Assign, Status, Steer, Submit
from zlb.wire.messages import TaskReport
from zlb.wire.tracker_messages import Beat


def test_warnings_are_bounded_in_number_and_length() -> None:
    warnings = JobWarnings()
    warnings.add(f"{number} {'é' * TEXT_BYTES_MAX}" for number in range(2 * WARNINGS_PER_JOB_MAX))
    taken = warnings.take()
    assert len(taken) == WARNINGS_PER_JOB_MAX
    assert max(len(text.encode()) for text in taken) <= TEXT_BYTES_MAX


def test_a_hub_passes_on_its_own_warnings_and_those_of_a_subworker_once() -> None:
    hub = subleases.bench()
    (grant,) = hub.ask().leases
    report = TaskReport("j", 1, 500, (subleases.part(grant),), warnings=("below", "both"))
    hub.do(hub.core.on_subworker(hub.now, subleases.K, report))
    hub.do(hub.core.on_done(hub.now, RunId(0), Searched(100, (), 100 * MS, warnings=("both", "own"))))
    reports = {
        message.sequence: message for _, message in hub.tick(3 * SECOND) if isinstance(message, TaskReport)
    }
    assert [text for sent in reports.values() for text in sent.warnings] == ["below", "both", "own"]


def test_trackers_keep_the_warnings_of_workers() -> None:
    office = assigned_jobs.Office()
    office.begin()
    for sequence, texts in enumerate([("one",), ("one", "two")]):
        office.hear(TaskReport(assigned_jobs.J, 1, sequence, (), 1, warnings=texts))
        office.answer()
    assert office.registry.jobs[assigned_jobs.J].warnings == ("one", "two")


def decline():
    office = assigned_jobs.Office()
    me, job = assigned_jobs.ME, assigned_jobs.J
    office.core = AssignedJobs(
        me,
        1,
        assigned_jobs.checker,
        office.tracker_client,
        Random(1),
        links=MEMBER,
        compare_versions=lambda kernel, version: f"has not {version} of {kernel}",
    )
    office.commit(
        Submit(job, "", "", "k", b"", ((1, 9),), StopRule.ALL, 0, kernel_version="new"), Assign(job, me, 1)
    )
    office.roster()
    office.answer()
    office.answer()
    return office, office.registry.jobs[job]


def test_a_coordinator_with_another_version_is_named_and_declines_the_job() -> None:
    office, entry = decline()
    assert (entry.status, entry.warnings) == (Status.RUNNING, ("me has not new of k",))
    assert office.core.list_declined() == (assigned_jobs.J,)
    assert office.core.coordinator(assigned_jobs.J) is None


def test_a_declined_job_can_be_cancelled_and_is_then_forgotten() -> None:
    office, entry = decline()
    office.commit(Steer(assigned_jobs.J, Status.PAUSED, cancelling=True))
    office.roster()
    office.answer()
    office.roster()
    assert (entry.status, office.core.list_declined()) == (Status.CANCELLED, ())


def test_a_declined_job_goes_to_another_peer() -> None:
    throne = Throne()
    throne.duties.on_beat(0, Beat("stale", 1, AT, 1))
    throne.commit(Submit("j", "", "", "k", b"", ((1, 9),), StopRule.ALL, 0, kernel_version="a.b"))
    throne.settle()
    throne.duties.on_beat(0, Beat("current", 1, AT, 1))
    throne.settle()
    assert throne.coordinators() == ["stale"]
    throne.duties.on_beat(0, Beat("stale", 1, AT, 1, declined=("j",)))
    throne.settle()
    assert throne.coordinators() == ["current"]


def test_only_a_peer_that_ranks_coordinates_a_search_for_the_best() -> None:
    throne = Throne()
    throne.beat("old")
    throne.commit(Submit("j", "", "", "k", b"", ((1, 9),), StopRule.BEST, 0))
    throne.settle()
    assert throne.coordinators() == [""]
    throne.duties.on_beat(0, Beat("new", 1, AT, 1, ranks=True))
    throne.settle()
    assert throne.coordinators() == ["new"]
