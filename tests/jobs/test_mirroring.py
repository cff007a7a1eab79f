"""Two copies of a job on real disks: what the mirror copies, merges and deletes, and what heartbeats make of it."""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest
from msgspec.structs import replace

from tests.sim_harness.job_disks import store_attempt
from tests.sim_harness.standby import FIRST, JOB, make_control
from tests.support.round_hooks import make_hooks
from tests.support.waiting import wait_until
from zlb.api.catalog.handles import RunHandle
from zlb.core.errors import ZlbError
from zlb.core.job_phase import Complete, Failed
from zlb.jobs import keeper_disk
from zlb.jobs.control import control_job
from zlb.jobs.folder import JobFolder, JobRecord, Partner
from zlb.jobs.standby.job_copy import JobCopy, MirrorProcess
from zlb.jobs.standby.mirror import ResultMirror
from zlb.jobs.standby.partner_disk import mark_collected
from zlb.jobs.standby.tombstones import has_tombstone
from zlb.jobs.stored.result_store import PageWriter, open_results, read_pages
from zlb.jobs.submitter.keeper_link import KeeperLink, LocalCalls
from zlb.jobs.views.local_run import FolderRunView
from zlb.maps.journal import Journal
from zlb.maps.work_kind import FUNCTIONS
from zlb.protocols.jobs.life import fail_job
from zlb.protocols.jobs.standby import step_down

pytestmark = pytest.mark.slow


def make_copy(root, side):
    folder = JobFolder.locate(root / f"lab{side}", JOB)
    folder.make()
    open_results(folder.path, has_standby=True).close()
    folder.change_control(lambda _: make_control(side))
    partner = Partner(f"m{1 - side}", f"lab{1 - side}", bytes(32), "")
    folder.write_record(JobRecord(replace(FIRST, keeper=f"lab{side}"), store_format=4, partner=partner))
    return folder


@pytest.fixture
def keeper(tmp_path):
    return make_copy(tmp_path, 0)


@pytest.fixture
def standby(tmp_path):
    return make_copy(tmp_path, 1)


@contextmanager
def open_writer(folder, round_number=0):
    writer = PageWriter(
        folder.path, round_number, FUNCTIONS, make_hooks(1 << 40), has_standby=True, lists_pins=True
    )
    writer.journal = Journal(FIRST)
    try:
        yield writer
    finally:
        writer.discard()


def run_item(folder, number, outcome="succeeded", round_number=0):
    with open_writer(folder, round_number) as writer:
        held = store_attempt(writer, number, f"item {number}", outcome)
        writer._commit([held], has_results=True, is_last=False)


def mirror(source, target):
    copying = ResultMirror(target, KeeperLink(LocalCalls(), str(source.state_dir), JOB), b"")
    while copying.copy_more():
        pass


def find_ended(folder, round_number=0):
    with open_writer(folder, round_number) as writer:
        return writer.find_ended(range(12))


def read_results(folder):
    return {path.name: path.read_bytes() for path in folder.path.glob("result-*") if path.stat().st_size}


def collect(folder):
    mark_collected(str(folder.state_dir), JOB, [page.name for page in read_pages(folder.path, 0)])
    keeper_disk.delete_results(str(folder.state_dir), JOB, list(read_results(folder)))


def list_logged(folder, only="all"):
    return [attempt.number for attempt in FolderRunView(folder).read_attempts(0, only)]


def exchange_heartbeats(*folders):
    first, second = (
        JobCopy(
            folder, folder.read_record().partner, MirrorProcess(folder, lambda _: "not trusted"), lambda: None
        )
        for folder in folders
    )
    for _ in range(2):
        second.on_heard(first.describe())
        first.on_heard(second.describe())


def test_results_ends_and_attempts_are_copied_once_and_not_back(keeper, standby):
    run_item(keeper, 0)
    mirror(keeper, standby)
    run_item(keeper, 1, "failed")
    mirror(keeper, standby)
    mirror(standby, keeper)
    assert read_results(standby) == read_results(keeper)
    assert len(read_pages(keeper.path, 0)) == len(read_pages(standby.path, 0)) == 2
    assert find_ended(standby) == {0: False, 1: True}
    assert list_logged(standby) == list_logged(keeper) == [0, 1]
    with open_writer(standby) as writer:
        assert [(group.cause, group.count) for group in writer.group_failures()] == [("ValueError", 1)]


