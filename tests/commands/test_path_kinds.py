"""Each row of the table of outside paths, for commands on a peer that has its own home."""

import errno
import os
import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

import zlb
from tests.support.commands import start_machine, zlb_run
from tests.support.deliveries import refuse
from tests.support.waiting import wait_until
from zlb.calls.exchange.command_errors import CommandNotFound
from zlb.commands.requirements import EQUAL, ItemNeeds, RequiredPath
from zlb.commands.worker.requirement_checks import PathAttempt, provide_paths
from zlb.workspace import warned

pytestmark = pytest.mark.slow
ONLY_PEERS = "--label", "lab0|near0"


@pytest.fixture(scope="module")
def lab_home(tmp_path_factory):
    (home := tmp_path_factory.mktemp("kinds") / "lab0").mkdir()
    return home


@pytest.fixture(scope="module")
def lab(lab_home, state_dir, user_files):
    with start_machine(lab_home, state_dir, user_files, ZLB_STORE_DIR=f"{user_files}/store") as machine:
        yield machine


@pytest.fixture(autouse=True)
def home(directory, lab, monkeypatch):
    (home := directory.parent / "home").mkdir()
    monkeypatch.setenv("HOME", str(home))
    monkeypatch.setattr(warned, "_warned", set())
    yield home
    assert not list(directory.parent.rglob(".zlb-run-*"))


@pytest.fixture
def write_both(home, lab_home):
    def write(name, mine="mine\n", theirs="theirs\n"):
        for path, text in ((home / name, mine), (lab_home / name, theirs)):
            path.parent.mkdir(parents=True, exist_ok=True)
            if text is not None:
                path.write_text(text)

    return write


@pytest.fixture
def run(lab):
    def run(*words):
        ended = zlb_run(*lab.option, *words, ":::", "a")
        assert ended.code == 0, ended.err
        return ended

    return run


@pytest.mark.parametrize("options", [["--project"], []])
def test_a_peer_path_is_read_and_written_on_the_peer(options, run, write_both, home, lab_home):
    write_both("own/a")
    ended = run(*options, "--peer-path", "~/own", "cat ~/own/{} | tee ~/own/out")
    assert ended.out == (lab_home / "own/out").read_text() == "theirs\n"
    assert not (home / "own/out").exists() and f"{home}/own" not in ended.err


def test_the_hint_names_both_options_and_an_include_comes_first(run, write_both, home, monkeypatch):
    write_both("data/a")
    ended = run("--project", "cat ~/data/{}")
    assert f"--peer-path {home}/data" in ended.err and f"--include {home}/data" in ended.err
    monkeypatch.setenv("ZLB_PEER_PATH", "~/data")
    assert (ended.out, run("--project", "cat ~/data/{}").out) == ("mine\n", "theirs\n")
    ended = run("--project", "--include=~/data", "cat ~/data/{}")
    assert ended.out == "mine\n" and "has no effect" in ended.err


def test_a_relative_peer_path_leads_out_of_a_portable_copy(home, monkeypatch):
    monkeypatch.setenv("ZLB_OVERLAY", "0")
    ended = zlb_run("--project", "--peer-path=../home", "touch ../home/{}", ":::", "a")
    assert (home / "a").exists(), ended.err


def test_an_empty_peer_path_is_refused():
    assert zlb_run("--peer-path=", "echo", ":::", "a").code == 2


@pytest.mark.parametrize("peer_path", ["~/calls", ()])
def test_a_call_uses_a_peer_path_without_a_warning(peer_path, lab, home, write_both, caplog):
    write_both("calls/a")
    with zlb.Grid(lab.endpoint, project=zlb.Project(peer_path=peer_path), requirements=[]) as grid:
        assert grid.submit(os.path.exists, home / "calls/a").result() == (not peer_path)
    assert ("peer_path=" in caplog.text) == (not peer_path)


def test_only_a_script_reads_the_peers_hidden_file(run, write_both):
    write_both(".settings")
    Path("a").touch()
    Path("job.sh").write_text("cat ~/.settings; mv a b")
    assert run("--project", "bash job.sh").out == "theirs\n"
    assert not Path("a").exists()
    assert run("--project", "cat ~/.settings; :").out == "mine\n"


