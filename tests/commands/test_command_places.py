"""Where an item lands never changes its result: directories, variables and files on real peers."""

import os
import pickle
import shutil
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.support.commands import start_machine, zlb_run
from zlb import Grid
from zlb.commands.line.references import TEMPORARY_FOLDERS
from zlb.commands.shared_directory import DirectoryNotShared, DirectoryToken
from zlb.commands.submitter import placement
from zlb.workspace.sharing_tokens import SharingTokens

pytestmark = pytest.mark.slow
DEADLINE_S = 60


def test_commands_that_name_a_file_run_only_on_the_peer_that_shares_it(far, near):
    names = [f"{number}.txt" for number in range(9)]
    for name in names:
        Path(name).write_text("line\n" * 5)
    ended = zlb_run(*far.option, *near.option, "--json", "sort {} | wc -l", ":::", *names)
    assert [(item["stdout"], item["peer"]) for item in ended.items] == [("5\n", near.node)] * 9
    assert ended.err.count("--send") == 1 and "leaves out 1 of 2 peers" in ended.err
    assert sorted(os.listdir()) == names


def test_a_late_item_that_names_a_file_runs_here_if_no_peer_shares_it(far):
    Path("real").touch()
    ended = zlb_run(*far.option, "--json", "-k", "test -e {} && echo yes || echo no", ":::", "none", "real")
    assert [item["stdout"] for item in ended.items] == ["no\n", "yes\n"]
    assert ended.items[1]["peer"] is None and "commands run on this machine" in ended.err


def test_commands_move_here_when_the_peers_that_share_the_directory_are_gone(
    far, tmp_path_factory, state_dir
):
    Path("data").write_text("x")
    home = tmp_path_factory.mktemp("leaving")
    with start_machine(home, state_dir, None) as leaving:
        peer = "$(cut -d' ' -f4 /proc/$PPID/stat)"
        command = f'cat data; [ "$(hostname)" != {home.name} ] || {{ kill {peer}; sleep 600; }} # {{}}'
        ended = zlb_run(*far.option, *leaving.option, "-j1", "--wait=0", "--json", command, ":::", "a", "b")
    assert [(item["stdout"], item["peer"]) for item in ended.items] == [("x", None)] * 2, ended.err
    assert "no peer that has the files and the program is left" in ended.err


def test_a_peer_must_also_share_the_other_directories_that_a_command_names(
    far, directory, tmp_path, monkeypatch
):
    (data := directory / "data").write_text("hidden from the peer")
    monkeypatch.chdir(tmp_path)
    ended = zlb_run(*far.option, "--json", "cat {} | wc -w", ":::", str(data))
    assert [(item["stdout"], item["peer"]) for item in ended.items] == [("4\n", None)]


def test_verified_commands_do_not_fall_back_to_this_machine(far):
    Path("data").touch()
    ended = zlb_run(*far.option, "--verify", "quorum:2", "cat", ":::", "data")
    assert ended.code == 2 and "With --verify, name the files in --send" in ended.err


def test_verified_commands_leave_a_temporary_log_on_the_peer(far, user_files, monkeypatch, tmp_path):
    monkeypatch.setattr("zlb.commands.line.references.TEMPORARY_FOLDERS", ("/",))
    monkeypatch.chdir(tmp_path)
    ended = zlb_run(*far.option, "--verify", "none", f"echo {{}} 2> {user_files}/log", ":::", "a")
    assert (ended.code, ended.out) == (0, "a\n")
    assert "means the peer's own" in ended.err


def load_elsewhere(proof):
    return pickle.loads(pickle.dumps(proof))


@pytest.mark.parametrize("is_writable", [True, False])
def test_a_copy_at_the_same_path_is_not_the_directory(is_writable, directory, monkeypatch):
    def refuse(path):
        raise PermissionError(path)

    with monkeypatch.context() as patch:
        if not is_writable:
            patch.setattr(os, "mkdir", refuse)
        token = DirectoryToken(str(directory))
    assert load_elsewhere(token.proof) == str(directory)
    token.remove()
    assert not os.listdir(directory)
    directory.rename(directory.with_name("moved"))
    directory.mkdir()
    with pytest.raises(DirectoryNotShared):
        load_elsewhere(token.proof)


