"""`zlb undo` after real runs: what their summary says, and what their checkpoint does afterwards."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.deliveries import enter_project, read_tree, shell
from tests.support.processes import run_zlb
from tests.support.skips import require_command
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
RUN = "run", "--local", "--project", "-j1"


@pytest.fixture(autouse=True)
def root(tmp_path, monkeypatch):
    enter_project(tmp_path, monkeypatch)


def call(*words, code=0):
    done = run_zlb(words, os.environ)
    assert done.code == code, done.err
    return done.err


def run(*words, is_detached):
    if not is_detached:
        return call(*RUN, *words)
    return call(*RUN, "--detach", *words) + call("wait")


@pytest.mark.sampled(2)
@pytest.mark.parametrize("is_detached", [False, True])
def test_a_checkpoint_runs_the_undone_items_again(is_detached):
    words = (
        "--checkpoint",
        "../c.db",
        "--name",
        "night",
        ":::",
        "echo 1 >> a",
        "echo 2 >> a",
        "rm d/b",
        "echo idle",
    )
    before = read_tree()
    said = run(*words, is_detached=is_detached)
    after = read_tree()
    count = "the job has changed 2 existing files" if is_detached else "2 existing files changed"
    assert said.count("zlb undo") == 1 and f"{count} (1 deleted): zlb undo r-" in said
    call("undo", "night")
    assert read_tree() == before
    said = run(*words, is_detached=False)
    assert read_tree() == after
    assert "1 item came from" in said and "the checkpoint" not in said


@pytest.mark.sampled(2)
@pytest.mark.parametrize("is_detached", [False, True])
def test_a_job_without_a_record_does_not_let_an_earlier_one_be_undone(is_detached):
    run("rm", ":::", "a", is_detached=False)
    assert "zlb undo" not in run("--no-undo", "rm", ":::", "d/b", is_detached=is_detached)
    assert "no record" in call("undo", code=6)
    assert (Path("a").exists(), len(list(Path("../state/undo").iterdir()))) == (False, 1)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("is_detached", [False, True])
def test_a_checkpoint_does_not_double_the_changes_of_an_undo_that_was_taken_back(is_detached):
    words = "--checkpoint", "../c.db", "echo {} >> a", ":::", "1", "2"
    run(*words, is_detached=is_detached)
    call("undo", re.search(r"(\S+) takes that back", call("undo"))[1])
    assert "undone again" in run(*words, is_detached=False)
    assert Path("a").read_text() == "a\n1\n2\n"


def test_a_checkpoint_names_the_files_that_undo_has_left_of_the_items_that_it_repeats():
    words = "--checkpoint", "../c.db", ":::", "echo 1 >> a; touch 1", "echo 2 >> d/b"
    run(*words, is_detached=False)
    shell("echo mine >> a; echo mine >> d/b")
    call("undo", code=6)
    assert "items that have changed a. These items run again" in run(*words, is_detached=False)
    assert Path("d/b").read_text() == "bb\n2\nmine\n"


def test_commands_in_the_users_directory_have_no_record():
    call("run", "--local", "rm", ":::", "a")
    assert "ran in your own directory" in call("undo", code=6)
    assert not Path("../state/undo").exists()


def test_a_running_job_is_refused(tmp_path):
    line = f"touch {{}}; test {{}} = 1 || until test -e {tmp_path}/go; do sleep 0.1; done"
    with subprocess.Popen([sys.executable, "-m", "zlb", *RUN, line, ":::", "1", "2"]):
        try:
            wait_until(Path("1").exists)
            assert "is still running" in call("undo", code=2)
        finally:
            shell("touch ../go")


def test_after_a_run_without_deliveries_the_job_before_it_must_be_named():
    before = read_tree()
    call(*RUN, "rm", ":::", "a")
    call(*RUN, "rm", ":::", "d/b")
    call(*RUN, "false", ":::", "a", code=6)
    said = call("undo", code=6)
    assert not Path("d/b").exists()
    call("undo", re.search(r"(\S+): name it", said)[1])
    call("undo")
    assert read_tree() == before


def test_a_run_that_has_only_read_its_checkpoint_does_not_hide_the_job_before_it():
    before = read_tree()
    for _ in range(2):
        call(*RUN, "--checkpoint", "../c.db", "cp {} {}.out", ":::", "a")
    call("undo")
    assert read_tree() == before


def run_on_small_disk(script, folder):
    """The files, the store and the records share 40 MiB. `leave N` fills all but N MiB."""
    require_command("unshare", "-mn", "mount", "-t", "tmpfs", "none", str(folder))
    start = """
        mount -t tmpfs -o size=40m none "$1"; mkdir "$1/work"; cd "$1/work"
        export ZLB_STORE_DIR=$1/store ZLB_STATE_DIR=$1/state
        zlb() { "$0" -m zlb "$@"; }
        leave() { head -c $(($(df -k --output=avail . | tail -1) - $1 * 1024))k /dev/zero >> ../filler; }
        for name in a b c d; do head -c 5M /dev/urandom > $name; done
    """
    words = "unshare", "-mn", "bash", "-ec", start + script, sys.executable, folder
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stderr


def test_versions_stay_while_no_write_needs_their_room(tmp_path_factory):
    script = "leave 14; zlb run --local -j1 --halt now,fail=1 --return {} 'head -c 5M /dev/zero > {}' ::: a b; zlb undo"
    assert "dropped" not in run_on_small_disk(script, tmp_path_factory.mktemp("disk"))


def test_versions_make_room_for_local_items_of_their_own_and_a_later_job(tmp_path_factory):
    script = """
        leave 14; zlb run --local -j1 --halt now,fail=1 --return {} 'head -c 5M /dev/zero 2> /dev/null > {}' ::: a b c d
        zlb run --local --return {} 'head -c 6M /dev/zero > {}' ::: new
    """
    assert run_on_small_disk(script, tmp_path_factory.mktemp("disk")).count("are dropped") == 2


JOIN_FAR_PEER = """
    ip link set lo up; ip address add 10.9.0.1/32 dev lo
    mkdir ../far; mount -t tmpfs none ../far
    ZLB_STORE_DIR=$1/far/store ZLB_STATE_DIR=$1/far/state ZLB_NICE=0 unshare -u sh -c 'hostname far; exec "$@"' sh \\
        "$0" -um zlb grid create --advertise tcp://10.9.0.1:7401 --slots 1 > ../far/log 2>&1 &
    trap "kill $!; wait" EXIT
    until grep -q listening ../far/log; do kill -0 $!; sleep 0.2; done
    zlb grid join "$(grep trust-owner ../far/log | grep -o 'zlb1:[A-Za-z0-9_-]*' | tail -1)"
"""
COLLECT_AT_END = """job=$(zlb run --detach "$@")
    until zlb status $job | grep -qE '^status.*(complete|failed)'; do sleep 1; done
    zlb wait $job"""


@pytest.mark.nightly
@pytest.mark.parametrize("run", ['zlb run "$@"', COLLECT_AT_END], ids=["attached", "detached"])
def test_results_of_another_machine_get_their_room_when_they_arrive(tmp_path_factory, run):
    require_command("unshare", "-n", "ip", "link")
    script = f"""
        run() {{ {run}; }}
        leave 14; run -j1 --return {{1}} 'head -c {{2}} /dev/zero > {{1}}' ::: a b c :::+ 5M 5M 1
        echo second job >&2
        run -j1 --return {{}} 'head -c 5M /dev/urandom > {{}}' ::: a b d c
    """
    first, second = run_on_small_disk(JOIN_FAR_PEER + script, tmp_path_factory.mktemp("disk")).split(
        "second job"
    )
    assert "are dropped" not in first
    assert "are dropped" in second
