"""Jobs with a standby, on machines behind NAT that share no files and do not trust each other's keys."""

import gzip
import json
import os
import shutil
import time
from contextlib import ExitStack

import pytest
from msgspec.structs import replace

from tests.support.internet import Internet, explain_unavailable
from tests.support.keeper_lab import Lab
from tests.support.processes import spawning
from zlb.core.limits import SECOND, TAKEOVER_NS
from zlb.jobs.folder import JobFolder
from zlb.jobs.stored.commit_log import read_commit_log
from zlb.jobs.views.local_run import FolderRunView

pytestmark = pytest.mark.slow

FALSE_HEARTBEAT = """
import os, pathlib, sys
from msgspec.structs import replace
from zlb.jobs.folder import JobFolder
from zlb.jobs.views.lookup import JobFinder
from zlb.protocols.jobs.standby import describe_copy
from zlb.wire.job_messages import SyncJob
folder = JobFolder(pathlib.Path(sys.argv[1]))
state = replace(describe_copy(folder.read_summary(), folder.read_control()), term=7)
with JobFinder(pathlib.Path(os.environ["ZLB_STATE_DIR"])).peers as peers:
    replies = peers.ask_each(peers.discover(folder.read_record().partner.machine), SyncJob(folder.job, state))
print(*[reply.refusal for reply in replies.values()])
"""


@pytest.fixture(scope="module")
def grid(tmp_path_factory, environment):
    if why := explain_unavailable():
        pytest.skip(why)
    with ExitStack() as stack:
        internet, spawn = stack.enter_context(Internet()), stack.enter_context(spawning(environment))
        yield Lab(internet, tmp_path_factory.mktemp("lab"), spawn)


@pytest.fixture
def lab(grid, tmp_path):
    grid.home = tmp_path / "study"
    grid.home.mkdir()
    grid.gates = tmp_path
    for name in "keeper", "worker":
        grid.restart_peer(name)
    return grid


def submit(lab, command, items):
    """The first item ends at once, and each other when its gate opens. Return once that result is mirrored."""
    open_gates(lab, items[0])
    line = f"until test -e {lab.gates}/go-{{}}; do sleep 0.2; done; {command}"
    options = "--project", "--detach", "--standby", "--keeper", "keeper", "-j1"
    said = lab.zlb("laptop", "run", *options, line, ":::", *items)
    assert "with worker-host as its standby" in said.err
    job = said.out.strip()
    lab.wait_until(lambda: count_logged(mirrored(lab, job)) == 1)
    return job


def open_gates(lab, items):
    for item in items:
        (lab.gates / f"go-{item}").touch()


def mirrored(lab, job):
    return JobFolder.locate(lab.machines["worker"].state_dir, job)


def count_logged(folder):
    return len(FolderRunView(folder).read_attempts(0, "succeeded"))


def await_takeover(lab, job):
    time.sleep(TAKEOVER_NS / SECOND - 20)
    lab.wait_until(lambda: mirrored(lab, job).read_control().leads)


def test_the_standby_finishes_the_job_of_a_keeper_whose_disk_is_lost(lab):
    data = {"a": os.urandom(5 << 20), "b": os.urandom(5 << 20), "c": b"small"}
    for name, content in data.items():
        (lab.home / name).write_bytes(content)
    job = submit(lab, "gzip {}; echo {} >>table", "abc")
    assert (
        lab.python("owner", "-c", FALSE_HEARTBEAT, str(mirrored(lab, job).path)).out
        == "there is no such job\n"
    )
    assert lab.kept(job).read_control().pair.term == 0
    lab.switch_off("keeper")
    shutil.rmtree(lab.kept(job).path)
    (lab.gates / "go-a").unlink()  # so that it would hang if it ran again
    open_gates(lab, "bc")
    await_takeover(lab, job)
    status = json.loads(lab.zlb("laptop", "status", job, "--json").out)
    assert (status["keeper"], status["standby"]["host"]) == ("worker-host", "keeper-host")
    lab.zlb("laptop", "wait", job)
    assert {name: gzip.decompress((lab.home / f"{name}.gz").read_bytes()) for name in data} == data
    assert (lab.home / "table").read_text() == "a\nb\nc\n"
    assert len(lab.zlb("laptop", "logs", job, "--json").out.splitlines()) == 3