def test_another_directory_outside_is_compared_too(directory):
    (outside := directory.with_name("disk") / "data").mkdir(parents=True)
    token = DirectoryToken(str(directory))
    proof = token.proof.add_paths(["../disk/data/new"], SharingTokens(outlive_us=True))
    assert load_elsewhere(proof) == str(directory)
    outside.parent.rename(directory.with_name("moved"))
    outside.mkdir(parents=True)
    with pytest.raises(DirectoryNotShared):
        load_elsewhere(proof)
    token.remove()


def test_a_peer_that_is_too_busy_to_answer_does_not_hold_up_the_run(near, monkeypatch):
    monkeypatch.setattr(placement, "FIRST_PROOF_S", 0.5)
    with Grid(near.endpoint) as grid:
        busy = grid.submit(os.system, f"cd {os.getcwd()}; touch busy; while [ -e busy ]; do sleep 0.05; done")
        while not Path("busy").exists():
            assert not busy.done()
            time.sleep(0.01)
        ended = zlb_run(*near.option, "--json", "rm", ":::", "busy")
    assert [(item["error"], item["peer"]) for item in ended.items] == [(None, None)]


def test_a_killed_run_leaves_no_marker_in_the_shared_directory():
    program = "import os, signal, zlb.commands.shared_directory as s; t = s.DirectoryToken('.');"
    program += "print(len(os.listdir()), flush=True); os.kill(os.getpid(), signal.SIGKILL)"
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, check=False)
    assert (ended.stdout, ended.returncode) == (b"1\n", -signal.SIGKILL)
    deadline = time.monotonic() + DEADLINE_S
    while os.listdir():
        assert time.monotonic() < deadline
        time.sleep(0.01)


def test_an_item_whose_files_are_discarded_fails_also_on_a_peer_of_this_machine(
    start_peer, caplog, monkeypatch
):
    monkeypatch.setattr("zlb.workspace.warned._warned", set())
    option = "--peer", start_peer("--slots", "1").endpoint
    ended = zlb_run(*option, "--json", "-k", "[ {} = none ] || touch {}.out", ":::", "a", "none")
    assert [item["error"] is None for item in ended.items] == [False, True]
    assert ended.code == 6 and "such as a.out, were discarded" in ended.err and not os.listdir()
    assert zlb_run(*option, "--workdir", "...", "touch {}.out", ":::", "a").code == 0
    Path("in").touch()
    ended = zlb_run(*option, "--send", "{}", "touch {}.out", ":::", "in")
    assert "such as in.out, were discarded" in ended.err
    assert "are discarded: name them in --return" in ended.err + caplog.text


def test_a_variable_that_only_the_peer_has_is_named_only_with_a_failure(far, monkeypatch):
    monkeypatch.setattr("zlb.workspace.warned._warned", set())
    line = *far.option, "--quiet", "echo $OWN_VALUE; exit {}", ":::"
    assert "--env OWN_VALUE=" not in zlb_run(*line, "0").err
    assert "--env OWN_VALUE=" in zlb_run(*line, "1").err


def test_the_users_variable_wins_unless_it_describes_the_machine(far, monkeypatch):
    monkeypatch.setenv("OWN_VALUE", "mine")
    ended = zlb_run(*far.option, "--quiet", "echo $OWN_VALUE; basename $HOME # {}", ":::", "a", "b")
    assert [line[:3] for line in ended.out.split()] == ["min", "far"] * 2
    assert "another value" not in ended.err
    assert zlb_run(*far.option, "--project", ":::", "echo $OWN_VALUE").out == "mine\n"
    forced = "--workdir", "...", "--env", "OWN_VALUE", "--env", "NEW=a,b"
    assert zlb_run(*far.option, "--quiet", *forced, "echo $OWN_VALUE $NEW", ":::", "x")[1:] == (
        "mine a,b x\n",
        "",
    )


