"""What a coordinator takes over: whose ranges are done, and which hits are known."""

import msgspec
import pytest

from tests.support.assigned_jobs import J, Office, V, W
from zlb.core.ids import NodeId
from zlb.core.limits import MS, SECOND, SPANS_PER_CHECKPOINT_MAX
from zlb.core.work import StopRule
from zlb.protocols.search.coordinator import job_history
from zlb.protocols.search.coordinator.checkpoints import SPANS_PER_AUTHORED, CheckpointBuffer
from zlb.protocols.search.coordinator.ledger import Ledger
from zlb.protocols.search.coordinator.quorum_ledger import QuorumLedger
from zlb.protocols.search.verification import authorship
from zlb.protocols.search.verification.authorship import Authorship
from zlb.protocols.tracker import commands as c
from zlb.protocols.tracker import queries
from zlb.wire.messages import LeaseReport, TaskReport, WireHit, WireInterval
from zlb.wire.tracker_messages import AskOutcome


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(queries, "HISTORY_PAGE", 2)
    monkeypatch.setattr(job_history, "HISTORY_PAGE", 2)


def save(office):
    for _ in range(4):
        office.tick(SECOND)
        office.answer()


def search(office, worker, sequence):
    office.report(*office.lease(src=worker, sequence=sequence), sequence=sequence + 1, src=worker)


def forge(office, worker):
    office.tick(10 * SECOND)  # a successor first waits for the results of earlier leases
    ((lease, start, stop),) = office.lease(src=worker, sequence=50)
    part = LeaseReport(lease, True, (WireInterval(start, stop - start),), (WireHit(start, b"no"),), MS, "")
    office.hear(TaskReport(J, 1, 51, (part,), office.epoch), worker)


def begin_with_two_workers(**spec):
    """W has searched [1, 11) and [21, 31), and V [11, 21) and [31, 41)."""
    office = Office()
    office.commit(c.AllowReopening())
    office.begin(**spec)
    for sequence in 1, 3:
        search(office, W, sequence)
        search(office, V, sequence)
    save(office)
    return office


def take_over(office):
    office.registry.restore(office.registry.snapshot())
    office.commit(c.Assign(J, "me", office.epoch + 1))
    office.resume()


def test_a_cheat_costs_only_its_own_ranges_after_restarts():
    office = begin_with_two_workers()
    take_over(office)
    take_over(office)
    forge(office, V)
    save(office)
    entry = office.registry.jobs[J]
    assert (entry.open, entry.done, entry.credit) == (True, [(1, 10), (21, 10)], {W: 20, V: 0})
    assert list(office.registry.authorship[J]) == [(W, 1, 11), (W, 21, 31)]
    for sequence in range(1, 17, 2):
        search(office, W, sequence)
    save(office)
    assert (entry.status, entry.credit[W]) == (c.Status.COMPLETE, 100)
    assert J not in office.registry.authorship


def test_hits_in_a_cheats_earlier_ranges_count_once():
    office = begin_with_two_workers(rule=StopRule.COUNT, wanted=7)
    take_over(office)
    forge(office, V)
    for sequence in range(1, 7, 2):
        search(office, W, sequence)
    save(office)
    assert sorted(office.registry.jobs[J].hits) == list(range(7, 50, 7))


def test_the_successor_takes_back_what_was_left_of_an_accused_worker():
    office = begin_with_two_workers()
    office.commit(c.Checkpoint(J, 1, (), (), 0, 0, accused=(c.Accusation(V, "lied", 0, False),)))
    take_over(office)
    save(office)
    entry = office.registry.jobs[J]
    assert (entry.open, entry.done, entry.credit[V]) == (True, [(1, 10), (21, 10)], 0)


@pytest.mark.parametrize("is_caught_earlier", [False, True])
@pytest.mark.parametrize(("unknown", "status"), [((31, 41), c.Status.FAILED), ((21, 31), c.Status.RUNNING)])
def test_a_search_fails_only_if_the_cheat_has_unknown_ranges(unknown, status, is_caught_earlier):
    office = begin_with_two_workers()
    office.registry.authorship[J].remove([unknown])
    if is_caught_earlier:
        office.commit(c.Checkpoint(J, 1, (), (), 0, 0, accused=(c.Accusation(V, "lied", 0, False),)))
    take_over(office)
    if not is_caught_earlier:
        forge(office, V)
    save(office)
    entry = office.registry.jobs[J]
    assert (entry.status, entry.done, entry.credit) == (status, [(1, 10), (21, 10)], {W: 20, V: 0})


def test_late_credit_does_not_hide_a_cheats_unknown_ranges():
    office = begin_with_two_workers()
    office.registry.authorship[J].remove([(31, 41)])
    office.registry.jobs[J].credit = {W: 35, V: 5}
    take_over(office)
    forge(office, V)
    save(office)
    assert office.registry.jobs[J].done == [(1, 10), (21, 10)]


