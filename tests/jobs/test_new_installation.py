"""Work goes on when zlb is upgraded in place, or when the installation that has submitted it is removed."""

import os
import shutil
import signal
import sys
from pathlib import Path

import pytest
from msgspec.structs import replace

from tests.compat.releases import CURRENT, ROOT, check_out, open_releases
from tests.support.waiting import wait_until
from zlb.calls.pool.submitter_environment import SubmitterEnvironment
from zlb.jobs.control import ENVIRONMENT
from zlb.jobs.folder import JobFolder

MAP = """
import os, pathlib, sys, time, zlb
def work(number, home=pathlib.Path.cwd()):
    (home / "started").touch()
    while not (home / "go").exists():
        time.sleep(0.05)
    return number
grid = zlb.Grid(*sys.argv[1:] or [1], max_tasks_per_child=1)
"""


@pytest.fixture
def releases(desk, tmp_path_factory):
    with open_releases(tmp_path_factory) as opened:
        yield opened


def install_copy(releases, release, desk):
    installation = releases.install(release)
    shutil.copytree(check_out(release, releases.cache) / "zlb", "site/zlb")
    installation.environment |= {"PYTHONPATH": os.path.abspath("site"), "ZLB_STATE_DIR": str(desk.state_dir)}
    return installation


def upgrade_during_first_call():
    wait_until(Path("started").exists)
    shutil.rmtree("site/zlb")
    shutil.copytree(ROOT / "zlb", "site/zlb")
    Path("site/zlb/version.py").write_text("__version__ = '99.0.0'")
    Path("go").touch()


@pytest.mark.slow
def test_calls_wait_for_the_restart_of_a_peer_that_was_upgraded(releases, desk):
    server = install_copy(releases, CURRENT, desk)
    peer = server.serve("peer")
    client = releases.install(CURRENT)
    client.environment["ZLB_STATE_DIR"] = str(desk.state_dir)
    program = client.start("-c", MAP + "print('results', *grid.map(work, range(3)))", peer.endpoint)
    upgrade_during_first_call()
    program.wait_for("gets no more calls: zlb was upgraded")
    program.wait_for("calls are waiting for .*restart it")
    peer.end(signal.SIGTERM)
    server.serve("peer", listen=peer.endpoint)
    assert program.wait_for("^results (.*)")[1] == "0 1 2"
    assert sum("gets no more calls" in line for line in program.said) == 1


@pytest.mark.slow
def test_a_job_on_own_cores_goes_on_by_itself_after_an_upgrade(releases, desk):
    installation = install_copy(releases, CURRENT, desk)
    program = installation.start("-c", MAP + "print(grid.map(work, range(3), detach=True).id)")
    folder = JobFolder.locate(desk.state_dir, program.wait_for(r"^r-\w+$")[0])
    upgrade_during_first_call()
    wait_until(lambda: not folder.read_summary().is_open)
    assert folder.read_summary().state == "complete"


@pytest.mark.sampled(2)
@pytest.mark.slow
@pytest.mark.parametrize(("missing", "on_peer"), [("package_file", False), ("python", True)])
def test_a_job_continues_with_the_present_installation(releases, desk, missing, on_peer):
    options = ["--workdir", "."]
    if on_peer:
        server = releases.install(CURRENT)
        server.environment = dict(desk.environment)
        options += "--peer", server.serve("peer").endpoint
    desk.environment["STAGE"] = "final"
    job = desk("run", "--detach", *options, "test -e fixed && printenv {}", ":::", "STAGE").out.strip()
    del desk.environment["STAGE"]
    desk("wait", job, code=6)
    wait_until(lambda: not desk.list_runners())
    file = JobFolder.locate(desk.state_dir, job).path / ENVIRONMENT
    file.write_bytes(replace(SubmitterEnvironment.read(file), **{missing: b"/gone"}).encode())
    Path("fixed").touch()
    desk("retry", job)
    answer = desk("wait", job)
    assert answer.out == "final\n"
    assert answer.err.count(f"continues with {sys.executable}") == 1


@pytest.mark.slow
@pytest.mark.parametrize(("release", "has_its_runner"), [("0.14.0", False), ("0.15.0", True)])
def test_an_installation_that_is_too_old_only_supplies_the_workers(desk, release, has_its_runner):
    python = Path("python").absolute()
    python.write_text(f'#!/bin/sh\necho "$@" >> {python}.log\nexec {sys.executable} "$@"\n')
    python.chmod(0o755)
    version = Path("version.py").absolute()
    version.write_text(f'__version__ = "{release}"\n')
    job = desk("run", "--detach", "--workdir", ".", "test -e fixed && echo {}", ":::", "a").out.strip()
    desk("wait", job, code=6)
    wait_until(lambda: not desk.list_runners())
    file = JobFolder.locate(desk.state_dir, job).path / ENVIRONMENT
    stored = replace(SubmitterEnvironment.read(file), python=bytes(python), package_file=bytes(version))
    file.write_bytes(replace(stored, path=[b"/moved/lib"]).encode())
    Path("fixed").touch()
    desk("retry", job)
    assert desk("wait", job).out == "a\n"
    started = Path("python.log").read_text()
    assert ("runner" in started) == has_its_runner
    assert has_its_runner or "worker" in started


def test_commands_find_the_present_python_in_place_of_the_former():
    stored = SubmitterEnvironment(b"/gone/bin/python", {b"PATH": b"/gone/bin:/usr/bin"}, 0o27)
    present = stored.use_present_installation()
    assert present.list_variables() == {"PATH": f"/gone/bin:{os.path.dirname(sys.executable)}:/usr/bin"}
    assert (present.find_python(), present.umask) == (sys.executable, 0o27)