def test_the_umask_the_time_zone_and_the_variables_of_a_script_travel(near, monkeypatch):
    Path("step.sh").write_text('echo "$K" "$(date -d @0 +%H)" > "$1"')
    monkeypatch.setenv("K", "31")
    monkeypatch.setenv("TZ", "JST-9")
    former = os.umask(0o027)
    try:
        (item,) = zlb_run(*near.option, "--json", "sh step.sh", ":::", "out").items
    finally:
        os.umask(former)
    assert item["peer"] == near.node
    assert (Path("out").read_text(), Path("out").stat().st_mode & 0o777) == ("31 09\n", 0o640)


def test_the_variables_of_what_a_projects_script_loads_travel(far, monkeypatch):
    Path("step.sh").write_text('. ./settings.sh; echo "$rate"')
    Path("settings.sh").write_text("rate=${RATE:-1}")
    monkeypatch.setenv("RATE", "6")
    assert zlb_run(*far.option, "--project", "sh step.sh", ":::", "a").out == "6\n"


@pytest.mark.parametrize(
    ("command", "name", "text"),
    [
        ("make -s", "Makefile", "a:\n\t@echo $(RATE)"),
        ("make -s", "Makefile", "RATE ?= 1\na:\n\t@printenv RA''TE"),
        ("python3 -m tool", "tool.py", "import os\nprint(os.environ.get('RATE', 1))"),
    ],
)
def test_the_variables_of_a_projects_build_file_or_module_travel(far, monkeypatch, command, name, text):
    if not shutil.which(command.split()[0]):
        pytest.skip("make is missing")
    Path(name).write_text(text)
    monkeypatch.setenv("RATE", "6")
    assert zlb_run(*far.option, "--project", command, ":::", "a").out == "6\n"


@pytest.mark.parametrize(("language", "is_installed"), [("POSIX", True), ("xx_XX.UTF-8", False)])
def test_the_locale_travels_if_the_peer_has_it(far, monkeypatch, language, is_installed):
    monkeypatch.setenv("LANG", language)
    ended = zlb_run(*far.option, "env | grep ^LAN[G]=; : {}", ":::", "a")
    assert (f"LANG={language}" in ended.out, "is missing there" in ended.err) == (
        is_installed,
        not is_installed,
    )


def test_a_sent_absolute_path_stays_absolute_and_is_printed_as_it_was_typed(far, directory, monkeypatch):
    data = directory / "data"
    data.write_text("x")
    monkeypatch.setenv("DATA", str(data))
    ended = zlb_run(*far.option, "--send", str(data), f"cd /; grep x {{}} {data} $DATA", ":::", str(data))
    assert ended.out == f"{data}:x\n" * 3


@pytest.mark.parametrize(("options", "count"), [(["--line-buffer"], 1), ([], 50_000)])
def test_live_and_large_output_have_a_sent_path_as_it_was_typed(directory, options, count):
    data = directory / "data"
    data.touch()
    ended = zlb_run("--local", *options, "--send", "{}", f"yes {{}} | head -n {count}", ":::", str(data))
    assert set(ended.out.splitlines()) == {str(data)}


def test_a_warning_says_that_binary_output_has_an_absolute_path_in_another_form(far, directory):
    Path("data").touch()
    ended = zlb_run(*far.option, "--send", "{}", "find {} -print0", ":::", *[str(directory / "data")] * 2)
    assert ended.out.count(".zlb-root/") == 2 and ended.err.count(".zlb-root/") == 1


