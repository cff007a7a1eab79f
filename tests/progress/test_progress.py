"""The tally of a program's calls, and the bars that show it."""

import os
import re
import sys
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import msgspec
import pytest

from tests.support.programs import on_terminal, read_until
from zlb import Grid
from zlb.calls.client.tally import IDLE_TALLIES_MAX, CallTally, ProgramTallies
from zlb.calls.exchange.messages import ERROR_BYTES_MAX
from zlb.calls.worker.replies import shorten_traceback
from zlb.core.call_progress import CallProgress, ProgramProgress, summarize_traceback
from zlb.core.limits import PROGRESS_JOBS_MAX, SECOND, TIMELINE_PEERS_MAX, TRACEBACK_BYTES_MAX
from zlb.progress import notebook_bar


@pytest.fixture
def clock():
    return SimpleNamespace(now=0)


@pytest.fixture
def tally(clock):
    return CallTally("f", 10_000, clock=lambda: clock.now)


def run_for(tally, clock, steps, step_s, calls):
    for _ in range(steps):
        clock.now += step_s * SECOND
        tally.add(calls, "p")
        progress = tally.read()
    return progress


def test_the_rate_is_recent_and_leaves_out_resumed_results(tally, clock):
    clock.now = 50 * SECOND
    tally.add_resumed(4000)
    assert run_for(tally, clock, 2, 1, 100).per_s == 100
    progress = run_for(tally, clock, 20, 1, 10)
    assert (progress.done, progress.resumed, progress.per_s, progress.eta_s) == (4400, 4000, 10, 560)


def test_calls_that_take_an_hour_have_a_rate_between_their_ends(tally, clock):
    run_for(tally, clock, 9, 3600, 1)
    clock.now += 3600 * SECOND
    assert "0.9 /h" in tally.read().list_facts()


def test_the_timeline_is_bounded_and_loses_no_call(tally, clock):
    for number in range(5000):
        clock.now += 7 * SECOND
        tally.add(2, f"p{number % 50}", number % 2, "\udcff" * 9999)
    progress = msgspec.msgpack.decode(msgspec.msgpack.encode(tally.read()), type=CallProgress)
    assert (progress.peers, len(progress.timeline)) == (50, TIMELINE_PEERS_MAX + 1)
    assert sum(sum(row.calls) for row in progress.timeline) == 10_000
    assert sum(sum(row.failed) for row in progress.timeline) == progress.failed == 2500
    assert len(progress.timeline[0].calls) == clock.now // progress.column_ns + 1 > 30
    assert max(progress.timeline[0].calls) <= 6


def test_submitted_calls_of_one_function_are_one_job():
    tallies = ProgramTallies()

    def describe():
        return [(job.name, job.state, job.done, job.total) for job in tallies.report().jobs]

    assert tallies.report() is None
    tallies.add_call("f").add(1, "p")
    assert describe() == [("f", "complete", 1, 1)]
    assert tallies.report() is tallies.report()
    cancelled = tallies.add_call("f")
    assert describe() == [("f", "running", 1, 2)]
    cancelled.expect(-1)
    assert describe() == [("f", "complete", 1, 1)] and tallies.report().sequence == 3


def test_a_long_map_stays_in_the_report_beside_many_short_ones():
    tallies = ProgramTallies()
    tallies.add_map("long", None)
    for number in range(5 * IDLE_TALLIES_MAX):
        tallies.add_map(str(number), 0).finish(is_complete=True)
    report = msgspec.msgpack.decode(msgspec.msgpack.encode(tallies.report()), type=ProgramProgress)
    assert (report.jobs[0].name, report.jobs[-1].name, len(report.jobs)) == (
        "long",
        str(number),
        PROGRESS_JOBS_MAX,
    )


@pytest.mark.parametrize(
    ("frames", "message"), [(1, "x"), (500, "x"), (1, "x" * 9999), (500, "x\n" * 9999)], ids=range(4)
)
def test_a_shortened_traceback_keeps_the_last_frame_and_the_exception(frames, message):
    frame = '  File "a.py", line 1, in {}\n    pass\n'
    text = f"Traceback:\n{frame.format('outer') * frames}{frame.format('inner')}KeyError: {message}\n"
    short = shorten_traceback(text).decode()
    assert "in inner" in short and summarize_traceback(short).startswith("KeyError: x")
    assert len(short) <= ERROR_BYTES_MAX == TRACEBACK_BYTES_MAX


def test_a_log_gets_a_last_line_before_the_program_goes_on(capsys, tmp_path):
    def last_line():
        return capsys.readouterr().err.splitlines()[-1]

    options = {"checkpoint": tmp_path / "a.db", "return_exceptions": True}
    with ThreadPoolExecutor(1) as engine, Grid(engine=engine) as grid:
        list(grid.map(int, "12x", progress=True, **options))
        assert last_line().startswith("int: 3/3 (100 %), 1 failed, in ")
        list(grid.map(int, iter("12x4"), progress="a\x1bb", **options))
        assert re.fullmatch(r"a\\x1bb: 4/4 \(100 %\), 1 failed, in .*, 2 resumed", last_line())
        with pytest.raises(ValueError, match="invalid literal"):
            list(grid.map(int, "x" + "1" * 99_999, progress=True, buffersize=1))
        assert "1 failed, stopped after" in last_line()
        assert not list(grid.map(int, "", progress=True)) and last_line().startswith("int: 0 done, in ")
        with pytest.raises(TypeError, match="progress must be"):
            grid.map(int, "1", progress=print)
        list(grid.map(int, "1"))
    assert not capsys.readouterr().err


def test_a_notebook_gets_one_bar_that_is_updated(monkeypatch):
    shown = []

    def display(html, display_id):
        shown.append([html])
        return SimpleNamespace(update=shown[-1].append)

    monkeypatch.setattr(notebook_bar, "is_notebook", lambda: True)
    monkeypatch.setitem(sys.modules, "IPython.display", SimpleNamespace(HTML=str, display=display))
    with ThreadPoolExecutor(1) as engine, Grid(engine=engine) as grid:
        list(grid.map(abs, range(5), progress="<b>"))
    ((first, *_, last),) = shown
    assert "value=0.0000" in first and "&lt;b&gt;" in last and "5/5 (100 %)" in last


PRINTING = """
import sys, time, zlb
def work(number):
    print("call", number)
    time.sleep(0.1)
    return 1 / number
original = sys.stdout
with zlb.Grid(1) as grid:
    for _ in grid.map(work, range(6), progress=True, return_exceptions=True):
        print("mine")
        sys.stdout.buffer.write(b"bytes\\n")
print("restored", sys.stdout is original, end=".")
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="needs a pseudo-terminal")
def test_output_scrolls_above_the_bar():
    with on_terminal(["-c", PRINTING], os.environ) as (_, terminal):
        received = read_until(terminal, "restored True.")
    lines = []
    for line in re.sub(r"\x1b\[[\d;]*m", "", received).split("\n"):
        visible = ""
        for part in line.split("\r"):
            visible = part + visible[len(part) :]
        lines.append(visible.rstrip())
    (bar,) = [line for line in lines if "work" in line]
    assert "0/6" in received and re.fullmatch(r"work ━+ 6/6 \(100 %\), 1 failed, in .*/s", bar)
    words = re.findall(r"call \d|mine|bytes|.", "".join(line for line in lines[:-1] if line != bar))
    assert sorted(words) == sorted([*(f"call {n}" for n in range(6)), *["mine", "bytes"] * 6])
