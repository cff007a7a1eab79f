"""`zlb run` as a process. See tests/commands for what command lines mean, and where they run."""

import json
import lzma
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import psutil
import pytest

from tests.support.nodes import RunningNode
from tests.support.processes import BEGUN_S
from tests.support.skips import needs_programs

DEADLINE_S = 60
RUN = sys.executable, "-m", "zlb", "run"
slow = pytest.mark.slow


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch, state_dir):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("ZLB_STATE_DIR", state_dir)


def run(*words, stdin=b"", code=0):
    ended = subprocess.run([*RUN, *words], input=stdin, capture_output=True, timeout=DEADLINE_S, check=False)
    assert ended.returncode == code, ended.stderr
    return os.fsdecode(ended.stdout), os.fsdecode(ended.stderr)


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["", ":::", "a"], "no command was given"),
        (["echo {2}", ":::", "a"], "{2} needs 2 lists"),
        (["echo '{}", ":::", "a"], "lacks a closing '"),
        (["echo", "::::", "missing"], "missing: No such file"),
        (["--send", "missing", "echo", ":::", "a"], "cannot send 'missing'"),
        (["--return", "/dev/null/{}", "echo", ":::", "a"], "is not a directory"),
        (["--workdir", ".", "--send", ".", "echo", ":::", "a"], "cannot be combined with --send"),
        (["--env", "NOT_EXPORTED", "echo", ":::", "a"], "needs an exported variable"),
        (["--header", ":", "echo {nmae}", ":::", "name", "a"], "{nmae} is not a column"),
        (["--line-buffer", "--json", "echo", ":::", "a"], "cannot be combined"),
        (["--wait", "soon", "echo", ":::", "a"], "is not a duration"),
        (["--if-changed", "reuse", "echo", ":::", "a"], "needs --checkpoint"),
        (["-0", "echo", ":::", "a"], "-0 is for items on stdin"),
    ],
)
def test_mistakes_are_usage_errors(words, message):
    from click.testing import CliRunner

    from zlb.cli.commands.run import run as command

    result = CliRunner().invoke(command, words)
    assert (result.exit_code, message in result.output) == (2, True)


@slow
def test_failures_are_listed_and_only_they_run_again():
    words = (
        "-k",
        "--checkpoint",
        "run.db",
        "echo {} >> log; echo out {}; test -e ok -o {} = a || exit 3",
        ":::",
        *"abc",
    )
    out, err = run(*words, code=6)
    assert out == "out a\nout b\nout c\n"
    assert "2 of 3 items failed" in err and "exit 3: exit code 3, on this machine" in err
    Path("ok").touch()
    *items, done = map(json.loads, run("--json", *words)[0].splitlines())
    assert [(item["item"], item["resumed"], item["stdout"]) for item in items] == [
        ([name], name == "a", f"out {name}\n") for name in "abc"
    ]
    counts = {"succeeded": 3, "failed": 0, "resumed": 1, "repeated": 0, "lost_s": 0}
    assert done.pop("job").startswith("r-")
    assert done == {"event": "done", "status": "complete", "halted": False, **counts}
    assert sorted(Path("log").read_text().split()) == [*"abbcc"]
    assert "--if-changed restart" in run("--checkpoint", "run.db", "echo", ":::", "a", code=2)[1]


@slow
def test_retries_count_all_tries_of_failures_and_timeouts():
    command = "echo {} >> log; case {} in fail) exit 1;; hang) echo so far; sleep 600;; esac"
    out, err = run("--retries", "2", f"--timeout={BEGUN_S}", command, ":::", "good", "fail", "hang", code=6)
    assert sorted(Path("log").read_text().split()) == ["fail", "fail", "good", "hang", "hang"]
    assert "killed by --timeout" in err and out == "so far\n"


@slow
def test_a_command_that_fits_no_machine_is_not_said_to_have_run():
    err = run("--cores", "500", "echo", ":::", "a", code=6)[1]
    assert "echo a: the command was not run: " in err and ", on this machine" not in err


@slow
@needs_programs("xz")
def test_files_are_sent_and_returned_and_a_peer_without_the_program_passes_its_items_on(monkeypatch, request):
    names = ["a [1].log", "deep/b.log", *(f"{n}.log" for n in range(6))]
    Path("deep").mkdir()
    for name in names:
        Path(name).write_text(name * 99)
    options = "peer", "--listen", "tcp://127.0.0.1:*", "--nice", "0", "--slots", "1"
    with monkeypatch.context() as patch:
        patch.setenv("PATH", "/nowhere")
        request.addfinalizer((bare := RunningNode(*options, "--state-dir", "another")).end)
    words = "--json", "--peer", bare.endpoint, "--send", "{}", "--return", "{}.xz", "xz", ":::"
    assert "xz: command not found, on " in run(*words, names[0])[1]
    request.addfinalizer((able := RunningNode(*options, "--peer", bare.endpoint)).end)
    out, err = run(*words[:3], "--peer", able.endpoint, *words[3:], *names, "missing", code=6)
    assert {item["peer"] for item in map(json.loads, out.splitlines()[:-1])} == {able.node}
    assert "1 of 9 items failed" in err and "cannot send 'missing'" in err
    assert all(lzma.decompress(Path(f"{name}.xz").read_bytes()) == Path(name).read_bytes() for name in names)


@slow
def test_a_command_that_does_not_write_its_file_has_failed():
    assert "did not write a.out" in run("--return", "{}.out", "true", ":::", "a", code=6)[1]


@slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_stops_whole_process_trees(number):
    command = "timeout 600 sh -c 'trap \"\" INT; echo $$ > pid.new; mv pid.new pid; exec sleep 600' {}; true"
    with subprocess.Popen([*RUN, command, ":::", "a"]) as process:
        deadline = time.monotonic() + DEADLINE_S
        while not Path("pid").exists():
            assert time.monotonic() < deadline
            time.sleep(0.01)
        sleeper = psutil.Process(int(Path("pid").read_text()))
        process.send_signal(number)
        assert process.wait(DEADLINE_S) == 130
    assert not psutil.wait_procs([sleeper], DEADLINE_S)[1] or sleeper.status() == psutil.STATUS_ZOMBIE