def test_with_volunteers_the_c_locale_keeps_the_character_set_that_python_has_added(far, monkeypatch):
    monkeypatch.setenv("LANG", "C")
    monkeypatch.setenv("LC_CTYPE", "C.UTF-8")
    ended = zlb_run(*far.option, "--volunteers", "printf {} | wc -m", ":::", "Zoë")
    assert (ended.out, "LC_CTYPE" in ended.err) == ("3\n", False)


def test_with_volunteers_only_the_variables_of_env_travel(far, monkeypatch):
    monkeypatch.setenv("SECRET", "hidden")
    monkeypatch.delenv("TZ")
    options = *far.option, "--volunteers", "--env", "OPEN=shown"
    assert zlb_run(*options, 'echo $(printenv SE"CRET") $OPEN', ":::", "a").out == "shown a\n"
    ended = zlb_run(*options, "echo $SECRET $OPEN", ":::", "a")
    assert ended.code == 2 and "add --env SECRET" in ended.err
    assert zlb_run(*options, "--env", "SECRET=", "echo $SECRET $OPEN", ":::", "a").out == "shown a\n"


def test_exit_code_127_is_not_repeated_on_another_peer(far, near, tmp_path):
    log = tmp_path / "log"
    ended = zlb_run(
        *far.option, *near.option, "--workdir", "...", f"echo {{}} >> {log}; exit 127", ":::", "a"
    )
    assert (ended.code, log.read_text()) == (6, "a\n")


def test_globs_absolute_paths_and_parents_travel_in_both_directions(far, directory):
    outside = directory.parent
    for name in "ref.fa", "ref.idx", "s.in":
        (outside / name).write_text(f"{name}\n")
    Path("a.h").write_text("header\n")
    sends = f"{outside}/ref.*", "{}", "*.h", "../{/}"
    options = [word for send in sends for word in ("--send", send)]
    command = f"cat {outside}/ref.fa {outside}/ref.idx {{}} a.h ../{{/}} > {{.}}.out"
    ended = zlb_run(*far.option, "--json", *options, "--return", "{.}.out", command, ":::", f"{outside}/s.in")
    assert [(item["error"], item["peer"]) for item in ended.items] == [(None, far.node)]
    assert (outside / "s.out").read_text().split() == ["ref.fa", "ref.idx", "s.in", "header", "s.in"]


def test_a_failed_command_returns_its_log_beside_an_earlier_one_and_appends_add_up(far):
    Path("old.log").write_text("good\n")
    assert (
        zlb_run(*far.option, "--return", "{}.log", "echo bad > {}.log; false", ":::", "new", "old").code == 6
    )
    assert {path.name: path.read_text() for path in Path().iterdir()} == {
        "new.log": "bad\n",
        "old.log": "good\n",
        "old.log.failed": "bad\n",
    }
    assert zlb_run(*far.option, "--return", "old.log", "echo {} >> old.log", ":::", "a", "b").code == 0
    assert Path("old.log").read_text() == "good\na\nb\n"


def test_large_output_arrives_whole_and_again_from_the_checkpoint(far):
    words = *far.option, "--tag", "--checkpoint", "run.db", "seq {}", ":::", "300000"
    expected = "".join(f"300000\t{number}\n" for number in range(1, 300_001))
    first, second = zlb_run(*words), zlb_run(*words)
    assert (first.out == expected, second.out == expected, "1 item came from" in second.err) == (True,) * 3
    assert len(os.listdir("run.db.output")) == 1
    (item,) = zlb_run("--json", *words[3:]).items
    assert item["resumed"] and item["stdout"].endswith("\n299999\n300000\n")


def test_lines_are_shown_while_their_command_runs(near):
    command = "echo early; until [ -e go ]; do sleep 0.05; done; printf late # {}"
    words = "run", *near.option, "--quiet", "--workdir", ".", "--line-buffer", "--tag", command, ":::", "a"
    with subprocess.Popen([sys.executable, "-m", "zlb", *words], stdout=subprocess.PIPE) as process:
        assert process.stdout.readline() == b"a\tearly\n"
        Path("go").touch()
        assert (process.stdout.read(), process.wait()) == (b"a\tlate", 0)