def test_collected_items_stay_ended_and_take_no_room(keeper, standby):
    run_item(keeper, 0)
    mirror(keeper, standby)
    run_item(keeper, 1)
    collect(keeper)
    mirror(keeper, standby)
    assert find_ended(standby) == {0: False, 1: False}
    assert list_logged(standby) == [0, 1]
    assert not read_results(standby)


def test_pages_that_vanish_from_a_failing_disk_do_not_count_as_collected(keeper, standby):
    run_item(keeper, 0)
    mirror(keeper, standby)
    copied = read_results(standby)
    keeper_disk.delete_results(str(keeper.state_dir), JOB, list(copied))
    mirror(keeper, standby)
    run_item(keeper, 1)
    keeper_disk.delete_results(str(keeper.state_dir), JOB, list(read_results(keeper)))
    with pytest.raises(FileNotFoundError):
        mirror(keeper, standby)
    assert read_results(standby) == copied
    assert find_ended(standby) == {0: False}


def test_after_a_cut_link_both_have_each_success(keeper, standby):
    run_item(keeper, 0)
    run_item(keeper, 1, "failed")
    run_item(standby, 0, "failed")
    run_item(standby, 1)
    run_item(standby, 2)
    keeper.write_summary(FIRST.in_phase(Failed()))
    mirror(keeper, standby)
    mirror(standby, keeper)
    for folder in keeper, standby:
        assert find_ended(folder) == {0: False, 1: False, 2: False}
        assert not list_logged(folder, "failed")
    assert keeper.read_summary().phase == Complete()


def test_the_keeper_retries_what_has_failed_only_on_the_standby(keeper, standby):
    run_item(keeper, 0, "failed")
    mirror(keeper, standby)
    run_item(standby, 1)
    mirror(standby, keeper)
    assert keeper.read_control().retries == standby.read_control().retries == 0
    before = read_results(keeper)
    keeper.change_control(step_down)
    run_item(standby, 2, "failed")
    mirror(standby, keeper)
    exchange_heartbeats(keeper, standby)
    assert keeper.read_control().leads and standby.read_control().retries == 1
    assert find_ended(keeper, 1) == {1: False}
    assert read_results(keeper) == before, "the failed attempt's files would reach the project"


def test_a_copy_of_a_collected_job_lets_its_attempts_end(keeper):
    copy = JobCopy(keeper, keeper.read_record().partner, MirrorProcess(keeper, str), lambda: None)
    with closing(keeper.claim()):
        copy.on_forgotten()
        assert keeper.must_yield() and keeper.read_control().wanted == "paused"
    copy.on_forgotten()
    assert not keeper.exists()


def test_a_new_result_waits_until_the_runner_has_yielded(keeper, standby):
    run_item(standby, 0)
    with ThreadPoolExecutor() as threads, closing(keeper.claim()):
        merged = threads.submit(mirror, standby, keeper)
        wait_until(keeper.must_yield)
        assert not merged.done()
    assert list_logged(keeper) == [0] and not keeper.must_yield()


def test_a_result_that_the_keeper_has_too_does_not_wait_for_its_runner(keeper, standby):
    run_item(keeper, 0)
    run_item(standby, 0)
    with closing(keeper.claim()):
        mirror(standby, keeper)
    assert list_logged(keeper) == [0]


def test_a_retry_supersedes_a_failure_that_is_copied_with_it(keeper, standby):
    run_item(keeper, 0, "failed")
    run_item(keeper, 1, "failed")
    run_item(keeper, 0, round_number=1)
    mirror(keeper, standby)
    assert list_logged(standby, "failed") == [1]
    with open_writer(standby, 1) as writer:
        assert writer.count_ended() == (1, 0)
        assert not writer.group_failures()


