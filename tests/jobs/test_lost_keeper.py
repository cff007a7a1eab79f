"""Jobs whose keeper is switched off, and that are moved, replaced or given up, on machines that share no files."""

import os
from contextlib import ExitStack

import pytest

from tests.support.internet import Internet, explain_unavailable
from tests.support.keeper_lab import Lab
from tests.support.processes import spawning
from zlb.jobs.folder import JobFolder
from zlb.wire.call_messages import JOB_MOVED

pytestmark = pytest.mark.slow

MAP = """
import os, sys, time, zlb
gate = sys.argv[1]
def add(number, data):
    while number and not os.path.exists(gate):
        time.sleep(0.1)
    return number + len(data)
if len(sys.argv) == 2:
    print(zlb.Grid().map(add, [0, 1, 2], [bytes(3 << 20), b"x" * 100_000, b""], detach=True, keeper="keeper").id)
else:
    job = zlb.Grid().job(sys.argv[2])
    job.retry(keeper="laptop")
    assert job.keeper != "keeper-host"
    print(job.result())
"""
INTERRUPT = """
import os, runpy
from zlb.jobs.submitter.keeper_link import KeeperLink
commit = KeeperLink.commit
KeeperLink.commit = lambda *arguments: (commit(*arguments), os._exit(9))
runpy.run_module("zlb", run_name="__main__")
"""
PATIENT = """
import runpy
from zlb.jobs import dismissals
dismissals.DISMISS_S = 60.0
runpy.run_module("zlb", run_name="__main__")
"""
"""A command for which a former keeper stops in time, even on a loaded machine."""


@pytest.fixture(scope="module")
def grid(tmp_path_factory, environment):
    if why := explain_unavailable():
        pytest.skip(why)
    with ExitStack() as stack:
        internet, spawn = stack.enter_context(Internet()), stack.enter_context(spawning(environment))
        yield Lab(internet, tmp_path_factory.mktemp("lab"), spawn)


@pytest.fixture
def lab(grid, tmp_path):
    """Each test has its own project, and begins with both peers."""
    grid.home = tmp_path / "study"
    grid.home.mkdir()
    grid.gate = tmp_path / "gate"
    for name in "keeper", "worker":
        grid.restart_peer(name)
    return grid


def submit(lab, command, *items, options=()):
    """Only the first item ends before the gate opens."""
    line = f"test {{}} = {items[0]} || until test -e {lab.gate}; do sleep 0.1; done; {command}"
    return lab.zlb("laptop", "run", "--project", "--detach", "-j1", *options, line, ":::", *items).out.strip()


def collect_first_and_lose_keeper(lab, job):
    lab.wait_until(lambda: lab.kept(job).read_summary().attempts)
    lab.zlb("laptop", "result", job, code=4)
    lab.switch_off("keeper")


def await_dismissal(lab, job):
    """If a former keeper takes more than `DISMISS_S` to stop, it is the next command that deletes its copy."""

    def is_deleted():
        if lab.kept(job).exists():
            lab.zlb("laptop", "jobs")
        return not lab.kept(job).exists()

    lab.wait_until(is_deleted)


def own(lab, job):
    return JobFolder.locate(lab.machines["laptop"].state_dir, job)


@pytest.mark.nightly
def test_interrupted_move_is_repeated_and_the_former_keeper_stops_by_itself(lab):
    for name in "ab":
        (lab.home / name).write_bytes(os.urandom(2 << 20))
    job = submit(lab, "gzip {}; echo {} >>table", "a", "b", options=("--keeper", "keeper"))
    collect_first_and_lose_keeper(lab, job)
    assert not (lab.home / "a").exists()
    lab.python("laptop", "-c", INTERRUPT, "retry", job, "--keeper", "worker", code=9)
    assert "was interrupted: repeat" in lab.zlb("laptop", "result", job, code=5).err
    for _ in range(2):
        lab.zlb("laptop", "retry", job, "--keeper", "worker")
    moved = JobFolder.locate(lab.machines["worker"].state_dir, job)
    lab.wait_until(lambda: moved.read_summary().running)
    assert moved.read_summary().retries == 2

    lab.start_peer("keeper")
    lab.wait_until(lambda: lab.kept(job).read_summary().detail == JOB_MOVED)
    lab.gate.touch()
    lab.python("laptop", "-c", PATIENT, "wait")
    assert (lab.home / "table").read_text() == "a\nb\n"
    assert sorted(os.listdir(lab.home)) == ["a.gz", "b.gz", "table"]
    assert not lab.kept(job).exists()
    assert not (own(lab, job).path / "spare").exists()


def test_map_moves_to_its_submitter(lab):
    job = lab.python("laptop", "-c", MAP, str(lab.gate)).out.strip()
    collect_first_and_lose_keeper(lab, job)
    lab.gate.touch()
    assert lab.python("laptop", "-c", MAP, str(lab.gate), job).out == f"{[3 << 20, 100_001, 2]}\n"
    assert not (own(lab, job).path / "spare").exists()


@pytest.mark.nightly
def test_collected_job_needs_no_keeper_and_does_not_move_once_replaced(lab):
    words = "--project", "--checkpoint", "../c.db", f"test -e {lab.gate} && echo {{}} >>table", ":::", "a"
    job = lab.zlb("laptop", "run", "--detach", "--keeper", "keeper", *words).out.strip()
    lab.zlb("laptop", "wait", job, code=6)
    lab.switch_off("keeper")
    assert "1 of 1 item failed" in lab.zlb("laptop", "wait", job, "--timeout", "60", code=6).err
    lab.gate.touch()
    lab.zlb("laptop", "run", "--local", *words)
    assert "zlb retry" not in lab.zlb("laptop", "wait", job, "--timeout", "20", code=6).err
    assert "was replaced" in lab.zlb("laptop", "retry", job, "--keeper", "worker", code=6).err
    assert (lab.home / "table").read_text() == "a\n"


@pytest.mark.nightly
def test_new_run_of_a_checkpoint_replaces_the_job(lab):
    work = lab, "echo {} >>table", "a", "b"
    job = submit(*work, options=("--keeper", "keeper", "--checkpoint", "c.db"))
    collect_first_and_lose_keeper(lab, job)
    second = submit(*work, options=("--keeper", "worker", "--checkpoint", "c.db"))
    assert f"{second} has taken over" in lab.zlb("laptop", "retry", job, "--keeper", "worker", code=6).err
    lab.switch_off("worker")
    assert "does not answer" in lab.zlb("laptop", "cancel", second, code=5).err
    lab.gate.touch()
    lab.zlb("laptop", "retry", second, "--keeper", "laptop")
    lab.start_peer("keeper")
    lab.zlb("laptop", "wait")
    assert (lab.home / "table").read_text() == "a\nb\n"
    await_dismissal(lab, job)


@pytest.mark.nightly
def test_a_map_without_packages_does_not_wait_for_peers_that_have_its_python(lab):
    """One peer with another Python makes the submission ask all of them what they lack."""
    program = """if True:
        import zlb
        from zlb.jobs.job_peers import JobPeers
        JobPeers.list_pythons = lambda self: {"3.99"}
        print(zlb.Grid().map(abs, [-1], detach=True).result())
    """
    assert lab.python("laptop", "-c", program).out == "[1]\n"
