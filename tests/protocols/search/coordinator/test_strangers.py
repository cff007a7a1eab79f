"""No unchecked stranger decides a search: volunteers need a second machine, and all work of a cheat is repeated."""

import itertools
import random

import pytest
from msgspec.structs import replace

from tests.support.coordinators import CONFIG, digest, emitted, lease, part, report
from tests.support.link_facts import MEMBER
from zlb.core.config import Method
from zlb.core.events import HitEvent, JobSnapshot, WorkerAccused
from zlb.core.ids import NO_LEASE
from zlb.core.interval_set import IntervalSet
from zlb.core.limits import UNVERIFIED_LEASES_MAX
from zlb.core.work import Oracle, SearchJob, StopRule
from zlb.protocols.search.coordinator import settled_work
from zlb.protocols.search.coordinator.checkpoints import ResumedState
from zlb.protocols.search.coordinator.coordinator import Coordinator
from zlb.protocols.search.verification.credit import OTHERS, list_authors

OWN, HONEST, SECOND, LAZY, LAZY_TWIN = "own.o.p", "vol.h.p", "vol.s.p", "vol.l.p1", "vol.l.p2"
UNCHECKED = replace(CONFIG, verify=Method.NONE)
CONFIRMING = replace(UNCHECKED, confirms_volunteers=True)
QUORUM = replace(CONFIG, verify=Method.QUORUM, copies=2)


class Search:
    """A coordinator, and workers that search one lease at a time."""

    def __init__(self, config, size=100, resumed=ResumedState(), epoch=0, check=digest):  # noqa: B008
        job = SearchJob("j", "k", b"\x80", ((0, size),), StopRule.ALL, 0)
        links = MEMBER._replace(is_volunteer=lambda node: node.startswith("vol."))
        self.core = Coordinator(
            "me",
            1,
            job,
            Oracle(check),
            config,
            random.Random(1),
            epoch,
            resumed,
            links=links,
            emits_snapshots=True,
        )
        self.effects = self.core.on_start(0)
        self._numbers = itertools.count(1)

    def take(self, node):
        if self.core.ended or self.core.supervisor.is_banned(node) or self.core.supervisor.bans.covers(node):
            return None
        return next(iter(lease(self.core, node, next(self._numbers))), None)

    def answer(self, node, taken, hits=None):
        message = report(part(*taken, ended=True, hits=hits), sequence=next(self._numbers))
        self.effects += self.core.on_lease_report(0, node, replace(message, epoch=self.core.epoch))
        self.core.ledger.check()

    def work(self, node, hits=None) -> bool:
        if taken := self.take(node):
            self.answer(node, taken, hits)
        return taken is not None

    def catch(self, node):
        self.effects += self.core.on_caught(0, node, "lied")
        self.core.ledger.check()

    @property
    def hits(self) -> list[int]:
        return sorted(hit.n for event in emitted(self.effects, HitEvent) for hit in event.hits)


@pytest.mark.parametrize("seed", range(40))
def test_a_lazy_machine_hides_no_hit_in_any_order(seed):
    rng, size = random.Random(seed), 300
    search = Search(replace(CONFIRMING, chunk_count=rng.choice((1, 3, 10))), size)
    nodes = [LAZY, LAZY_TWIN, *rng.choice(([OWN], [HONEST, SECOND], [OWN, HONEST]))]
    laziness, held = rng.choice((0.02, 0.3, 1)), []
    for _ in range(100 * size):
        if rng.random() < 0.5 and (taken := search.take(node := rng.choice(nodes))):
            held.append((node, taken))
        elif held:
            node, taken = held.pop(rng.randrange(len(held)))
            search.answer(node, taken, [] if node in (LAZY, LAZY_TWIN) and rng.random() < laziness else None)
        if search.core.ended:
            break
    assert (search.core.ended.status, search.hits) == ("complete", list(range(0, size, 7)))
    assert {event.node for event in emitted(search.effects, WorkerAccused)} <= {LAZY, LAZY_TWIN}


def test_a_trusted_machine_searches_each_integer_once():
    search = Search(CONFIRMING)
    while search.work(OWN):
        pass
    assert (search.core.ended.status, search.core.ended.tested) == ("complete", 100)


def test_one_volunteers_machine_completes_nothing():
    search = Search(CONFIRMING)
    while search.work(LAZY) or search.work(LAZY_TWIN):
        pass
    assert not search.core.ledger.done
    assert "needs a second machine" in search.core.ledger.explain_wait([LAZY, LAZY_TWIN])