def test_a_keeper_that_was_restored_from_a_backup_is_still_mirrored(keeper, standby):
    run_item(keeper, 0)
    backup = keeper.find_journal().read_bytes()
    run_item(keeper, 1)
    mirror(keeper, standby)
    keeper.find_journal().write_bytes(backup)
    run_item(keeper, 2)
    mirror(keeper, standby)
    assert list_logged(standby) == [0, 1, 2]


def test_a_truncated_result_does_not_end_its_item(keeper, standby):
    run_item(keeper, 0)
    (name,) = read_results(keeper).keys() - {read_pages(keeper.path, 0)[0].name}
    os.truncate(keeper.path / name, 3)
    with pytest.raises(OSError, match="damaged"):
        mirror(keeper, standby)
    assert not find_ended(standby)


def test_a_full_standby_copies_nothing(keeper, standby, monkeypatch):
    run_item(keeper, 0)
    monkeypatch.setenv("ZLB_KEEPER_BYTES", "10")
    with pytest.raises(OSError, match="no room"):
        mirror(keeper, standby)
    assert not find_ended(standby) and not read_results(standby)


def test_both_show_the_lag_and_the_standby_ends_only_without_any(keeper, standby):
    run_item(keeper, 0)
    mirror(keeper, standby)
    run_item(keeper, 1)
    keeper.write_summary(FIRST.in_phase(Complete()))
    exchange_heartbeats(keeper, standby)
    for folder in keeper, standby:
        assert folder.read_summary().keeper == "lab0"
        assert folder.read_summary().standby.describe() == "lab1, 1 item behind, not trusted"
    assert standby.read_summary().is_open
    mirror(keeper, standby)
    exchange_heartbeats(keeper, standby)
    assert keeper.read_summary().standby.describe() == "lab1, up to date"
    assert standby.read_summary().phase == Complete()


def test_an_order_on_the_standby_reaches_the_keeper_and_forgetting_leaves_a_tombstone(keeper, standby):
    control_job(standby, "cancel")
    exchange_heartbeats(keeper, standby)
    assert keeper.read_summary().state == "cancelled"
    assert not keeper.read_control().holds_grant
    with pytest.raises(ZlbError, match="only the machine that has submitted it"):
        control_job(keeper, "retry", make_control(0).grant)
    control_job(keeper, "forget")
    assert has_tombstone(keeper, "m1") and not has_tombstone(keeper, "m2")


def test_a_copy_that_has_broken_down_is_forgotten_alone(keeper):
    keeper.change_control(lambda control: fail_job(control, "an input is damaged"))
    control_job(keeper, "forget")
    assert not keeper.exists() and not has_tombstone(keeper, "m1")


def test_a_copy_that_has_broken_down_passes_a_cancellation_on(keeper, standby):
    keeper.change_control(lambda control: fail_job(control, "an input is damaged"))
    control_job(keeper, "cancel")
    exchange_heartbeats(keeper, standby)
    assert standby.read_summary().state == "cancelled"


def test_a_copy_on_a_read_only_disk_sends_no_heartbeat(keeper, standby, monkeypatch):
    monkeypatch.setattr(os, "access", lambda path, mode: path != keeper.path)
    with pytest.raises(OSError, match="read-only"):
        exchange_heartbeats(keeper, standby)


def test_the_rest_of_an_interrupted_fetch_is_deleted(keeper, standby):
    (standby.path / "collected-result-00.part").write_bytes(b"half")
    run_item(keeper, 0)
    mirror(keeper, standby)
    assert not list(standby.path.glob("collected-*"))


def test_a_followed_log_shows_each_attempt_once_when_the_other_machine_answers(keeper, standby):
    run_item(keeper, 0)
    mirror(keeper, standby)
    run_item(keeper, 1)
    run_item(standby, 2)
    standby.write_summary(FIRST.in_phase(Complete()))
    run = RunHandle(JOB, FolderRunView(keeper))
    attempts = run.list_attempts(False, True, print, lambda _: setattr(run, "view", FolderRunView(standby)))
    assert [attempt.number for attempt, _ in attempts] == [0, 1, 2]
