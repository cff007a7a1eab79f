"""Searches for the best and for records, against `max` and a running maximum. The test plays the workers."""

import itertools
from random import Random

import pytest
from msgspec.structs import replace

from tests.support.coordinators import A, B, emitted, report, request, sent
from tests.support.link_facts import MEMBER
from tests.support.workers import Bench
from zlb.cli.output.resume_command import is_worth_continuing
from zlb.core.config import CoordinatorConfig, Method
from zlb.core.events import HitEvent, JobSnapshot, JobWarning, WorkerAccused
from zlb.core.interval_set import IntervalSet
from zlb.core.limits import MS
from zlb.core.work import NO_RANKING, Bar, Hit, Oracle, SearchJob, StopRule, score_result
from zlb.kernels.ranking import Improvements
from zlb.protocols.search.coordinator.checkpoints import ResumedState
from zlb.protocols.search.coordinator.coordinator import Coordinator
from zlb.protocols.search.coordinator.ranked_hits import HOLD_NS
from zlb.wire.messages import JobClosed, JobSpec, LeaseGrant, LeaseReport, TaskTransfer, WireHit, WireInterval

BEST, RECORDS = StopRule.BEST, StopRule.RECORDS


class Play:
    """A job at trackers, with what they have saved. `results` has each integer's; 0 is no hit."""

    def __init__(self, rule, results, copies=1, links=MEMBER):
        self.results = results
        spans = tuple(IntervalSet((n, n + 1) for n in results))
        self.job = SearchJob("j", "k", b"\x80", spans, rule, 0)
        method = Method.QUORUM if copies > 1 else Method.NONE
        self.config = CoordinatorConfig(chunk_count=10, verify=method, copies=copies, adopt_ns=0)
        self.links = links
        self.saved_done, self.saved_hits, self.events = IntervalSet(), [], []
        self.sequences = itertools.count(1)
        self.restart()

    def check(self, n):
        return self.results[n].to_bytes(8) if self.results[n] else None

    def restart(self):
        resumed = ResumedState(tuple(self.saved_done), len(self.saved_hits), ranked=tuple(self.saved_hits))
        arguments = "me", 1, self.job, Oracle(self.check), self.config, Random(1), 1, resumed
        self.core = Coordinator(*arguments, links=self.links, emits_snapshots=True)
        self.announced = list(self.saved_hits)
        self.do(self.core.on_start(0))

    def do(self, effects):
        self.events += emitted(effects, object)
        self.announced += [hit for event in emitted(effects, HitEvent) for hit in event.hits]
        return effects

    def save(self):
        delta = self.core.checkpoints.take()
        self.saved_hits += delta.hits
        self.saved_done.take_out(IntervalSet(delta.undone))
        for span in delta.done:
            self.saved_done.add(*span)

    def lease(self, node):
        message = with_epoch(request(next(self.sequences)))
        transfers = sent(self.do(self.core.on_lease_request(0, node, message)), TaskTransfer)
        return [grant for transfer in transfers for grant in transfer.leases]

    def search(self, node, grant, hits=None):
        improvements = Improvements(Bar(int.from_bytes(grant.floor), self.job.rule is RECORDS), score_result)
        improvements.add([Hit(n, self.check(n)) for n in range(*grant.span) if self.check(n)])
        found = tuple(itertools.starmap(WireHit, improvements.hits if hits is None else hits))
        part = LeaseReport(grant.lease, True, (WireInterval(grant.start, grant.count),), found, MS, "")
        self.do(self.core.on_lease_report(0, node, with_epoch(report(part, sequence=next(self.sequences)))))


def with_epoch(message):
    return replace(message, epoch=1)


def list_records(results):
    highest = itertools.accumulate(results.values(), max, initial=0)
    return [n for (n, result), before in zip(results.items(), highest, strict=False) if result > before]