def test_an_empty_directory_serves_until_an_item_leaves_something(run, write_both, home):
    write_both("scratch/a", None, None)
    Path("a").write_text("1\n")
    assert run("--project", "sort -T ~/scratch {}; hostname").out == "1\nlab0\n"
    run("--project", "cp {} ~/scratch")
    assert os.listdir(home / "scratch") == ["a"]


def test_an_item_that_strands_a_shared_file_is_not_repeated(lab, write_both, lab_home, tmp_path):
    write_both("archive/a", None, None)
    (tmp_path / "a").touch()
    Path("take.sh").write_text('mv "$@"; true')
    ended = zlb_run(*lab.option, "--project", "sh take.sh {} ~/archive", ":::", f"{tmp_path}/a")
    assert ended.code == 6 and f"look there at {lab_home}/archive/a" in ended.err


@pytest.mark.parametrize(
    ("line", "is_changed"),
    [
        ("chmod 444 a", False),
        ("cp -p a b; echo 2 > a; touch -r b a", True),
        ("echo 22 > a; chmod 444 a", True),
    ],
)
def test_only_a_new_mode_excuses_a_touched_input(line, is_changed, home):
    (home / "a").write_text("1\n")
    attempt = PathAttempt(ItemNeeds((RequiredPath(f"{home}/a", f"{home}/a", EQUAL),), ""), {}, ())
    with ExitStack() as held:
        attempt.begin(held)
        subprocess.run(f"sleep 0.05; {line}", shell=True, cwd=home, check=True)
    assert attempt.has_changed_inputs() == is_changed


@pytest.mark.parametrize("is_delivered", [True, False])
def test_a_peer_keeps_a_spare_on_its_own_disk_until_the_delivery(
    is_delivered, lab, tmp_path, user_files, monkeypatch
):
    (tmp_path / "a").write_text("last copy")
    with monkeypatch.context() as patch:
        if not is_delivered:
            patch.setattr("zlb.workspace.outputs.output_drafts.create_file", refuse(errno.ENOSPC))
        ended = zlb_run(*lab.option, "--project", "cat {} > out; rm {}", ":::", f"{tmp_path}/a")
    assert (ended.code == 0) == (".zlb-kept-" not in ended.err) == is_delivered
    assert len(list(tmp_path.glob("*.zlb-*"))) == (not is_delivered)
    spares = f"{user_files}/store/*/.zlb-kept-*"
    with zlb.Grid(lab.endpoint) as grid:
        kept = grid.submit(subprocess.getoutput, f"cat {spares}/out; rm -r {spares}").result()
    assert (kept == "last copy") != is_delivered


def test_a_detached_call_on_a_peer_leaves_a_spare_until_it_is_collected(lab, tmp_path):
    (tmp_path / "a").write_text("last copy")
    with zlb.Grid(lab.endpoint, project=True, requirements=[]) as grid:
        job = grid.options(labels=["lab0"]).map(
            lambda path: shutil.move(path, "a"), [tmp_path / "a"], detach=True
        )
        wait_until(lambda: list(tmp_path.glob(".zlb-kept-*/1")))
        assert list(job) == ["a"]
    assert Path("a").read_text() == "last copy" and not list(tmp_path.glob(".zlb-kept-*"))


def convert(path):
    Path("a").write_text(path.read_text())
    path.unlink()


@pytest.mark.parametrize("take", [lambda path: shutil.move(path, "a"), convert], ids=["move", "convert"])
@pytest.mark.parametrize("is_delivered", [True, False])
def test_an_attached_call_on_a_peer_leaves_a_spare_until_the_delivery(
    is_delivered, take, lab, tmp_path, monkeypatch, caplog
):
    (inbox := tmp_path / "inbox").mkdir()
    (inbox / "a").write_text("last copy")
    if not is_delivered:
        monkeypatch.setattr("zlb.workspace.outputs.output_drafts.create_file", refuse(errno.ENOSPC))
    with zlb.Grid(lab.endpoint, project=True, requirements=[]) as grid:
        error = grid.options(labels=["lab0"]).submit(take, inbox / "a").exception()
        left = os.listdir(inbox)
    assert (error is None) == is_delivered
    if is_delivered:
        assert (left, Path("a").read_text()) == ([], "last copy")
    else:
        assert (inbox / left[0] / "1").read_text() == "last copy" and left[0] in caplog.text


