"""A peer that passes a job on to very many slots."""

import itertools

import pytest

from tests.support.subleases import Bench, C, J, K, part
from zlb.core.config import WorkerConfig
from zlb.core.limits import MS, SECOND
from zlb.protocols.worker.held_leases import HeldJob
from zlb.protocols.worker.lease_requests import LeaseRequester
from zlb.protocols.worker.worker import WIDE_BATCH_NS
from zlb.wire.messages import JobAdvert, LeaseGrant, TaskReport, TaskRequest, TaskTransfer


def make_hub(size=10**7):
    """Return a worker that has measured the job at 1,000 integers a second."""
    hub = Bench()
    hub.hold(LeaseGrant(0, size, 1))
    hub.finish(0)
    return hub


def ask(hub, child, slots, sequence=1):
    sent = hub.do(
        hub.core.on_subworker(hub.now, child, TaskRequest("j", 1, sequence, 1, 1e3, True, 0, slots))
    )
    return next(message.leases for _, message in sent if isinstance(message, TaskTransfer))


def test_the_total_of_slots_follows_requests_and_losses():
    hub = make_hub()
    ask(hub, "a", 8), ask(hub, "b", 4), ask(hub, "a", 2, sequence=2)
    assert hub.core.subleasing.count_slots(J) == 6
    hub.do(hub.core.on_lost(0, "b"))
    assert hub.core.subleasing.count_slots(J) == 2


def test_many_slots_are_presented_as_fewer_and_faster_ones():
    hub = make_hub()
    ask(hub, "a", 512)
    (grant,) = ask(hub, K, 512)
    assert grant.count > 2_000, "seconds of work, though its worker is new"
    (request,) = [message for _, message in hub.tick(50 * MS) if isinstance(message, TaskRequest)]
    assert request.slots == 1 + 256
    hub.tick(SECOND)
    done = part(grant)
    hub.tell(done)
    hub.tick(WIDE_BATCH_NS)
    reports = [message for _, message in hub.sent if isinstance(message, TaskReport)]
    assert done.busy_ns // 4 in [one.busy_ns for report in reports for one in report.parts]


def test_a_transfer_recalls_only_some_waiting_subworkers():
    hub = make_hub(size=300)
    assert not any(ask(hub, f"n{number}", 1) for number in range(40))
    hub.tick(MS)
    transfer = TaskTransfer(
        "j", hub.core._jobs[J].request.message.sequence, (LeaseGrant(300, 10**6, 2),), None
    )
    sent = hub.do(hub.core.on_task_transfer(hub.now, C, transfer))
    assert [to for to, message in sent if isinstance(message, JobAdvert)] == [f"n{n}" for n in range(16)]


def test_a_peer_whose_role_is_denied_stops_advertising():
    hub = make_hub()
    hub.core.subleasing.on_denied(K)
    hub.tick(3 * SECOND)
    assert hub.published == []


@pytest.mark.parametrize(("ancestors", "held", "wants"), [((C,), 13, []), ((C,), 12, [4]), ((), 15, [1])])
def test_a_subworker_of_many_slots_asks_for_several_leases_at_once(ancestors, held, wants):
    requester = LeaseRequester(1, WorkerConfig(slots=8), {}, itertools.count(), lambda job: 0)
    job = HeldJob(J, K, "k", 0, 0, ancestors=ancestors, unleased=True)
    job.add_leases(tuple(LeaseGrant(10 * number, 10, number + 1) for number in range(held)))
    assert [want for _, want in requester.choose_jobs([job])] == wants
