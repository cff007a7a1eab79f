"""A peer that passes a job on to very many slots."""

import itertools

import pytest

from tests.support.held_leases import find_lessors
from tests.support.link_facts import MEMBER
from tests.support.subleases import Bench, C, D, J, K, bench, part
from zlb.core.capacity import Capacity
from zlb.core.config import WorkerConfig
from zlb.core.limits import MS, SECOND
from zlb.protocols.search.worker.held_leases import HeldJob
from zlb.protocols.search.worker.lease_requests import LeaseRequester
from zlb.protocols.search.worker.subleasing import HUB_SLOTS
from zlb.protocols.search.worker.work_queue import WorkQueue
from zlb.protocols.search.worker.worker import HUB_BATCH_NS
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


def list_recalled(sent):
    return [to for to, message in sent if isinstance(message, JobAdvert)]


def test_a_volunteer_uses_a_hub_if_the_coordinator_is_full():
    volunteer = bench(epoch=1)
    volunteer.hear(node=D, ancestors=(C,))
    assert find_lessors(volunteer.core) == {J: C}
    volunteer.do(volunteer.core.on_goodbye(0, C))
    volunteer.hear(node=D, ancestors=(C,))
    assert [to for to, message in volunteer.tick(MS) if isinstance(message, TaskRequest)] == [D]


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
    hub.tick(HUB_BATCH_NS)
    reports = [message for _, message in hub.sent if isinstance(message, TaskReport)]
    assert done.busy_ns // 4 in [one.busy_ns for report in reports for one in report.parts]


@pytest.mark.parametrize(("size", "recalled"), [(10_000, 16), (30 * 2_800, 30)])
def test_a_transfer_recalls_only_the_waiting_subworkers_that_it_has_work_for(size, recalled):
    hub = make_hub(size=300)
    assert not any(ask(hub, f"n{number}", 1) for number in range(40))
    hub.tick(MS)
    transfer = TaskTransfer(
        "j", hub.core._jobs[J].request.message.sequence, (LeaseGrant(300, size, 2),), None
    )
    sent = hub.do(hub.core.on_lease_transfer(hub.now, C, transfer))
    assert list_recalled(sent) == [f"n{number}" for number in range(recalled)]


@pytest.mark.parametrize(("slots", "recalled"), [(HUB_SLOTS, ["idle"]), (4, [])])
def test_an_idle_hub_gives_a_silent_sublease_to_others_sooner(slots, recalled):
    hub = make_hub(size=310)
    hub.tick(2 * SECOND)
    assert ask(hub, K, slots) and not ask(hub, "idle", 1)
    assert list_recalled(hub.tick(1_400 * MS)) == []
    assert list_recalled(hub.tick(200 * MS)) == recalled


def test_a_busy_hub_waits_the_full_time_for_a_silent_subworker():
    hub = make_hub(size=300 + HUB_SLOTS * 40)
    hub.tick(2 * SECOND)
    assert sum(bool(ask(hub, f"n{number}", 1)) for number in range(HUB_SLOTS)) in range(20, HUB_SLOTS)
    assert list_recalled(hub.tick(2_900 * MS)) == []


@pytest.mark.parametrize(("size", "count"), [(10_000, 20), (3 * 10**6, 3_000)])
def test_a_hub_makes_subleases_long_only_while_it_has_work_for_all_its_slots(size, count):
    (grant,) = ask(make_hub(size), K, 1_000)
    assert grant.count == pytest.approx(count, rel=0.01)


def test_a_peer_advertises_only_while_its_role_may_sublease():
    hub = make_hub()
    hub.core.subleasing.links = MEMBER._replace(may_sublease=lambda: False)
    hub.tick(3 * SECOND)
    assert hub.published == [] and hub.do(hub.core.on_neighbour(hub.now, "new")) == []
    hub.core.subleasing.links = MEMBER._replace(may_sublease=lambda: True)
    hub.tick(SECOND)
    assert hub.published