def test_a_trusted_backup_finishes_a_silent_volunteers_lease():
    search = Search(CONFIRMING, 10)
    ledger = search.core.ledger
    held = ledger.leases[search.take(LAZY)[0]]
    backup = ledger.back_up(held, OWN, 0)
    assert ledger.report(backup, [(0, 10)], [0, 7]).done == [(0, 10)]
    ledger.check()


@pytest.mark.parametrize(("node", "done"), [(OWN, 20), (LAZY, 0)])
def test_only_a_trusted_machines_work_for_an_earlier_coordinator_counts(node, done):
    search = Search(CONFIRMING, epoch=2)
    search.answer(node, (NO_LEASE, 0, 20))
    assert (search.core.ledger.done.measure, len(search.hits)) == (done, 3 if done else 0)


@pytest.mark.parametrize("is_forgotten", [False, True])
def test_all_work_of_a_caught_machine_is_repeated_and_each_hit_reported_once(is_forgotten):
    leases = 2 * UNVERIFIED_LEASES_MAX
    search = Search(UNCHECKED, size := 30 * leases)
    for number in range(leases):
        search.work(LAZY, [] if number % 2 else None)
        search.work(OWN)
    if is_forgotten:
        search.core.supervisor.add_neighbour(OWN)
        assert search.core.supervisor._forget_absent()
    search.catch(LAZY_TWIN)
    assert [event.again for event in emitted(search.effects, WorkerAccused)] == [10 * leases]
    while search.work(OWN):
        pass
    assert (search.core.ended.status, search.hits) == ("complete", list(range(0, size, 7)))


@pytest.mark.parametrize("config", [CONFIRMING, QUORUM])
def test_what_two_caught_machines_have_agreed_on_is_repeated(config):
    search = Search(config)
    search.work(LAZY, [])
    search.work(SECOND, [])
    assert search.core.ledger.done.measure == 10
    search.catch(SECOND)
    search.catch(LAZY)
    assert not search.core.ledger.done


@pytest.mark.parametrize(
    ("authors", "fails"), [(None, True), ((LAZY_TWIN, OWN), True), ((HONEST, OWN), False)]
)
def test_a_search_fails_and_gives_up_what_a_cheat_may_have_searched_before_a_restart(authors, fails):
    search = Search(UNCHECKED, resumed=ResumedState(((0, 50),), authors=authors))
    search.work(OWN)
    search.catch(LAZY)
    snapshot = emitted(search.effects, JobSnapshot)[-1]
    assert (search.core.ended is not None and search.core.ended.status == "failed") == fails
    assert snapshot.done == (((50, 60),) if fails else ((0, 60),))
    assert snapshot.authors == ((OWN,) if fails else (OWN, HONEST))


def test_snapshots_name_the_authors_that_a_successor_needs():
    first = Search(UNCHECKED)
    for worker in LAZY, OWN, LAZY:
        first.work(worker)
    first.catch(SECOND)
    snapshots = emitted(first.effects, JobSnapshot)
    authored = tuple(row for snapshot in snapshots for row in snapshot.authored)
    assert authored == ((LAZY, 0, 10), (OWN, 10, 20), (LAZY, 20, 30))
    search = Search(UNCHECKED, resumed=ResumedState(snapshots[-1].done, authored=authored))
    search.catch(LAZY_TWIN)
    assert search.core.ended is None and list(search.core.ledger.done) == [(10, 20)]
    search.core.ledger.check()


def test_a_cheats_integers_above_the_lowest_hit_are_not_repeated():
    search = Search(UNCHECKED)
    search.work(LAZY)
    ledger = search.core.ledger
    ledger.forget(LAZY)
    ledger.truncate(4)
    assert list(ledger.reject(LAZY).spans) == [(0, 4)]
    ledger.check()


def test_a_search_fails_if_a_cheats_ranges_had_no_room(monkeypatch):
    monkeypatch.setattr(settled_work, "SETTLED_ENTRIES_MAX", 5)
    search = Search(UNCHECKED, 10_000)
    for _ in range(2 * UNVERIFIED_LEASES_MAX):
        search.work(LAZY, [])
        search.work(OWN)
    search.catch(LAZY)
    skipped = IntervalSet((start, start + 10) for start in range(0, 40 * UNVERIFIED_LEASES_MAX, 20))
    assert search.core.ended.status == "failed"
    assert not skipped.take_out(search.core.ledger.done)


@pytest.mark.parametrize(
    ("credit", "authors"),
    [({OWN: 6, LAZY: 4, HONEST: 0}, (OWN, LAZY)), ({OWN: 9}, None), ({OWN: 6, OTHERS: 4}, None)],
)
def test_credit_names_the_authors_only_if_it_accounts_for_all_integers(credit, authors):
    assert list_authors(credit, 10) == authors
