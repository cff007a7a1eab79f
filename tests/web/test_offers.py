"""What `zlb web` offers to browsers, given the state of the jobs."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from tests.support.programs import observe
from zlb.browsers.offered_job import OfferedJob
from zlb.jobs.folder import JobFolder
from zlb.web import offers
from zlb.web.grid_link import TrackerPoll
from zlb.web.offers import ENDED_SHOWN, GridOffers
from zlb.web.snapshot import GridSnapshot

HASHES = Mock()


def row(job, state="running", kernel="md5", offered=None, ending="complete"):
    status = ending if state == "ended" else state
    standing = {"state": state, "status": status}
    return {"job": job, "name": "", "kernel": kernel, "offered": offered, "calls": None, **standing}


@pytest.fixture
def grid(tmp_path):
    node = SimpleNamespace(offers={}, offers_by_default=True)
    return SimpleNamespace(node=node, tracked=TrackerPoll(), target=SimpleNamespace(state_dir=tmp_path))


@pytest.fixture
def offer(grid):
    made = GridOffers(grid, HASHES, (), set())
    return lambda *rows: made.update(observe([]), GridSnapshot(jobs=list(rows))).works


def test_only_searches_that_were_offered_are_named_after_their_end(grid, offer):
    offer(row("shown", offered=True), row("withdrawn", offered=True), row("secret", offered=False))
    grid.node.offers["withdrawn"] = False
    (work,) = offer(*(row(job, "ended") for job in ("shown", "withdrawn", "secret")))
    assert (work.job.name, work.job.state, work.has_slices) == ("shown", "ended", False)
    (work,) = offer(row("shown", offered=True))
    assert work.lender is HASHES and work.has_slices


@pytest.mark.parametrize("ending", ["cancelled", "failed", "found", "complete"])
def test_visitors_learn_whether_a_search_has_ended_early(grid, offer, ending):
    grid.node.offers["a"] = True
    (work,) = offer(row("a", "ended", ending=ending))
    assert work.job.has_ended_early == (ending in ("cancelled", "failed"))


def test_only_the_owner_is_told_of_quorums(grid, caplog):
    grid.node.offers["a"] = True
    seen = observe([])._replace(jobs={"a": Mock()})
    (work,) = GridOffers(grid, HASHES, ["a"], set()).update(seen, GridSnapshot(jobs=[row("a")])).works
    assert work.job.obstacle == "their results could not be checked"
    assert "it is checked by quorum" in caplog.text


def test_the_owner_learns_that_a_named_offer_stays_withdrawn(grid, caplog):
    grid.node.offers["a"] = False
    assert not GridOffers(grid, HASHES, ["a"], set()).update(observe([]), GridSnapshot(jobs=[row("a")])).works
    assert "it was withdrawn on the dashboard" in caplog.text


def test_few_ended_searches_are_named(grid, offer):
    grid.node.offers = dict.fromkeys("abcdefg", True)
    works = offer(row("a"), *(row(job, "ended") for job in "bcdefg"))
    assert [work.job.name for work in works] == ["a", *"bcdefg"[-ENDED_SHOWN:]]


def test_tabs_follow_a_kernel_into_its_new_folder(grid, offer, monkeypatch):
    monkeypatch.setattr(JobFolder, "exists", lambda folder: True)
    monkeypatch.setattr(JobFolder, "read_record", lambda folder: Mock(keeper=""))
    monkeypatch.setattr(offers, "read_plan", Mock())
    monkeypatch.setattr(offers, "Relay", lambda folder: Mock(folder=folder, reported=OfferedJob("", "")))
    grid.node.offers["j-222222"] = True
    relays = []
    for folder in "r-222222", "r-222222", "r-333333":
        grid.tracked = TrackerPoll(jobs=[Mock(job="j-222222", kernel="sent:f", folder=folder)])
        (work,) = offer(row("j-222222", kernel="sent:f"))
        assert work.lender.folder.job == folder and work.job.own_code
        relays.append(work.lender)
    assert relays[0] is relays[1]


@pytest.mark.parametrize("by_default", [True, False])
def test_a_restarted_server_names_what_its_predecessor_had_offered(grid, by_default, monkeypatch):
    listed = set()
    GridOffers(grid, HASHES, (), listed).update(observe([]), GridSnapshot(jobs=[row("a", offered=True)]))
    grid.node.offers_by_default = by_default
    again = GridOffers(grid, HASHES, (), listed)
    again.update(observe([]), GridSnapshot())
    works = again.update(observe([]), GridSnapshot(jobs=[row("a", "ended"), row("secret", "ended")])).works
    assert [work.job.name for work in works] == ["a"] * by_default
    monkeypatch.setattr(offers, "FINDING_S", -1)
    again.update(observe([]), GridSnapshot())
    assert not listed


def test_the_owner_learns_that_a_named_job_stays_withdrawn(grid, caplog):
    grid.node.offers["a"] = False
    assert not GridOffers(grid, HASHES, ["a"], set()).update(observe([]), GridSnapshot(jobs=[row("a")])).works
    assert "browsers cannot join a: it was withdrawn" in caplog.text
