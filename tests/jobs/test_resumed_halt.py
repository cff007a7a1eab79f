"""`--halt` ends a resumed run where it ends an undisturbed one."""

from pathlib import Path

import pytest

from tests.support.waiting import wait_until
from zlb.jobs.folder import JobFolder

pytestmark = pytest.mark.slow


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
