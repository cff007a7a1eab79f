"""Who gets the submitter's environment: the owner's machines, and not a colleague's, whoever keeps the job."""

import os
import re
from contextlib import ExitStack

import pytest

from tests.support.internet import Internet, explain_unavailable
from tests.support.keeper_lab import Lab
from tests.support.processes import spawning
from zlb.jobs.folder import JobFolder
from zlb.jobs.stored.file_names import VARIABLES

pytestmark = [pytest.mark.slow, pytest.mark.nightly]

SECRET = os.urandom(8).hex()
OWN = f"keeper-host:{SECRET}"
COLLEAGUES = "worker-host:"
PROBE = "sleep 1; echo $(uname -n):$(printenv UN{}ED)"
"""It mentions no variable."""
ITEMS = ":::", *["NAM"] * 8
PROGRAM = f"""
import os, subprocess, sys, zlb
def probe(_):
    return subprocess.getoutput({PROBE.format("NAM")!r})
with zlb.Grid(env={{"UNNAMED": None}} if "withheld" in sys.argv else None) as grid:
    for value in sys.argv[1].split(","):
        os.environ["UNNAMED"] = value
        if "detached" in sys.argv:
            print(*grid.map(probe, range(8), detach=True, keeper="keeper").result(), sep="\\n")
        else:
            print(*grid.map(probe, range(8)), sep="\\n")
"""


@pytest.fixture(scope="module")
def lab(tmp_path_factory, environment):
    if why := explain_unavailable():
        pytest.skip(why)
    with ExitStack() as stack:
        internet, spawn = stack.enter_context(Internet()), stack.enter_context(spawning(environment))
        yield Lab(internet, tmp_path_factory.mktemp("lab"), spawn, own=("laptop", "keeper"))


@pytest.fixture(autouse=True)
def _export_secret(lab, monkeypatch):
    monkeypatch.setenv("UNNAMED", SECRET)


def list_holders(lab):
    """Return the other machines that have the secret on their disks."""
    holders = set()
    for name in ("hub", "keeper", "worker"):
        files = *lab.machines[name].state_dir.rglob("*"), *(lab.root / f"tmp-{name}").rglob("*")
        if any(file.is_file() and SECRET.encode() in file.read_bytes() for file in files):
            holders.add(name)
    return holders


def detach(lab, *options, command=PROBE):
    answer = lab.zlb("laptop", "run", "--workdir", "...", "--detach", *options, command, *ITEMS)
    return re.search(r"\br-\w{6}\b", answer.out)[0]


def test_commands_get_it_on_the_owners_machine_only(lab):
    assert set(lab.zlb("laptop", "run", "--workdir", "...", PROBE, *ITEMS).out.splitlines()) == {
        OWN,
        COLLEAGUES,
    }


def test_a_colleagues_environment_does_not_reach_the_owners_machine(lab):
    lab.restart_peer("keeper", trusted="worker")
    try:
        answer = lab.zlb("worker", "run", "--workdir", "...", PROBE, *ITEMS)
    finally:
        lab.restart_peer("keeper")
    assert "keeper-host:" in answer.out.splitlines()


def test_with_volunteers_no_machine_gets_it(lab):
    answer = lab.zlb("laptop", "run", "--volunteers", PROBE, *ITEMS)
    assert set(answer.out.splitlines()) == {"keeper-host:", COLLEAGUES}


def test_calls_get_it_as_it_was_at_their_submission(lab):
    lines = lab.python("laptop", "-c", PROGRAM, "first,second").out.splitlines()
    assert set(lines[:8]) == {"keeper-host:first", COLLEAGUES}
    assert set(lines[8:]) == {"keeper-host:second", COLLEAGUES}


def test_env_withholds_a_variable(lab):
    assert "first" not in lab.python("laptop", "-c", PROGRAM, "first", "withheld").out


def test_detached_calls_get_it(lab):
    lines = lab.python("laptop", "-c", PROGRAM, "first", "detached").out.splitlines()
    assert set(lines) == {"keeper-host:first", COLLEAGUES}


def test_a_colleagues_keeper_and_its_job_lack_it(lab):
    job = detach(lab, "--keeper", "worker")
    assert not list_holders(lab)
    assert set(lab.zlb("laptop", "wait", job).out.splitlines()) == {"keeper-host:", COLLEAGUES}


@pytest.mark.parametrize("keeper", ["keeper", "worker"])
def test_of_a_keeper_and_its_standby_only_the_owners_stores_it(lab, keeper):
    job = detach(lab, "--keeper", keeper, "--standby", command="sleep 2 # {}")
    assert list_holders(lab) == {"keeper"}
    lab.zlb("laptop", "wait", job)
    lab.wait_until(lambda: not list_holders(lab))
    assert not (JobFolder.locate(lab.machines["laptop"].state_dir, job).path / VARIABLES).exists()


def test_it_follows_a_job_to_the_owners_machine_only(lab):
    job = detach(lab, "--keeper", "worker", command="sleep 600 # {}")
    lab.zlb("laptop", "retry", job, "--keeper", "keeper")
    assert list_holders(lab) == {"keeper"}
    lab.zlb("laptop", "retry", job, "--keeper", "worker")
    assert "worker" not in list_holders(lab)
    lab.zlb("laptop", "cancel", job)
