"""The result of a named call waits for its other copies. `tests/nodes/test_slow_named_calls.py` has whole grids."""

import itertools
import random

import pytest
from msgspec.structs import replace

from tests.support.coordinators import A, B, C, emitted, sent
from tests.support.hit_events import emitted_hits
from tests.support.link_facts import MEMBER
from zlb.core.config import CoordinatorConfig, Method
from zlb.core.events import JobSnapshot
from zlb.core.ids import NO_LEASE
from zlb.core.limits import MS, SECOND
from zlb.core.work import Oracle, SearchJob, StopRule
from zlb.protocols.search.coordinator.coordinator import Coordinator
from zlb.wire import values
from zlb.wire.messages import (
    LeaseReport,
    TaskCancel,
    TaskReport,
    TaskRequest,
    TaskShrink,
    TaskTransfer,
    WireHit,
    WireInterval,
)


class Job:
    """A tracked job whose calls the volunteer `A` holds in one lease. Workers report leases until they end them."""

    def __init__(self, calls=1, volunteers=(A,), chunk=None):
        job = SearchJob("j", "task:work", values.pack({}), ((0, calls),), StopRule.ALL, 0)
        config = CoordinatorConfig(
            Method.NONE, chunk_count=chunk or calls, split_ns=SECOND // 5, admits_volunteers=True
        )
        links = MEMBER._replace(is_volunteer=lambda node: node in volunteers)
        oracle = Oracle(lambda n: None, by_vote=True)
        self.core = Coordinator(
            "me", 1, job, oracle, config, random.Random(1), 1, links=links, emits_snapshots=True
        )
        self.now = 0
        self.effects = self.core.on_start(0)
        self.leases = {}
        self._sequence = itertools.count(1)
        self.ask(A)

    @property
    def results(self):
        return sorted(hit.n for hit in emitted_hits(self.effects))

    @property
    def halted(self):
        return {shrink.lease for shrink in sent(self.effects, TaskShrink) if shrink.halt}

    def ask(self, worker):
        request = TaskRequest("j", 1, next(self._sequence), 1, 0.0, True, 1)
        (transfer,) = sent(self.core.on_lease_request(self.now, worker, request), TaskTransfer)
        self.leases.update((worker, grant) for grant in transfer.leases)

    def report(self, worker, *calls, ended=False, error=""):
        done = tuple(WireInterval(call, 1) for call in calls)
        hits = tuple(WireHit(call, worker.encode()) for call in calls)
        part = LeaseReport(self.leases[worker].lease, ended, done, hits, MS, error)
        report = TaskReport("j", 1, next(self._sequence), (part,), 1)
        self.effects += self.core.on_lease_report(self.now, worker, report)
        self.core.ledger.check()
        if ended:
            del self.leases[worker]

    def wait(self, seconds):
        for _ in range(seconds):
            self.now += SECOND
            for worker in self.leases:
                self.report(worker)
            self.effects += self.core.on_tick(self.now)

    def start_second_copy(self):
        while B not in self.leases:
            assert self.now < 300 * SECOND
            self.wait(1)
            self.ask(B)
        return self.leases[B].span

    def save(self):
        delta = self.core.checkpoints.take()
        return delta.done, [tuple(hit) for hit in delta.hits]


def test_the_tracker_learns_of_a_result_only_after_the_second_copy():
    job = Job()
    job.start_second_copy()
    job.report(A, 0, ended=True)
    job.wait(30)
    assert job.save() == ((), []) and not job.results and not job.halted
    assert emitted(job.effects, JobSnapshot)[-1].done == ()
    assert "another copy of the call on b" in job.core.wait_reason
    job.report(B, 0, ended=True)
    assert job.save() == (((0, 1),), [(0, b"a")])
    assert job.results == [0] and job.core.ended.status == "complete"


def test_each_result_waits_only_for_its_own_call():
    job = Job(calls=3)
    job.start_second_copy()
    job.effects.clear()
    job.report(A, 0, 1)
    assert not sent(job.effects, TaskShrink), "both go on with the last call"
    job.report(B, 0)
    assert job.results == [0]


def test_a_second_copy_starts_no_further_call_once_all_have_results():
    job = Job(calls=3)
    job.start_second_copy()
    job.effects.clear()
    job.report(A, 0, 1, 2, ended=True)
    assert sent(job.effects, TaskShrink) == [TaskShrink("j", job.leases[B].lease, 0)]