def test_an_attached_call_leaves_no_spare_on_the_disk_of_its_peer(lab, user_files):
    own = user_files / "own-inbox"  # the peer has another disk there
    with zlb.Grid(lab.endpoint) as plain:
        plain.submit(subprocess.getoutput, f"mkdir {own}; echo theirs > {own}/a").result()
        with zlb.Grid(lab.endpoint, project=True, requirements=[]) as grid:
            grid.options(labels=["lab0"]).submit(shutil.move, own / "a", "a").result()
        assert plain.submit(subprocess.getoutput, f"ls -A {own}").result() == ""
    assert Path("a").read_text() == "theirs\n"


@pytest.mark.parametrize("ending", ["Ctrl-C", "break", "success"])
def test_calls_that_are_cut_off_on_a_peer_print_the_pattern_of_their_spares(ending, lab, tmp_path, caplog):
    def work(seconds):
        (tmp_path / f"began-{seconds}").touch()
        time.sleep(seconds)

    seconds = 0 if ending == "success" else 100
    with suppress(KeyboardInterrupt), zlb.Grid(lab.endpoint, project=True, requirements=[]) as grid:
        results = grid.options(labels=["lab0"]).map(work, [seconds])
        wait_until((tmp_path / f"began-{seconds}").exists)
        if ending == "Ctrl-C":
            raise KeyboardInterrupt
        if ending == "success":
            list(results)
        results.close()
    assert ("find DIRECTORY -name '*.zlb-kept-" in caplog.text) == (ending != "success")


@pytest.mark.parametrize(
    ("take", "is_repeated"), [("cat {} > a; rm -f {}", False), ("mv {} a", True), ("cat {} > a", True)]
)
def test_an_item_that_lacks_a_program_is_not_repeated_without_its_input(
    take, is_repeated, lab, tmp_path, user_files, monkeypatch
):
    (programs := user_files / "programs").mkdir(exist_ok=True)
    (programs / "shout").write_text("#!/bin/sh\necho done\n")
    (programs / "shout").chmod(0o755)
    monkeypatch.setenv("PATH", f"{programs}:{os.environ['PATH']}")
    (tmp_path / "in").write_text("last copy")
    line = f"{take}; echo | xargs shout"
    ended = zlb_run(*lab.option, "--project", "--retries", "3", line, ":::", f"{tmp_path}/in")
    if is_repeated:
        assert (ended.code, ended.out, Path("a").read_text()) == (0, "done\n", "last copy")
    else:
        assert ended.code == 6 and "used up its input: shout: command not found" in ended.err
        assert [path.read_text() for path in tmp_path.glob("in.zlb-kept-*/a")] == ["last copy"]


@pytest.mark.parametrize("is_left", [False, True])
def test_slots_use_an_empty_directory_together(is_left, home):
    needs = ItemNeeds((RequiredPath(str(home), str(home), EQUAL, kind="empty"),), "")
    first, second, third = (provide_paths(needs, {}) for _ in range(3))
    first.__enter__()
    second.__enter__()
    (home / "part").touch()
    with third:
        pass  # the file was there before it
    with ThreadPoolExecutor() as pool:
        ends = [pool.submit(first.__exit__, None, None, None)]
        assert not wait(ends, 0.1).done
        if not is_left:
            (home / "part").unlink()
        ends.append(pool.submit(second.__exit__, None, None, None))
    assert [isinstance(end.exception(), CommandNotFound) for end in ends] == [is_left] * 2


def test_the_peers_cache_is_used_only_if_the_item_would_fail(run, write_both):
    write_both(".cache/model/a")
    assert run("--project", "cat ~/.cache/model/{}").out == "mine\n"
    ended = run("--project", *ONLY_PEERS, "cat ~/.cache/model/{}")
    assert ended.out == "theirs\n" and "the peer's cache" in ended.err


@pytest.mark.parametrize(
    ("code", "mine"),
    [
        ("echo new > ~/results/${1}_${1}.txt", None),
        ("cp job.sh ~/results/a_$1.txt", None),
        ("rm ~/results/a_a.txt", "theirs\n"),
    ],
)
def test_a_discarded_attempt_spares_the_peers_file(code, mine, run, write_both, home, lab_home):
    write_both("results/a_a.txt", mine)
    Path("job.sh").write_text(code)
    run("--project", "bash job.sh")
    assert (lab_home / "results/a_a.txt").read_text() == "theirs\n"
    assert (home / "results/a_a.txt").exists() == (mine is None)