@pytest.mark.nightly
def test_a_runner_that_loses_the_lead_ends_its_attempt_and_starts_no_other(lab):
    job = submit(lab, f"echo {{}} >>{lab.gates}/ends", "abc")
    copies = lab.kept(job), mirrored(lab, job)
    lab.wait_until(lambda: copies[0].read_summary().running)
    copies[0].change_control(lambda control: replace(control, pair=replace(control.pair, term=1)))
    lab.wait_until(lambda: "copies merge" in copies[0].read_summary().detail)
    open_gates(lab, "b")
    lab.wait_until(lambda: not copies[0].has_runner())
    with read_commit_log(copies[0].path) as commits:
        assert commits.count_own_items("") == 2
    open_gates(lab, "c")
    assert "both machines may write" in lab.zlb("laptop", "wait", job).err
    assert (lab.gates / "ends").read_text().count("c") == 1


@pytest.mark.nightly
def test_orders_reach_a_keeper_that_was_off_and_so_does_the_collection(lab):
    job = submit(lab, "echo {}", "ab")
    lab.switch_off("keeper")
    assert f"keeper-host has a copy of {job} too, but does not answer" in lab.zlb("laptop", "cancel", job).err
    open_gates(lab, "b")
    lab.start_peer("keeper")
    lab.wait_until(lambda: lab.kept(job).read_summary().state == "cancelled")
    assert count_logged(lab.kept(job)) == 1
    lab.zlb("laptop", "retry", job)
    lab.wait_until(lambda: mirrored(lab, job).read_summary().state == "complete")

    lab.switch_off("keeper")
    assert lab.zlb("laptop", "wait", job).out == "a\nb\n"
    assert "standby" not in json.loads(lab.zlb("laptop", "status", job, "--json").out)
    lab.start_peer("keeper")
    lab.wait_until(lambda: not lab.kept(job).exists())


@pytest.mark.nightly
@pytest.mark.parametrize("side", [0, pytest.param(1, marks=pytest.mark.nightly)])
def test_a_job_is_collected_although_one_copy_is_damaged(lab, side):
    job = submit(lab, "echo {}; test {} = a", "ab")
    open_gates(lab, "b")
    lab.wait_until(lambda: mirrored(lab, job).read_summary().state == "failed")
    (lab.kept(job), mirrored(lab, job))[side].find_journal().write_bytes(b"damaged" * 1000)
    said = lab.zlb("laptop", "wait", job, code=6)
    assert said.out == "a\nb\n"
    assert "journal.db cannot be read" in said.err
    lab.zlb("laptop", "forget", job)
    assert not lab.kept(job).exists() and not mirrored(lab, job).exists()


@pytest.mark.nightly
def test_after_a_cut_link_one_runner_stops_and_each_result_arrives_once(lab):
    job = submit(lab, "echo {} | tee -a table", "abc")
    copies = lab.kept(job), mirrored(lab, job)
    with lab.machines["worker"].host.outage():
        await_takeover(lab, job)
        open_gates(lab, "b")
        lab.wait_until(lambda: [count_logged(folder) for folder in copies] == [2, 2])
    lab.wait_until(lambda: sum(folder.read_control().leads for folder in copies) == 1)
    open_gates(lab, "c")  # the other runner lets its started attempt end
    lab.wait_until(lambda: sum(folder.has_runner() for folder in copies) <= 1)
    assert lab.zlb("laptop", "wait", job).out == (lab.home / "table").read_text() == "a\nb\nc\n"


def test_a_job_that_cannot_have_a_standby_is_refused_with_the_reason(lab):
    def refuse(*options):
        return lab.zlb("laptop", "run", "--standby", *options, "echo", ":::", "1", code=2).err

    before = set(lab.root.glob("states/**/r-*"))
    assert "needs --detach" in refuse()
    assert "this machine only" in refuse("--detach", "--local")
    assert "its commands share" in refuse("--detach", "--workdir", ".")
    program = "import zlb; zlb.Grid().options(retries=0).map(abs, [1], detach=True, standby=True)"
    assert "retries=0" in lab.python("laptop", "-c", program, code=1).err.splitlines()[-1]
    lab.restart_peer("worker", trusted="owner")
    assert "worker-host: it takes no functions" in refuse("--detach", "--project")
    assert set(lab.root.glob("states/**/r-*")) <= before