def test_a_rescue_repeats_no_call_that_has_a_result():
    job = Job(calls=3)
    job.report(A, 1)
    for call in 0, 2:
        assert job.start_second_copy() == (call, call + 1)
        assert not job.halted
        job.report(B, call, ended=True)
    assert job.results == [1] and job.halted == {job.leases[A].lease}
    job.report(A, ended=True)
    assert job.results == [0, 1, 2] and job.core.ended.status == "complete"


def test_calls_beyond_the_rescue_are_leased_again_if_the_stuck_peer_leaves():
    job = Job(calls=3)
    job.report(A, 1)
    job.start_second_copy()
    job.report(A, ended=True)
    job.ask(C)
    assert job.leases[C].span == (2, 3)


def test_a_trusted_peer_that_comes_back_is_not_halted():
    job, job.leases[A] = lose_first_peer(calls=2)
    job.wait(1)
    job.report(B, 0)
    job.report(A, 0)
    job.report(B, 1, ended=True)
    job.wait(20)
    assert job.results == [0] and not job.halted


def test_a_second_copy_that_is_stuck_itself_is_halted():
    job = Job()
    job.start_second_copy()
    job.report(A, 0, ended=True)
    job.wait(60)
    assert not job.halted
    job.wait(2)
    assert job.halted == {job.leases[B].lease} and not job.results
    job.report(B, ended=True)
    assert job.results == [0]


def test_a_peer_that_does_not_halt_cannot_hold_a_result():
    job = Job()
    job.start_second_copy()
    job.report(B, 0, ended=True)
    job.wait(9)
    assert not job.results
    job.wait(2)
    assert job.results == [0] and TaskCancel("j", (job.leases[A].lease,)) in sent(job.effects, TaskCancel)


@pytest.mark.parametrize(
    ("volunteers", "finder", "is_halted"),
    [([A], B, True), ([A], A, False), ([A, B], A, True)],
)
def test_a_volunteers_copy_is_halted_and_a_trusted_peers_is_awaited(volunteers, finder, is_halted):
    job = Job(volunteers=volunteers)
    job.start_second_copy()
    job.report(finder, 0, ended=True)
    assert not job.results and bool(job.halted) is is_halted


def test_the_loss_of_the_other_peer_releases_the_result():
    job = Job()
    job.start_second_copy()
    job.report(A, 0, ended=True)
    assert [hit.n for hit in emitted_hits(job.core.on_lost(job.now, B))] == [0]


def test_a_cancelled_job_delivers_no_result_whose_other_copy_it_has_halted():
    job = Job()
    job.start_second_copy()
    job.report(A, 0, ended=True)
    job.core.drain(job.now, "")
    job.report(B, ended=True)
    assert job.core.ended.status == "cancelled" and not job.results and job.save() == ((), [])


def test_a_job_fails_only_after_it_has_delivered_a_held_result():
    job = Job(calls=2, chunk=1)
    job.ask(C)
    job.start_second_copy()
    job.report(A, 0, ended=True)
    for worker in C, "d", "e":
        if worker != C:
            job.ask(worker)
        job.report(worker, ended=True, error="crash")
    job.wait(5)
    assert job.core.ended is None
    job.report(B, 0, ended=True)
    assert job.results == [0] and job.core.ended.status == "failed"


def lose_first_peer(calls=1):
    """Return a job whose call `B` has got because `A` was silent, and the lease of `A`."""
    job = Job(calls, volunteers=())
    lost = job.leases.pop(A)
    job.wait(4)
    job.start_second_copy()
    return job, lost


def test_a_peer_that_is_lost_again_holds_no_result():
    job, job.leases[A] = lose_first_peer()
    job.report(A)
    job.report(B, 0, ended=True)
    assert not job.results
    del job.leases[A]
    job.wait(4)
    assert job.results == [0]


def test_a_result_from_below_a_lost_hub_waits_for_the_repetition():
    job, lost = lose_first_peer()
    job.leases[C] = replace(lost, lease=NO_LEASE)
    job.report(C, 0, ended=True)
    assert not job.results
    job.report(B, 0, ended=True)
    assert job.save() == (((0, 1),), [(0, b"c")])