def test_an_item_that_has_missed_a_file_moves_while_it_can(run, near, lab, home):
    (home / "raw").write_text("1\n2\n")
    Path("a").write_text(f"{home}/raw")
    line = "cat $(cat {}) | wc -l | tee -a log"
    ended = run("--project", line)
    assert ended.out == Path("log").read_text() == "2\n" and "may write twice" in ended.err
    ended = zlb_run(*lab.option, *near.option, "--project", *ONLY_PEERS, line, ":::", *"aaa")
    assert ended.out == "2\n" * 3
    logged = Path("log").read_text()
    for options in ONLY_PEERS, ["--line-buffer"]:
        ended = zlb_run(*lab.option, "--project", *options, line, ":::", "a")
        assert (ended.code, ended.out) == (6, "0\n") and "which exists here" in ended.err
    assert Path("log").read_text() == logged
    assert run("--project", "--peer-path", f"{home}/raw", line).out == "0\n"


@pytest.mark.parametrize(
    ("name", "program", "mine"),
    [
        ("edited", "sed -i s/i/o/", "theirs\n"),
        ("sorted", "sort job.sh -o", None),
        ("packed", "gzip", "theirs\n"),
    ],
)
def test_a_peers_file_that_an_unknown_program_replaces_is_put_back(
    name, program, mine, run, write_both, lab_home
):
    write_both(f"{name}/a", mine)
    Path("job.sh").write_text(f"{program} ~/{name}/$1")
    ended = run("--project", "bash job.sh")
    assert (lab_home / name / "a").read_text() == "theirs\n"
    assert f"{lab_home}/{name}/a on lab0 has changed" in ended.err


def test_an_item_lists_and_removes_the_shared_directory_of_its_input(near, home):
    (home / "inbox").mkdir()
    (home / "inbox/a").write_text("1")
    line = "ls -A $(dirname {}) && mv {} . && rmdir $(dirname {})"
    ended = zlb_run(*near.option, *ONLY_PEERS, "--project", line, ":::", f"{home}/inbox/a")
    assert (ended.code, ended.out, Path("a").read_text()) == (0, "a\n", "1")
    assert not (home / "inbox").exists() and not list(home.glob(".zlb-*"))


@pytest.mark.parametrize("options", [["--project"], []])
def test_an_item_that_only_reads_finds_no_token_above_its_input(options, near, home):
    (home / "train/cat").mkdir(parents=True)
    (home / "train/cat/a").write_text("1")
    line = 'ls -A "$(dirname "$(dirname {})")"'
    ended = zlb_run(*near.option, *ONLY_PEERS, *options, line, ":::", f"{home}/train/cat/a")
    assert (ended.code, ended.out) == (0, "cat\n")


def test_writing_to_a_peer_path_beside_the_project_loses_no_output(run):
    Path("a").touch()
    ended = run("--project", "--peer-path=../scratch", "mkdir -p ../scratch; cat {} > ../scratch/b && rm {}")
    assert "not returned" not in ended.err and not Path("a").exists()


@pytest.mark.parametrize("is_script", [False, True])
def test_a_write_that_never_happens_does_not_fail_an_item(is_script, run, write_both):
    write_both("ref/db", theirs="mine\n")
    line = "[ -f ~/ref/db ] || cp job.sh ~/ref/db; cat ~/ref/db #"
    Path("job.sh").write_text(line)
    assert run("--project", *ONLY_PEERS, "bash job.sh" if is_script else line).out == "mine\n"


def test_an_equal_replica_is_put_back_if_the_write_does_happen(lab, write_both, lab_home):
    write_both("taken/db", theirs="mine\n")
    ended = zlb_run(*lab.option, "--project", *ONLY_PEERS, "rm ~/taken/db; echo", ":::", "item")
    assert ended.code == 6
    assert (lab_home / "taken/db").read_text() == "mine\n"


def test_an_equal_replica_is_not_risked_while_the_item_can_run_at_home(run, write_both, home, lab_home):
    write_both("spared/db", theirs="mine\n")
    before = (lab_home / "spared/db").stat().st_ctime_ns
    run("--project", "rm ~/spared/db; echo")
    assert not (home / "spared/db").exists()
    assert (lab_home / "spared/db").stat().st_ctime_ns == before
