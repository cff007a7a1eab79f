"""Trackers of 0.2.0 and of this release keep the same jobs throughout a rolling upgrade, as real processes."""

import signal
import time
from pathlib import Path

import pytest

from tests.compat.releases import CURRENT, open_releases
from tests.support.ports import free_ports
from tests.support.registry_commands import submit
from zlb.core.errors import ZlbError
from zlb.core.limits import SECOND
from zlb.protocols.tracker import admin
from zlb.protocols.tracker.commands import Status, Steer
from zlb.tracker.tracker_client import Trackers

OLD = "d1581b6"
ZLB_KEEPING_TWO_JOBS = "import zlb.core.limits as l, zlb.cli.main as m; l.ENDED_JOBS_MAX = 2; m.main()"


def repeat_until(condition) -> None:
    deadline, last_error = time.monotonic() + 120, None
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except ZlbError as error:  # during an election
            last_error = error
        time.sleep(0.1)
    raise AssertionError(f"the condition never held; last error: {last_error}")


@pytest.mark.slow
@pytest.mark.nightly
def test_eviction_changes_only_when_every_tracker_is_upgraded(tmp_path_factory, tmp_path: Path) -> None:
    endpoints = {name: f"tcp://127.0.0.1:{port}" for name, port in zip("abc", free_ports(3), strict=True)}
    cluster = ",".join(f"{name}={endpoint}" for name, endpoint in endpoints.items())
    running = {}

    def start(release, name):
        options = "--data", str(tmp_path / name), "--cluster", cluster, "--listen", endpoints[name]
        running[name] = release.start("-c", ZLB_KEEPING_TWO_JOBS, "tracker", *options)
        return running[name]

    def leads(name):
        if trackers.state().node == name:
            return True
        trackers.steer(admin.Transfer(name))
        return False

    def list_jobs_of_each():
        """Each replica answers while it leads."""
        found = set()
        for name in endpoints:
            repeat_until(lambda name=name: leads(name))
            found.add(" ".join(line.job for line in trackers.list_jobs()))
        return found

    def end_long_job(long, *short):
        for job in (long, *short):
            trackers.tell(submit(job), once=True)
        for job in (*short, long):
            trackers.tell(Steer(job, Status.CANCELLED), once=True)

    with open_releases(tmp_path_factory) as releases:
        old, new = releases.install(OLD), releases.install(CURRENT)
        for process in [start(old, "a"), start(new, "b"), start(new, "c")]:
            process.wait_for("listening")
        with Trackers(tuple(endpoints.values()), 60 * SECOND) as trackers:
            repeat_until(lambda: leads("b"))
            end_long_job("j-1", "j-2", "j-3")
            assert list_jobs_of_each() == {"j-2 j-3"}

            # The old tracker is away, which must not count as support. It catches up after a restart.
            running["a"].end(signal.SIGKILL)
            end_long_job("j-4", "j-5", "j-6")
            trackers.steer(admin.Cut())
            start(old, "a")
            assert list_jobs_of_each() == {"j-5 j-6"}

            running["a"].end(signal.SIGTERM)
            start(new, "a")
            list_jobs_of_each()
            end_long_job("j-7", "j-8", "j-9")
            running["b"].end(signal.SIGKILL)
            assert start(old, "b").wait_for("written by a newer zlb")
            assert running["b"].popen.wait(60) == 2
            start(new, "b")
            assert list_jobs_of_each() == {"j-7 j-9"}

        at = "--tracker", endpoints["a"]
        assert "was evicted" in new.run("result", "j-8", *at, code=6).err
        assert "no such job" in old.run("result", "j-8", *at, code=6).err
