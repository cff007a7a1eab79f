"""What a search's summary and status say of browsers."""

from pathlib import Path

import pytest

from zlb.cli.output.job_report import summarise
from zlb.core.events import JobEnded, WorkerView
from zlb.core.work import StopRule
from zlb.membership.grid_target import GridTarget
from zlb.search.request import SearchRequest

REPEATED = "this machine has repeated the rest to confirm it"


@pytest.fixture
def lent():
    request = SearchRequest.create(GridTarget(Path(), 1), "sleep", {}, ((0, 1000),), StopRule.ALL)
    return request.with_options(lends=True, confirms_volunteers=True)


def list_lines(request, done=100, **facts):
    workers = WorkerView("home", 60, 1, 0, 60), WorkerView("browser-1", 40, 1, 0, 40)
    ended = JobEnded("j", "cancelled", "", 0, done, 100, 0, 1, workers, **facts)
    return summarise(request, ended)[1:]


@pytest.mark.parametrize(
    ("repeated", "words"),
    [
        (40, f"but saved 0 %: {REPEATED}"),
        (10, f"but saved 30.0 %: {REPEATED}"),
        (0, "and have confirmed each other's results"),
    ],
)
def test_browsers_save_what_home_has_not_repeated(lent, repeated, words):
    assert list_lines(lent, repeated_here=repeated)[-1] == f"browsers did 40.0 % of the work, {words}"


@pytest.mark.parametrize(("earlier", "total"), [(0, []), (60, ["browsers did 25.0 % of all runs"])])
def test_the_shares_of_a_resumed_run_have_one_base(lent, earlier, total):
    resumed = lent._replace(checkpoint=Path("saved"))
    assert list_lines(resumed, done=400, repeated_here=10, by_earlier_browsers=earlier) == [
        "this run was done by home 60.0 %, browser-1 40.0 %",
        f"browsers did 40.0 % of this run, but saved 30.0 %: {REPEATED}",
        *total,
    ]


def test_a_detached_search_claims_no_saving_that_it_does_not_know(lent):
    held = lent._replace(job=lent.job._replace(kernel="sent:f"))
    assert list_lines(held)[-1] == (
        "browsers did 40.0 % of the work, but saved only what two of them have confirmed to each other: "
        "its keeper has repeated the rest"
    )