@pytest.mark.parametrize(("ancestors", "held", "wants"), [((C,), 13, []), ((C,), 12, [4]), ((), 15, [1])])
def test_a_subworker_of_many_slots_asks_for_several_leases_at_once(ancestors, held, wants):
    config = WorkerConfig(slots=8)
    queue = WorkQueue(config, itertools.count(), {}, Capacity(8), K)
    requester = LeaseRequester(1, config, queue, lambda job: job.rate, itertools.count(), lambda job: 0)
    job = HeldJob(J, K, "k", 0, 0, ancestors=ancestors, unleased=True)
    job.add_leases(tuple(LeaseGrant(10 * number, 10, number + 1) for number in range(held)))
    assert [want for _, want in requester.choose_jobs([job])] == wants


def count_adverts(hub, seconds):
    """Return how many adverts are published in that time, in which the coordinator keeps advertising."""
    before = len(hub.published)
    for _ in range(2 * seconds):
        hub.hear()
        hub.tick(500 * MS)
    return len(hub.published) - before


@pytest.mark.parametrize(("slots", "adverts"), [(4, 12), (HUB_SLOTS, 4)])
def test_a_hub_repeats_an_unchanged_advert_less_often(slots, adverts):
    hub = make_hub()
    ask(hub, K, slots)
    count_adverts(hub, 3)
    assert count_adverts(hub, 6) == adverts


def test_a_peer_without_subworkers_advertises_rarely_until_a_neighbour_is_idle():
    peer = make_hub()
    peer.core.subleasing.links = MEMBER._replace(has_idle_neighbour=lambda: False)
    assert count_adverts(peer, 3) == 1
    assert count_adverts(peer, 7) == 1
    peer.core.subleasing.links = MEMBER
    assert count_adverts(peer, 1) == 1


def test_a_hub_keeps_advertising_while_a_subworker_waits():
    hub = make_hub(size=300)
    assert not ask(hub, K, HUB_SLOTS)
    count_adverts(hub, 3)
    assert count_adverts(hub, 3) == 6


def test_a_hub_announces_a_new_priority_in_the_next_period():
    hub = make_hub()
    ask(hub, K, HUB_SLOTS)
    count_adverts(hub, 3)
    for priority in (6, 7, 8):
        hub.do(hub.core.on_job_advert(hub.now, JobAdvert(C, 1, 1, "j", "k", 9, 0, priority, ())))
        hub.tick(500 * MS)
        assert hub.published[-1][1].priority == priority


@pytest.mark.parametrize(("slots", "lease"), [(2, 1), (3, 0)])
def test_the_oldest_lease_is_passed_on_first_if_most_slots_are_below(slots, lease):
    hub = Bench()
    hub.hold(LeaseGrant(0, 10**6, 1), LeaseGrant(10**6, 10**6, 2))
    (grant,) = ask(hub, K, slots)
    assert grant.start // 10**6 == lease


def test_a_request_takes_no_pass_over_many_leases(monkeypatch):
    hub = Bench()
    hub.hold(*(LeaseGrant(number * 10**4, 10**4, number + 1) for number in range(40)))
    ask(hub, "first", 8)
    monkeypatch.setattr(HeldJob, "left", property(lambda job: pytest.fail("the leases were counted")))
    assert all(ask(hub, f"n{number}", 8) for number in range(10))


@pytest.mark.parametrize(("hits", "is_prompt"), [((), False), ((1010,), True)])
def test_a_hub_holds_results_back_for_its_next_batch_unless_they_have_a_hit(hits, is_prompt):
    hub = Bench()
    hub.hold(LeaseGrant(0, 200, 1), LeaseGrant(1000, 10**6, 2))
    (grant,) = ask(hub, K, HUB_SLOTS)
    hub.tick(HUB_BATCH_NS)
    hub.tell(part(grant, *hits))
    assert any(isinstance(message, TaskReport) for _, message in hub.tick(HUB_BATCH_NS // 2)) is is_prompt


def test_what_is_left_of_many_leases_is_counted_again_at_a_tick(monkeypatch):
    hub = Bench()
    hub.hold(*(LeaseGrant(number * 10**5, 10**5, number + 1) for number in range(40)))
    hub.finish(0)
    (before,) = ask(hub, K, 2_000)
    monkeypatch.setattr(HeldJob, "left", property(lambda job: 10**12))
    hub.tick(2_500 * MS)
    (after,) = ask(hub, K, 2_000, sequence=2)
    assert after.count > 1.5 * before.count


def test_a_job_is_counted_with_its_first_lease():
    assert (Bench().core.jobs_begun, make_hub().core.jobs_begun) == (0, 1)
