"""Searches that expect more hits than trackers keep."""

import pytest

from zlb.core.work import StopRule
from zlb.membership.grid_target import GridTarget
from zlb.search.request import SearchRequest
from zlb.search.start import open_search

DETACHED = "--tracker", "ipc://t", "--detach"
TOO_MANY = "but trackers keep at most 100,000"


@pytest.mark.parametrize(
    "words", ["-r :2**40 --all", "-r :2**40 --all --dry-run", "-r :2**40 --count 100001"]
)
def test_a_detached_search_that_cannot_finish_gets_a_warning(submit, tracked, caplog, words):
    answer = submit(*DETACHED, "-d", "20", *words.split())
    assert answer.exit_code == 0 and caplog.text.count(TOO_MANY) == 1
    assert bool(tracked.registry.jobs) == ("--dry-run" not in words)


@pytest.mark.parametrize(
    "words",
    [
        "-d 20 -r :2**40 --first",
        "-d 20 -r :2**40 --lowest",
        "-d 20 -r :2**40 --count 100000",
        "-d 20 -r :2**36 --count 200000",
        "-d 20 -r :2**36 --all",
        "--algo sleep -r :2**40 --all",
    ],
)
def test_a_detached_search_that_can_finish_is_accepted(submit, tracked, caplog, words):
    assert submit(*DETACHED, *words.split()).stdout.strip() in tracked.registry.jobs
    assert TOO_MANY not in caplog.text


def test_a_deadline_may_come_before_the_limit(submit, tracked, caplog):
    answer = submit(*DETACHED, "-d", "20", "-r", ":2**40", "--all", "--deadline", "1s", "-v")
    assert answer.exit_code == 0 and caplog.text.count(TOO_MANY) == 1


@pytest.mark.parametrize("trackers", [(), ("ipc://t",)])
def test_a_program_that_may_stop_reading_is_only_warned(tmp_path, tracked, caplog, trackers):
    target = GridTarget(tmp_path, 1, trackers=trackers)
    request = SearchRequest.create(target, "sha256", {"difficulty": 20}, ((0, 2**40),), StopRule.ALL)
    with open_search(request):
        assert ("expects 1,048,576 hits" in caplog.text) == bool(trackers)