@pytest.mark.parametrize("rule", [BEST, RECORDS])
@pytest.mark.parametrize("seed", range(40))
def test_any_order_of_reports_and_restarts_gives_the_plain_loops_result(rule, seed):
    rng = Random(seed)
    numbers = [*range(3, 120), *range(150, 231)]
    results = {n: rng.randrange(rng.choice([1, 4, 2 + n // rng.choice([1, 40])])) for n in numbers}
    play = Play(rule, results, copies=rng.choice([1, 1, 2]))
    held = []
    while play.core.ended is None:
        node = rng.choice("abcd")
        held += [(node, grant) for grant in play.lease(node)]
        if held and rng.random() < 0.6:
            play.search(*held.pop(rng.randrange(len(held))))
        if rng.random() < 0.4:
            play.save()
        if rng.random() < 0.03:
            play.restart()
            held.clear()
    play.save()
    assert play.core.ended.status == "complete"
    assert not [event for event in play.events if isinstance(event, WorkerAccused)]
    for hits in play.announced, play.saved_hits:
        if rule is RECORDS:
            assert [hit.n for hit in hits] == list_records(results)
        else:
            ranks = [(results[hit.n], -hit.n) for hit in hits]
            assert ranks == sorted(set(ranks)) and hits[-1].n == max(results, key=results.get)


def test_a_false_best_raises_no_floor():
    play = Play(BEST, {n: 1 + n % 7 for n in range(100)})
    play.search(A, *play.lease(A), hits=[Hit(3, (99).to_bytes(8))])
    (grant,) = play.lease(B)
    assert (grant.span, grant.floor, play.announced) == ((0, 10), b"", [])
    play.search(B, grant)
    assert play.lease(B)[0].floor == b"\7"


def test_a_record_waits_for_lower_integers_and_is_not_saved_as_done():
    play = Play(RECORDS, dict.fromkeys(range(30), 1) | {15: 2})
    (low,), (high,) = play.lease(A), play.lease(B)
    play.search(B, high)
    play.do(play.core.on_cancel(0, "interrupted"))
    (snapshot,) = [event for event in play.events if isinstance(event, JobSnapshot)]
    assert (low.start, play.announced, snapshot.done) == (0, [], ((11, 15), (16, 20)))


@pytest.mark.parametrize(("withheld", "status"), [(1, "complete"), (2, "failed")])
def test_a_cheat_that_is_caught_late_fails_the_job_only_if_it_has_hidden_a_record(withheld, status):
    play = Play(RECORDS, dict.fromkeys(range(40), 1) | {15: withheld, 25: 3})
    play.search(B, *play.lease(B))
    play.search(A, *play.lease(A), hits=[])
    play.search(B, *play.lease(B))
    play.search(A, *play.lease(A), hits=[Hit(33, b"false")])
    while play.core.ended is None:
        play.search(B, *play.lease(B))
    play.save()
    assert play.core.ended.status == status and (15 in play.saved_done) == (status == "complete")
    assert not is_worth_continuing(play.core.ended)


def test_a_record_waits_while_samples_may_still_catch_a_cheat():
    play = Play(RECORDS, dict.fromkeys(range(40), 1) | {5: 3, 15: 2})
    play.core.config = replace(play.config, verify=Method.SHARES)
    play.search(A, *play.lease(A), hits=[Hit(0, play.check(0))])
    play.search(B, *play.lease(B))
    play.do(play.core.on_tick(HOLD_NS))
    play.search(A, *play.lease(A), hits=[Hit(23, b"false")])
    play.do(play.core.on_tick(2 * HOLD_NS))
    assert play.announced == []
    play.search(B, *play.lease(B))
    for ticks in 3, 4:
        play.do(play.core.on_tick(ticks * HOLD_NS))
    assert [hit.n for hit in play.announced] == [0, 5] and play.core.ended is None


def test_a_cancelled_search_announces_the_records_that_wait_for_samples():
    play = Play(RECORDS, dict.fromkeys(range(40), 1))
    play.core.config = replace(play.config, verify=Method.SHARES)
    play.search(A, *play.lease(A))
    play.do(play.core.on_cancel(0, "timeout"))
    assert [hit.n for hit in play.announced] == [0] and play.core.ended.hits == 1


def test_a_worker_of_an_older_release_gets_no_lease():
    play = Play(BEST, {0: 1}, links=MEMBER._replace(ranks=lambda node: False))
    effects = play.core.on_lease_request(0, A, with_epoch(request()))
    assert sent(effects, JobClosed)[0].reason == f"this peer {NO_RANKING}" and emitted(effects, JobWarning)


def test_a_lower_integer_that_is_leased_later_wins_the_tie():
    play = Play(BEST, dict.fromkeys(range(20), 5))
    play.lease(A)
    play.search(B, *play.lease(B))
    play.do(play.core.on_lost(0, A))
    play.search(B, *play.lease(B))
    assert [hit.n for hit in play.announced] == [10, 0]


@pytest.mark.parametrize("ranking", ["best", "records"])
def test_each_lease_has_a_run_of_its_own_with_its_floor(ranking):
    bench = Bench(spec=JobSpec("k", b"", 0, ranking=ranking))
    bench.lease(LeaseGrant(0, 2, 1, floor=b"\1\0"), LeaseGrant(2, 2, 2, floor=b"\7"))
    keeps_all = ranking == "records"
    assert [run.bar for run in bench.out.values()] == [Bar(256, keeps_all), Bar(7, keeps_all)]