def test_a_changed_mode_is_returned_or_discarded_like_any_change(far, monkeypatch):
    monkeypatch.setattr("zlb.workspace.warned._warned", set())
    Path("tool").touch()
    Path("tool").chmod(0o640)
    ended = zlb_run(*far.option, "--send", "{}", "chmod +x {}", ":::", "tool")
    assert ended.code == 0 and "such as tool, are discarded" in ended.err
    assert zlb_run(*far.option, "--send", "{}", "chmod +x {}; echo true > {}", ":::", "tool").code == 6
    for mode, is_withheld in (("750", False), ("777", True)):
        ended = zlb_run(*far.option, "--send", "{}", "--return", "{}", f"chmod {mode} {{}}", ":::", "tool")
        assert Path("tool").stat().st_mode & 0o707 == 0o700
        assert ("use chmod here for tool" in ended.err) == is_withheld


def test_deleted_inputs_and_empty_directories_are_reported(far, monkeypatch):
    monkeypatch.setattr("zlb.workspace.warned._warned", set())
    Path("data/empty").mkdir(parents=True)
    Path("data/old").touch()
    Path("../above").touch()
    words = *far.option, "--quiet", "--send", "{}", "--send", "../above", "--return", "{}"
    assert zlb_run(*words, "mkdir {}/full; touch {}/full/file", ":::", "data") == (0, "", "")
    ended = zlb_run(*words, "mv {}/old {}/new; mkdir {}/made", ":::", "data")
    assert ended.code == 0 and sorted(os.listdir("data")) == ["empty", "full", "new", "old"]
    assert "such as data/old, leaves yours" in ended.err and "such as data/made, are not" in ended.err


def read_environment(*options):
    ended = zlb_run(*options, "env -0; : {}", ":::", "a")
    assert ended.code == 0, ended.err
    return dict(entry.split("=", 1) for entry in ended.out.split("\0")[:-1])


def test_only_a_command_in_the_submitters_directory_gets_its_environment(far, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # which that peer shares
    mine = {
        "SECRET": "mine",
        "PATH": f"/mine:{os.environ['PATH']}",
        "HOME": str(tmp_path),
        "OMP_NUM_THREADS": "7",
    }
    of_host = {
        "HOSTNAME": "laptop",
        "SLURM_JOB_ID": "1",
        "CUDA_VISIBLE_DEVICES": "5",
        "TMPDIR": str(tmp_path),
    }
    for name, value in (mine | of_host).items():
        monkeypatch.setenv(name, value)
    found = read_environment(*far.option, "--workdir", ".")
    assert mine.items() <= found.items()
    assert not of_host.items() & found.items()
    assert "OWN_VALUE" in found and "far" in found["TMPDIR"]
    assert "SECRET" not in read_environment(*far.option)
    assert "SECRET" not in read_environment(*far.option, "--workdir", ".", "--volunteers")

    monkeypatch.setenv("HOME", "/missing")
    found = read_environment(*far.option, "--workdir", ".", "--cores", "1", "--env", "SECRET=given")
    assert (found["SECRET"], found["OMP_NUM_THREADS"], found["HOME"]) == ("given", "1", found["TMPDIR"])


def test_programs_are_found_on_the_submitters_path_and_then_on_the_peers(near, directory, monkeypatch):
    Path("mine").write_text("#!/bin/sh\necho mine")
    Path("mine").chmod(0o755)
    monkeypatch.setenv("PATH", str(directory))
    (item,) = zlb_run(*near.option, "--json", "--workdir", ".", "mine", ":::", "a").items
    assert (item["stdout"], item["peer"]) == ("mine\n", near.node)
    ended = zlb_run(*near.option, "--workdir", ".", "mine {} | tr a-z A-Z", ":::", "a")
    assert ended.out == "MINE\n"


@pytest.mark.parametrize(("entry", "name"), [("bin", "basename"), ("bin", "mine"), ("~/sub/bin", "basename")])
def test_path_entries_mean_what_they_do_in_bash(near, directory, monkeypatch, entry, name):
    program = Path("sub/bin", name)
    program.parent.mkdir(parents=True)
    program.write_text("#!/bin/sh\necho mine")
    program.chmod(0o755)
    monkeypatch.setenv("HOME", str(directory))
    monkeypatch.setenv("PATH", f"{entry}:{os.environ['PATH']}")
    words = "--workdir", "sub", name, ":::", "a"
    (item,) = zlb_run(*near.option, "--json", *words).items
    assert (item["stdout"], item["peer"]) == ("mine\n", near.node)
    assert zlb_run("--local", "--checkpoint", "run.db", *words).out == "mine\n"
    program.write_text("#!/bin/sh\necho edited")
    assert f"the script {name}" in zlb_run("--local", "--checkpoint", "run.db", *words).err


@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    ("words", "announcement"),
    [
        (["echo"], "run anywhere, in an empty directory"),
        (["--volunteers", "echo"], ""),
        (["echo data"], "run on machines that share"),
        (["--workdir", ".", "echo"], ""),
        (["--workdir", "...", "echo data"], ""),
        (["--send", "data", "echo data"], ""),
    ],
)
def test_one_line_announces_a_directory_that_zlb_has_chosen(near, words, announcement, monkeypatch):
    if "--volunteers" in words:
        words = ["--env", "TZ", *words]  # or zlb would warn that it is withheld
    Path("data").touch()
    lines = zlb_run(*near.option, "--quiet", *words, ":::", "a", "b").err.splitlines()
    assert [announcement in line and "--workdir" in line for line in lines] == [True] * bool(announcement)


