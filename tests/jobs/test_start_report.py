"""What a submitter concludes from the first moments of its job."""

import itertools
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from tests.sim_harness.jobs import FIRST
from zlb.core.call_progress import TimelineRow
from zlb.core.ids import find_machine
from zlb.core.job_phase import Complete, Waiting
from zlb.core.job_summary import RunningItem
from zlb.jobs.submitter import start_report
from zlb.jobs.submitter.start_report import JobStart
from zlb.wire.call_batches import INSTALLING

HERE, THERE = "laptop.aaaaaaaaaaaaaaaa.p-1", "desk.bbbbbbbbbbbbbbbb.p-1"


def seen(running=(), succeeded=(), failed=()):
    rows = [TimelineRow(peer, (1,), (int(peer in failed),)) for peer in (*succeeded, *failed)]
    items = [RunningItem(number, "", 0, peer=peer) for number, peer in enumerate(running)]
    return replace(
        FIRST,
        running=items,
        progress=replace(FIRST.progress, done=len(rows), failed=len(failed), timeline=rows),
    )


PREPARING = FIRST.in_phase(Waiting("machine", f"calls are waiting for desk: {INSTALLING}"))
CASES = {
    "both run": ([seen([HERE, THERE])], JobStart.STARTED),
    "the other is slower": ([seen([THERE], succeeded=[HERE])], JobStart.STARTED),
    "the other lacks the program": ([seen([HERE, THERE])] * 20 + [seen([HERE])], JobStart.ONLY_HERE),
    "the other fails": ([seen(succeeded=[HERE], failed=[THERE])], JobStart.ONLY_HERE),
    "keeper of 0.4.0": ([seen([""])], JobStart.STARTED),
    "no machine fits": ([FIRST.in_phase(Waiting("machine", "no GPU")), seen([THERE])], JobStart.UNCONFIRMED),
    "the runner starts": ([FIRST.in_phase(Waiting("runner")), seen([THERE])], JobStart.STARTED),
    "a short installation": ([PREPARING] * 20 + [seen([THERE])], JobStart.STARTED),
    "a long installation": ([PREPARING], JobStart.UNCONFIRMED),
    "nothing happens": ([FIRST], JobStart.UNCONFIRMED),
    "all has failed": ([seen(failed=[THERE]).in_phase(Complete())], JobStart.FAILED),
    "all fails so far": ([seen(failed=[THERE])], JobStart.FAILED),
    "all is done": ([seen(succeeded=[HERE]).in_phase(Complete())], JobStart.ENDED),
}


@pytest.mark.parametrize(("summaries", "expected"), CASES.values(), ids=CASES)
def test_submitter_may_leave_only_if_another_machine_runs_the_items(monkeypatch, summaries, expected):
    monkeypatch.setattr(start_report, "time", Mock(monotonic=itertools.count(0, 0.1).__next__))
    replies = itertools.chain(summaries, itertools.repeat(summaries[-1]))
    assert start_report.follow_start(replies.__next__, find_machine(HERE)) is expected
