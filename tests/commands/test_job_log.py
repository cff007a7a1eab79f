"""`--joblog` in attached, resumed and detached runs."""

import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.support.commands import zlb_run
from tests.support.skips import needs_programs

pytestmark = pytest.mark.slow


def read_log(path="log"):
    return [line.split("\t") for line in Path(path).read_text().splitlines()]


@needs_programs("parallel")
def test_the_columns_are_those_of_gnu_parallel(directory, monkeypatch):
    monkeypatch.setenv("PARALLEL_HOME", str(directory))
    commands = "sleep 0.1", "exit 137", "kill $$", "seq 300000"
    words = "-j1", "--retries", "2", "--joblog", "log", ":::", *commands
    subprocess.run(["parallel", *words], capture_output=True, check=False)
    theirs = read_log()
    began = time.time()
    zlb_run("-k", *words)
    ours = read_log()
    assert ours[0] == theirs[0]
    assert sorted(row[:2] + row[4:] for row in ours) == sorted(row[:2] + row[4:] for row in theirs)
    assert began <= float(ours[1][2]) <= time.time() and 0.1 <= float(ours[1][3]) <= time.time() - began


def test_a_resumed_item_keeps_its_host_and_times(near):
    options = "-k", "--checkpoint", "db", "--joblog"
    zlb_run(*near.option, *options, "log", "echo", ":::", "a")
    _, first = read_log()
    assert first[1] == near.node
    zlb_run(*options, "log", "echo", ":::", "b", "a")
    assert read_log()[2] == ["2", *first[1:]]
    assert zlb_run(*options, "log", "changed", ":::", "a").code == 2
    zlb_run(*options, "+log", "echo", ":::", "b", "a", "c")
    assert [row[-1] for row in read_log()] == ["Command", "echo b", "echo a", "echo c"]


def test_equal_items_keep_their_own_times_when_they_are_resumed():
    words = "-kj1", "--checkpoint", "db", "--joblog", "log", "sleep 0.{#}; :", ":::", "a", "a"
    zlb_run(*words)
    before = read_log()
    zlb_run(*words)
    assert read_log() == before


def test_each_wait_writes_the_log_of_a_detached_job(directory):
    words = "-k", "--checkpoint", "db", "--joblog", "log", "exit", ":::", "0"
    zlb_run(*words)
    before = read_log()
    job = zlb_run("--detach", *words, "3").out.strip()
    for _ in range(2):
        assert subprocess.call([sys.executable, "-m", "zlb", "wait", job], cwd=directory.parent) == 6
        *resumed, last = read_log()
        assert resumed == before and last[6:] == ["3", "0", "exit 3"] and float(last[2]) > float(before[1][2])


def test_a_failure_with_exit_code_0_is_not_logged_as_a_success():
    zlb_run("--joblog", "log", "--return", "missing", "true\ntrue", ":::", "a")
    assert read_log()[1][6:] == ["-1", "0", "true\0true a"]


@pytest.mark.parametrize("options", ["missing/log", ".", "-", "+", "+log --detach", "db --checkpoint ./db"])
def test_an_unusable_log_is_refused_before_anything_runs(options):
    ended = zlb_run("--joblog", *options.split(), "touch", ":::", "a")
    assert (ended.code, os.listdir()) == (2, []) and "--joblog" in ended.err


@pytest.mark.skipif(not os.path.exists("/dev/full"), reason="needs /dev/full")
def test_a_full_disk_causes_one_warning():
    ended = zlb_run("-k", "--joblog", "/dev/full", "echo", ":::", "a", "b")
    assert (ended.out, ended.err.count("is incomplete")) == ("a\nb\n", 1)