def test_a_failure_in_an_empty_directory_repeats_the_remedy(far, monkeypatch):
    monkeypatch.setattr("zlb.workspace.warned._warned", set())
    remedy = "if it needs your files, pass --project"
    assert remedy not in zlb_run(*far.option, "--workdir", "...", "false", ":::", "a").err
    assert remedy in zlb_run(*far.option, "false", ":::", "a").err


@pytest.mark.parametrize("options", [(), ("--line-buffer",), ("--send", "data")])
def test_a_scratch_file_beside_a_printed_answer_fails_unless_it_may_be_discarded(far, monkeypatch, options):
    monkeypatch.setattr("zlb.workspace.warned._warned", set())
    Path("data").touch()
    ended = zlb_run(*far.option, *options, "touch scratch; echo {}", ":::", "a")
    assert (ended.code, ended.out) == (6, "a\n") and "such as scratch, were discarded" in ended.err
    assert zlb_run(*far.option, *options, "--workdir", "...", "touch scratch; echo {}", ":::", "a").code == 0


def test_the_shell_decides_about_a_program_that_has_a_fallback(far):
    assert zlb_run(*far.option, "no-such-tool {} || echo other", ":::", "a")[:2] == (0, "other\n")
    assert zlb_run(*far.option, "no-such-tool {} '||' | wc -l", ":::", "a")[:2] == (6, "")
    assert zlb_run("--local", "no-such-tool {}; echo $?", ":::", "a")[:2] == (0, "127\n")