def test_a_leader_without_pages_leaves_all_authors_unknown():
    office = begin_with_two_workers()
    office.commit(c.Assign(J, "me", 2))
    office.roster()
    office.answer()
    office.answer()
    office.tick()
    office.reply(office.asks.pop(), AskOutcome.DONE, c.pack_result(c.Denied.MALFORMED))
    assert office.core.coordinator(J).hits == 5
    forge(office, V)
    save(office)
    assert (office.registry.jobs[J].status, office.registry.jobs[J].done) == (c.Status.FAILED, [])


def test_a_range_that_is_searched_again_loses_its_author():
    office = begin_with_two_workers()
    office.commit(c.Checkpoint(J, 1, ((11, 10),), (), 0, 0, authored=((W, 90, 5),)))
    assert list(office.registry.authorship[J]) == [(W, 1, 11), (W, 21, 31), (V, 31, 41)]


def test_hits_that_a_resumption_cannot_name_are_not_counted_twice(monkeypatch):
    monkeypatch.setattr(queries, "LOOSE_MAX", 2)
    office = Office()
    office.submit(rule=StopRule.COUNT, wanted=6)
    office.registry.jobs[J].hits = {n: bytes([n]) for n in (14, 21, 28, 35, 42)}
    told = queries.ResumeJob.read(queries.answer(office.registry, c.pack(queries.ResumeJob(J, 1))))
    assert (told.hits, told.loose) == (2, (14, 21)), "for a coordinator that reads no pages"
    office.resume()
    search(office, W, 1)
    save(office)
    entry = office.registry.jobs[J]
    assert (entry.status, sorted(entry.hits)) == (c.Status.FOUND, list(range(7, 43, 7)))


def test_authors_follow_their_integers_in_the_room_that_is_left():
    buffer = CheckpointBuffer()
    spans = [(2 * n, 2 * n + 1) for n in range(SPANS_PER_CHECKPOINT_MAX + 1000)]
    buffer.add_author(W, spans)
    buffer.add(spans, (), W)
    buffer.undo([spans.pop()])
    done, authored = set(), []
    while buffer:
        delta = buffer.take()
        done.update(delta.done)
        authored += [(start, stop) for _, start, stop in delta.authored]
        assert done.issuperset(authored) and delta.cut == bool(buffer)
        assert len(delta.done) + SPANS_PER_AUTHORED * len(delta.authored) <= SPANS_PER_CHECKPOINT_MAX
    assert sorted(authored) == spans


def test_beyond_its_bound_the_record_forgets_who_has_searched_most(monkeypatch):
    monkeypatch.setattr(authorship, "AUTHORED_SPANS_MAX", 2)
    record = Authorship([(V, 0, 1), (W, 1, 50), (W, 50, 60)])
    assert len(record) == 2
    record.extend([(V, 60, 61)])
    assert list(record) == [(V, 0, 1), (V, 60, 61)]


def test_under_a_quorum_the_first_voter_is_the_author():
    ledger, heard = QuorumLedger([(0, 10)], (), 2), []
    ledger.on_authored = lambda *authored: heard.append(authored)
    for worker in V, W:
        ledger.report(ledger.lease(worker, 10, 0), [(0, 10)])
    assert heard == [(V, [(0, 10)])]


def test_what_a_fast_worker_has_failed_on_is_split_among_the_others():
    ledger = Ledger([(0, 1000)])
    ledger.suspect(ledger.lease(NodeId("fast"), 1000, 0))
    leases = [ledger.lease(worker, 10, 0) for worker in (V, W)]
    assert [(lease.span, lease.failed) for lease in leases] == [((0, 10), ("fast",)), ((10, 20), ("fast",))]


@pytest.mark.parametrize(("rule", "saved"), [(StopRule.BEST, [7, 28]), (StopRule.RECORDS, [7, 14, 21, 28])])
def test_a_successor_knows_the_hit_to_beat(rule, saved):
    office = Office()
    office.commit(c.AllowReopening())
    office.begin(rule=rule)
    search(office, W, 1)
    save(office)
    office.report(*office.lease(want=2, sequence=3), sequence=4)
    save(office)
    assert list(office.registry.jobs[J].hits) == saved
    assert msgspec.msgpack.decode(office.registry.snapshot())["format"] == 4
    view = c.unpack_result(queries.answer(office.registry, c.pack(queries.WatchJob(J, 0)), 0))[1]
    assert msgspec.convert(view, queries.JobView).line.best == (28, b"\x1c")
    take_over(office)
    assert office.core.coordinator(J).found.find_floor(31) == 28
