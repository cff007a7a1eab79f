"""Puzzles that 0.7.0 cannot run never reach its peers, and are refused by name if there is no other."""

from hashlib import md5

import pytest

from tests.compat.releases import CURRENT, RELEASE_0_7, open_releases
from tests.modes.puzzles import DrawnPuzzle
from zlb.wire.puzzle_support import NEEDS_UPGRADE

pytestmark = pytest.mark.slow
PLANTED = [5, 400_000, 675_999]
PUZZLE = DrawnPuzzle("md5", ("hex", "md5"), ("?u", "?l", "-", "?d", "?d", "?d")).plant(PLANTED)


@pytest.fixture
def old_and_new(tmp_path_factory):
    with open_releases(tmp_path_factory) as releases:
        yield releases.install(RELEASE_0_7), releases.install(CURRENT)


def list_hits(answer):
    return sorted(int(line.split()[0]) for line in answer.out.splitlines())


def test_an_older_peer_gets_no_lease(old_and_new, tmp_path):
    old, new = old_and_new
    command = "submit", *PUZZLE.options, "-v", "--peer", old.serve("peer").endpoint
    assert f"{NEEDS_UPGRADE}: upgrade " in new.run(*command, code=6).err
    certificate = str(tmp_path / "certificate")
    answer = new.run(*command, "--peer", new.serve("peer").endpoint, "--certificate", certificate)
    assert list_hits(answer) == PLANTED and "failed on" not in answer.err
    new.run("verify", certificate)


def test_a_job_waits_for_a_coordinator_that_can_run_it(old_and_new):
    old, new = old_and_new
    tracker = "--tracker", new.serve("tracker").endpoint
    old.serve("peer", *tracker)
    new.run("submit", "-d", "8", *tracker)
    job = new.run("submit", *PUZZLE.options, *tracker, "--detach").out.strip()
    new.serve("peer", *tracker)
    assert list_hits(new.run("wait", job, *tracker)) == PLANTED


def test_an_older_coordinator_of_an_older_tracker_refuses_it(old_and_new):
    old, new = old_and_new
    tracker = "--tracker", old.serve("tracker").endpoint
    old.serve("peer", *tracker)
    assert NEEDS_UPGRADE in new.run("submit", *PUZZLE.options, *tracker, code=6).err


@pytest.mark.nightly
def test_a_word_search_skips_an_older_peer(tmp_path_factory, tmp_path):
    words = tmp_path / "words"
    words.write_text("".join(f"w{line}\n" for line in range(1, 201)))
    digests = [f"--digest={md5(word).hexdigest()}" for word in (b"w1", b"w200")]
    with open_releases(tmp_path_factory) as releases:
        old, new = releases.install(RELEASE_0_7, "desk"), releases.install(CURRENT, "desk")
        command = "submit", "--algo=md5", f"--words={words}", *digests, "--peer", old.serve("peer").endpoint
        assert NEEDS_UPGRADE in new.run(*command, code=6).err
        assert list_hits(new.run(*command, "--peer", new.serve("peer").endpoint)) == [1, 200]