@pytest.mark.parametrize("is_detached", [False, True])
def test_a_run_that_needs_its_directory_waits_for_a_peer_with_its_label(start_peer, is_detached):
    first = start_peer("--slots", "1")
    zlb = sys.executable, "-m", "zlb"
    options = (
        "--peer",
        first.endpoint,
        "--label",
        "late",
        "--checkpoint",
        "run.db",
        *["--detach"] * is_detached,
    )
    command = [*zlb, "run", *options, "echo {} > out", ":::", "a"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as run:
        assert "machines that share" in run.stderr.readline()
        start_peer("--slots", "1", "--label", "late", "--peer", first.endpoint)
        errors = run.stderr.read()
    assert run.returncode == 0, errors
    if is_detached:
        subprocess.run([*zlb, "wait", "run.db"], check=True)
    assert Path("out").read_text() == "a\n"


def test_a_label_that_no_machine_has_is_explained_once(far):
    words = "--label", "big", "echo", ":::", "a", "b"
    ended = zlb_run(*far.option, *words)
    assert ended.code == 6 and ended.err.count("Start zlb peer --label big on one, or pass --wait") == 1
    ended = zlb_run(*words)
    assert ended.code == 6 and "--label big needs a peer" in ended.err
    ended = zlb_run("--label", socket.gethostname(), "false", ":::", "a")
    assert ended.code == 6 and "needs a peer" not in ended.err


def test_output_that_is_redirected_into_an_absolute_directory_arrives_here(
    far, directory, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)  # which that peer shares, unlike `directory`
    assert zlb_run(*far.option, f"echo {{}} > {directory}/{{}}.txt", ":::", "p").code == 0
    assert (directory / "p.txt").read_text() == "p\n"


@pytest.mark.parametrize("options", [(), ("--detach",)])
@pytest.mark.parametrize("is_shared", [False, True])
def test_a_temporary_log_does_not_stop_commands_for_a_label(
    far, near, user_files, tmp_path, monkeypatch, options, is_shared
):
    if not str(user_files).startswith(TEMPORARY_FOLDERS):
        pytest.skip("not applicable: the tests' files are not in /tmp")
    monkeypatch.chdir(tmp_path)
    (log := user_files / f"{tmp_path.name}.log").write_text("of an earlier run")
    label = "near0" if is_shared else "far0"
    command = f"echo {{}} 2> {log}"
    ended = zlb_run(*far.option, *near.option, *options, "--label", label, command, ":::", "a")
    assert ended.err.count("means the peer's own") == (not is_shared), ended.err
    if options:
        subprocess.run([sys.executable, "-m", "zlb", "wait", ended.out.strip()], check=True)
    assert ended.code == 0
    assert log.read_text() == ("" if is_shared else "of an earlier run")


def test_a_peer_needs_to_share_only_the_output_directory_until_an_item_names_a_file(far, tmp_path):
    command = f"test -e {{}}; echo $? > {tmp_path}/{{}}.txt"
    (item,) = zlb_run(*far.option, "--json", command, ":::", "first").items
    assert item["peer"] == far.node
    Path("real").touch()
    assert zlb_run(*far.option, command, ":::", "second", "real").code == 0
    written = {path.stem: path.read_text() for path in tmp_path.glob("*.txt")}
    assert written == {"first": "1\n", "second": "1\n", "real": "0\n"}
    assert not list(tmp_path.glob(".zlb-run-*"))


def test_a_peer_must_share_every_output_directory(far, directory, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (shared := tmp_path.with_name(f"{tmp_path.name}-out")).mkdir()
    assert zlb_run(*far.option, f"echo {{}} 2> {shared}/log > {directory}/out", ":::", "p").code == 0
    assert (directory / "out").read_text() == "p\n"


@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
@pytest.mark.parametrize("options", [(), ("--separate-git-dir", "../elsewhere")])
def test_a_directory_is_still_recognised_after_git_clean(directory, options):
    (inner := directory / "inner").mkdir()
    (inner / "tracked").touch()
    subprocess.run(["git", "init", "-q", *options], cwd=directory, check=True)
    subprocess.run(["git", "add", "."], cwd=directory, check=True)
    token = DirectoryToken(str(inner))
    subprocess.run(["git", "clean", "-qffdx"], cwd=directory, check=True)
    assert os.listdir(inner) == ["tracked"]
    assert load_elsewhere(token.proof) == str(inner)
    inner.rename(directory / "moved")
    inner.mkdir()
    with pytest.raises(DirectoryNotShared):
        load_elsewhere(token.proof)
    token.remove()
    assert not list(directory.parent.rglob(".zlb-run-*"))
