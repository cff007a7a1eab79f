"""`zlb run`, beside GNU parallel where that has a convention."""

import json
import lzma
import os
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

import psutil
import pytest

from tests.support.nodes import RunningNode
from zlb.calls.commands.execution import CommandFailed
from zlb.calls.commands.items import make_plan, read_items
from zlb.core.text_input import InputError

DEADLINE_S = 60
RUN = sys.executable, "-m", "zlb", "run"
ODD_ITEMS = [
    "a b",
    "it's",
    'q"q',
    "$(touch bad)",
    "`touch bad`",
    "; touch bad",
    "*",
    "{}",
    "é",
    "",
    "a\nb",
    "$HOME",
]
PATHS = ["a.txt", "dir/sub/b.tar.gz", "dir.d/c", "/abs", "dir/", ".rc", "x/.rc", "./d.e"]
slow = pytest.mark.slow


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch, state_dir):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("ZLB_STATE_DIR", state_dir)


def run(*words, stdin=b"", code=0, program=RUN):
    ended = subprocess.run(
        [*program, *words], input=stdin, capture_output=True, timeout=DEADLINE_S, check=False
    )
    assert ended.returncode == code, ended.stderr
    return os.fsdecode(ended.stdout), os.fsdecode(ended.stderr)


def run_here(command, *item):
    """Run one command without a grid, and return its output."""
    plan = make_plan(command, len(item), (), ())
    return plan.make_function()(plan.make_arguments(item, 1))[0].decode()


@pytest.mark.parametrize(
    "command",
    [
        "printf %s {}",
        "printf %s",
        "printf %s '{}'",
        'printf %s "{}"',
        "printf %s {} | cat",
        "printf %s '{}' | cat",
        'printf %s "{}" | cat',
        'printf %s "$(printf %s {})"',
        'printf %s "$(printf %s "{}")"',
        "printf %.0s \"'\" \\\" '\\'; f() { printf %s {}; }; f other",
    ],
)
def test_an_item_is_text_inside_any_quotes(command):
    for item in [*ODD_ITEMS, "\\", "'$(touch bad)'", '"$(touch bad)"']:
        assert run_here(command, item) == item
    assert not os.listdir()


@pytest.mark.parametrize("command", ["printf %s {}", "printf %s '<{}>'", 'printf %s "<{}>"'])
def test_the_command_that_is_shown_does_the_same(command):
    template = make_plan(command, 1, (), ()).command
    for item in ODD_ITEMS:
        assert subprocess.check_output(template.show([item]), shell=True, text=True) == run_here(
            command, item
        )


def test_only_integers_enter_arithmetic():
    assert run_here("echo $(( ({} + 1) * 2 )) {}", "20") == "42 20\n"
    with pytest.raises(CommandFailed, match="is not an integer"):
        run_here("echo $(( {} ))", "a[$(touch bad)]")


def test_built_in_commands_and_variables_of_the_shell_work():
    assert run_here("X={}; set -- a b; echo ${X} ${#}", "x") == "x 2\n"
    with pytest.raises(CommandFailed, match="exit code 3"):
        run_here("exit", "3")


@slow
@pytest.mark.skipif(not shutil.which("parallel"), reason="needs GNU parallel")
@pytest.mark.parametrize(
    ("words", "stdin"),
    [
        (["-k", "printf '%s|' {} {.} {/} {//} {/.} {#}; echo", ":::", *PATHS], b""),
        (["-k", "--tag", "echo {2} {1.}; echo {} >&2", ":::", "a.x", "b c", ":::", "1", "2"], b""),
        (["-k", "-j1", "printf", "'<%s>'"], b" one \n\nlast"),
        (["-k", "-0", "printf '<%s>' {}"], "\0".join([*ODD_ITEMS, ""]).encode() + b"\xff\0"),
        (["-k", "--dry-run", "xz -k {} > {.}.out", ":::", "a.log", "b.log"], b""),
    ],
)
def test_the_output_is_that_of_gnu_parallel(words, stdin, tmp_path, monkeypatch):
    monkeypatch.setenv("PARALLEL_HOME", str(tmp_path))
    assert run("-q", *words, stdin=stdin) == run(*words, stdin=stdin, program=["parallel", "--will-cite"])


@pytest.mark.parametrize(
    "content", [b"a b\nc\n", b"a b\r\nc", b"\xef\xbb\xbfa b\nc\n", "a b\r\nc\r\n".encode("utf-16")]
)
def test_lines_may_come_from_any_editor(content):
    Path("items").write_bytes(content)
    with open("items") as file:
        assert read_items(file.fileno(), False) == [("a b",), ("c",)]


def test_zero_bytes_need_the_option():
    Path("items").write_bytes(b"one\0two\0")
    with open("items") as file, pytest.raises(InputError, match="zero byte"):
        read_items(file.fileno(), False)


def test_items_of_a_slow_pipe_are_yielded_as_they_arrive():
    reader, writer = os.pipe()
    os.write(writer, b"first\n")
    items = read_items(reader, False)
    assert next(items) == ("first",)
    os.write(writer, b"last\n")
    os.close(writer)
    assert list(items) == [("last",)]
    os.close(reader)


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ([":::", "a"], "no command was given"),
        (["echo {2}", ":::", "a"], "{2} needs 2 lists"),
        (["echo {%}", ":::", "a"], "{%} is not supported"),
        (["echo '{}", ":::", "a"], "lacks a closing '"),
        (["echo", "::::", "a"], ":::: is not supported"),
        (["--send", "missing", "echo", ":::", "a"], "cannot send 'missing'"),
        (["--return", "../{}", "echo", ":::", "a"], "inside the working directory"),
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
    assert done == {"event": "done", "status": "complete", "succeeded": 3, "failed": 0, "resumed": 1}
    assert sorted(Path("log").read_text().split()) == [*"abbcc"]
    assert "--if-changed restart" in run("--checkpoint", "run.db", "echo", ":::", "a", code=2)[1]


@slow
def test_retries_count_all_tries_of_failures_and_timeouts():
    command = "echo {} >> log; case {} in fail) exit 1;; hang) echo so far; sleep 600;; esac"
    out, err = run("--retries", "2", "--timeout", "2", command, ":::", "good", "fail", "hang", code=6)
    assert sorted(Path("log").read_text().split()) == ["fail", "fail", "good", "hang", "hang"]
    assert "killed by --timeout" in err and out == "so far\n"


@slow
def test_a_command_that_fits_no_machine_is_not_said_to_have_run():
    err = run("--cores", "500", "echo", ":::", "a", code=6)[1]
    assert "echo a: the command was not run: " in err and ", on this machine" not in err


@slow
@pytest.mark.skipif(not shutil.which("xz"), reason="needs xz")
def test_files_are_sent_and_returned_and_a_peer_without_the_program_passes_its_items_on(monkeypatch, request):
    names = ["a [1].log", "deep/b.log", *(f"{n}.log" for n in range(6))]
    Path("deep").mkdir()
    for name in names:
        Path(name).write_text(name * 99)
    options = "peer", "--listen", "tcp://127.0.0.1:*", "--nice", "0", "--slots", "1"
    with monkeypatch.context() as patch:
        patch.setenv("PATH", "/nowhere")
        request.addfinalizer((bare := RunningNode(*options)).end)
    words = "--json", "--peer", bare.endpoint, "--send", "{}", "--return", "{}.xz", "xz", ":::"
    assert "xz: command not found, on " in run(*words, names[0], code=6)[1]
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
