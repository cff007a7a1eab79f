"""`--halt` ends a resumed run where it ends an undisturbed one."""

from pathlib import Path

import pytest

from tests.support.waiting import wait_until
from zlb.jobs.folder import JobFolder
from zlb.maps.halting import parse_halt
from zlb.maps.result_iterator import CallOutcome
from zlb.maps.stored_turns import take_turns

pytestmark = pytest.mark.slow


@pytest.mark.sampled(3)
@pytest.mark.parametrize("is_detached", [False, True])
@pytest.mark.parametrize(
    ("rule", "codes", "repeated"),
    [("now,success=1", "00", ""), ("soon,success=1", "10", "1"), ("soon,success=50%", "0100", "2")],
)
def test_stored_successes_count_in_their_turn(desk, is_detached, rule, codes, repeated):
    words = "-j1", "--checkpoint", "c.db", "--halt", rule, "printf {#} >>ran; exit {}", ":::", *codes
    desk("run", *words)
    Path("ran").write_text("")
    if is_detached:
        desk("run", "--detach", *words)
        ended = desk("wait")
    else:
        ended = desk("run", *words)
    assert Path("ran").read_text() == repeated and "stopped by --halt" in ended.err


def test_a_run_with_too_few_successes_fails_each_time(desk):
    words = "--checkpoint", "c.db", "--halt", "soon,success=2", "exit {}", ":::", "0", "1"
    for _ in range(2):
        assert "--halt" not in desk("run", *words, code=6).err


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("rule", "codes", "exit_code"), [("soon,fail=50%", "101111", 6), ("soon,success=3", "100000", 0)]
)
def test_a_new_runner_goes_on_counting(desk, rule, codes, exit_code):
    command = "test {#} -lt 3 -o -e go || sleep 600; echo {#}; exit {}"
    job = desk("run", "--detach", "-j1", "--halt", rule, command, ":::", *codes).out.strip()
    folder = JobFolder.locate(desk.state_dir, job)
    wait_until(lambda: len(desk("result", job, code=4).out.split()) == 2)
    for runner in desk.list_runners():
        runner.kill()
    wait_until(lambda: "nothing runs it" in folder.read_summary().detail)
    Path("go").touch()
    assert desk("wait", job, code=exit_code).out.split() == list("1234")


def test_stored_output_behind_the_halt_is_printed_in_no_mode(desk):
    words = "-j1", "--checkpoint", "c.db", "echo {#}; exit {}", ":::", "0", "1", "00"
    desk("run", *words, code=6)
    assert desk("run", "--halt", "1", *words, code=6).out == "1\n2\n"
    desk("run", "--detach", "--halt", "1", *words)
    assert desk("wait", code=6).out == "1\n2\n"


@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    ("rule", "arrivals", "reported"),
    [
        ("soon,fail=1", "0:stored 2:stored 1:failed", [0, 1]),
        ("soon,fail=1", "1:stored 3:stored 0:failed 2:done", [0, 1, 2]),
        ("soon,fail=50%", "1:stored 3:stored 0:failed 2:failed", [0, 1, 2]),
        ("now,success=1", "0:stored 1:stored", [0]),
        ("now,success=50%", "0:stored 1:stored 2:stored", [0, 1]),
        ("now,success=1", "2:stored 3:stored", [2]),
    ],
)
def test_stored_results_are_reported_as_far_as_the_run_has_come(rule, arrivals, reported):
    outcomes = []
    for arrival in arrivals.split():
        number, how = arrival.split(":")
        error = OSError() if how == "failed" else None
        outcomes.append((int(number), CallOutcome(int(number), None, error, "", how == "stored")))
    assert [number for number, _ in take_turns(outcomes, parse_halt(rule), total=4)] == reported


def test_a_stored_result_in_its_turn_does_not_wait_for_the_next_item():
    outcomes = iter([(number, CallOutcome(number, None, None, "", number == 0)) for number in range(2)])
    assert next(take_turns(outcomes, parse_halt("1"), total=2))[0] == 0
    assert len(list(outcomes)) == 1
