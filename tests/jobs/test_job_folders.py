"""Rules about a job's folder and journal that need no process."""

import errno
import os
import pickle
from concurrent.futures import Future
from contextlib import closing
from dataclasses import dataclass
from types import SimpleNamespace
from unittest.mock import Mock

import cloudpickle
import msgspec
import pytest
from msgspec.structs import replace

from tests.support.round_hooks import make_hooks
from zlb.calls.client.map_delivery import MapDelivery, Unpacked
from zlb.core.errors import ZlbError
from zlb.core.grid_errors import JobFailed, Unreachable
from zlb.core.job_phase import Failed, Paused, Waiting
from zlb.core.limits import FAILURE_GROUPS_MAX, JOURNAL_TEXT_BYTES_MAX
from zlb.drivers.curve import own_curve_key
from zlb.jobs import keeper_disk
from zlb.jobs.control import control_job, sign_grant
from zlb.jobs.folder import JobControl, JobFolder, JobRecord, encode_path, list_jobs_of, prune_records
from zlb.jobs.keeper.service import KeeperService
from zlb.jobs.recorder import describe_new_job, record_detached
from zlb.jobs.stored import result_store
from zlb.jobs.stored.formats import (
    DeliveredFiles,
    Destination,
    KeptResults,
    SubmissionNote,
    SubmittedItem,
    encode_frame,
)
from zlb.jobs.stored.result_reader import KeptResultReader
from zlb.jobs.submitter.collected import Collected
from zlb.jobs.submitter.collection import Collection
from zlb.jobs.submitter.keeper_link import KeeperLink
from zlb.jobs.views.lookup import KeptRunView
from zlb.maps.checkpoint.journal_tables import open_journal_file
from zlb.maps.journal import OTHER_CAUSES, Ending, Journal
from zlb.maps.work_kind import FUNCTIONS
from zlb.membership.grid_files import GRID_FILE, GridRecord, change_record
from zlb.membership.signing_key import own_key
from zlb.protocols.calls.attempts import CRASHED, RAISED, AttemptRecord
from zlb.protocols.jobs.access import hide_items
from zlb.protocols.membership.admission import sign_payload
from zlb.wire.job_messages import ControlRun, JobReply
from zlb.wire.membership_messages import Revocation

KEEPER_KEY = b"k" * 32
NO_REPLY = object()


@pytest.fixture
def folder(tmp_path):
    summary = describe_new_job("map", "train", keeper="lab")
    folder = JobFolder.locate(tmp_path, summary.job)
    folder.make()
    folder.write_record(JobRecord(summary, store_format=2))
    folder.change_control(lambda _: JobControl(grant=sign_grant(folder, KEEPER_KEY)))
    return folder


def test_failed_item_runs_again_in_a_retry_but_not_after_a_crash(folder):
    def find_ended(round_number):
        store = result_store.PageWriter(folder.path, round_number, FUNCTIONS, make_hooks(1))
        ended = store.find_ended([0, 1, 2])
        store.discard()
        return ended

    with closing(open_journal_file(folder.path / "journal.db")) as db, db:
        db.execute(result_store.SCHEMA[0])
        db.execute("INSERT INTO items VALUES (0, 0, 0), (1, 0, 1)")
    assert (find_ended(0), find_ended(1)) == ({0: False, 1: True}, {0: False})


def test_only_a_grant_between_the_same_machines_replaces_the_stored_one(folder):
    stored = folder.read_control().grant
    for other in (replace(stored, keeper=b"x" * 32), replace(stored, submitter=b"x" * 32)):
        control_job(folder, "cancel")
        with pytest.raises(ZlbError, match="signs a new one"):
            control_job(folder, "retry", other)
        assert not folder.read_control().holds_grant
    control_job(folder, "retry", renewed := replace(stored, expires_wall_ns=stored.expires_wall_ns + 1))
    assert folder.read_control().grant == renewed


def test_job_that_is_being_stopped_cannot_be_resumed(folder):
    with folder.claim():
        for action in ("cancel", "pause", "resume"):
            control_job(folder, action)
    assert folder.read_summary().state == "cancelled"


@pytest.mark.parametrize("name", ["control.json", "../rows"])
def test_transfers_touch_only_the_data_of_a_job(folder, name):
    with pytest.raises(ValueError, match="not one of"):
        keeper_disk.read_pieces(str(folder.state_dir), folder.job, [name], 0)


def test_new_job_frees_an_upload_that_was_abandoned_long_ago(tmp_path):
    old, recent = (JobFolder.locate(tmp_path, job) for job in ("r-222222", "r-333333"))
    for upload in (old, recent):
        upload.make()
    os.utime(old.path, (1e9, 1e9))
    keeper_disk.begin_job(str(tmp_path), "r-444444")
    assert (old.path.exists(), recent.path.exists()) == (False, True)


def test_journal_bounds_its_causes_and_keeps_the_end_of_output():
    def read_ending(value, error):
        return Ending(f"cause {value}", output=b"." * JOURNAL_TEXT_BYTES_MAX + b"end")

    journal, count = (
        Journal(describe_new_job("map", "train"), read_ending=read_ending),
        FAILURE_GROUPS_MAX + 5,
    )
    for number in range(count):
        journal.note_row(number, [number])
    attempts = journal.add_delivery(0, MapDelivery(count, b"", "lab"), Unpacked(list(range(count)), {}))
    failures = journal.summarize().failures
    assert len(failures) == FAILURE_GROUPS_MAX and (failures[0].cause, failures[0].count) == (OTHER_CAUSES, 6)
    assert attempts[0].output.startswith("…") and attempts[0].output.endswith("end")


@pytest.mark.parametrize(
    ("of_batch", "of_items"), [(RAISED, ["returned", "raised"]), (CRASHED, ["crashed"] * 2)]
)
def test_each_item_of_a_batch_has_its_own_outcome_unless_the_worker_died(of_batch, of_items):
    journal = Journal(describe_new_job("map", "train"))
    for number in range(2):
        journal.note_row(number, [number])
    delivery = MapDelivery(2, b"", "lab", attempt=AttemptRecord(of_batch))
    attempts = journal.add_delivery(0, delivery, Unpacked([1, None], {1: KeyError()}))
    assert [attempt.outcome for attempt in attempts] == of_items


@pytest.mark.parametrize(("is_complete", "state"), [(True, "complete"), (False, "cancelled")])
def test_progress_ends_with_its_journal(is_complete, state):
    journal = Journal(describe_new_job("map", "train"))
    assert journal.summarize().progress.state == "running"
    journal.end(is_complete, None)
    assert journal.summarize().progress.state == state


def test_retry_clears_the_reason_for_the_earlier_end(folder):
    folder.write_summary(folder.read_summary().in_phase(Failed("the disk was full")))
    control_job(folder, "retry", folder.read_control().grant)
    with folder.claim():
        assert (folder.read_summary().state, folder.read_summary().detail) == ("running", "")


def test_watchers_do_not_see_the_last_error():
    summary = describe_new_job("map", "train")
    summary = replace(summary, progress=replace(summary.progress, last_error="KeyError: 'secret'"))
    assert "secret" not in repr(hide_items(summary))


@pytest.mark.parametrize("who", ["the keeper of", "this machine"])
def test_collecting_does_not_wait_for_a_keeper_after_a_revocation(folder, monkeypatch, who):
    def fail(self):
        raise Unreachable("no peer answers")

    state_dir, grid = folder.state_dir, own_key(folder.state_dir / "grid")
    is_us = who == "this machine"
    revoked = Revocation(1, (own_curve_key(state_dir).public,)) if is_us else Revocation(1, (), (KEEPER_KEY,))
    record = GridRecord(grid.public, "laptop", revocation=sign_payload(revoked, grid.sign))
    change_record(state_dir / GRID_FILE, GridRecord, lambda _: record)
    with closing(Collected(folder, is_new=True)) as collected:
        collected.write_note(SubmissionNote(Destination("", 0), ""))
        collected.commit()
    monkeypatch.setattr(Collection, "_connect", fail)
    with closing(Collection(folder)) as collection, pytest.raises(Unreachable, match=f"{who} .*removed"):
        collection.collect(waits=True, deadline=0)


def make_delivery(value, round_number):
    errors = {0: value} if isinstance(value, Exception) else {}
    results = pickle.dumps(([value], errors, {}))
    return KeptResults([0], round_number, list(errors), form="values", results=results)


def collect_one_item(folder, monkeypatch, earlier, replies, deadline=None):
    """Follow a job whose item was collected as `earlier`. Its keeper gives these `replies`, or raises them."""

    def submit(function, *arguments):
        future = Future()
        if function is keeper_disk.delete_results:
            future.set_result(None)
            return future
        reply = replies.pop(0)
        if reply is not NO_REPLY:
            (future.set_exception if isinstance(reply, Exception) else future.set_result)(reply)
        return future

    with closing(Collected(folder, is_new=True)) as collected:
        collected.write_note(SubmissionNote(Destination(str(folder.path), 0), ""))
        collected.add_item(0, SubmittedItem())
        collected.add_delivery(make_delivery(earlier, 0), DeliveredFiles(), [0])
        collected.commit()
    monkeypatch.setattr("zlb.jobs.submitter.collection.RECONNECT_S", 0)
    monkeypatch.setattr(
        Collection, "_connect", lambda self: KeeperLink(SimpleNamespace(submit=submit), "", folder.job)
    )
    with closing(Collection(folder)) as collection:
        return [outcome.value for _, outcome in collection.follow(is_ordered=True, deadline=deadline)]


def make_page(folder, *deliveries, **changes):
    summary = folder.read_summary()
    summary = replace(
        summary, progress=replace(summary.progress, total=1), **{"stored_phase": None} | changes
    )
    return msgspec.msgpack.encode(summary), [(2, "result-2", encode_frame(one)) for one in deliveries]


def test_failure_from_before_a_retry_is_not_reported_while_the_keeper_is_down(folder, monkeypatch):
    ended = {"state": "complete", "retries": 1}
    replies = [Unreachable("it reboots"), make_page(folder, make_delivery(7, 1), **ended)]
    replies += [make_page(folder, **ended)]
    assert collect_one_item(folder, monkeypatch, KeyError(), replies) == [7]


def test_failure_is_reported_while_the_job_goes_on(folder, monkeypatch):
    replies = [make_page(folder), make_page(folder, make_delivery(7, 1), state="failed", retries=1)]
    replies.append(make_page(folder, state="failed", retries=1))
    assert list(map(type, collect_one_item(folder, monkeypatch, KeyError(), replies))) == [KeyError]


def test_collecting_names_a_full_keeper_once_and_succeeds_although_its_copy_stays(
    folder, monkeypatch, caplog
):
    replies = [make_page(folder, stored_phase=Waiting("room"), detail="no room")] * 2 + [
        make_page(folder, state="complete")
    ]
    replies += [[(b"", True)], OSError(errno.ENOSPC, "No space left")]  # the journal, and the release
    folder.write_record(replace(folder.read_record(), keeper="lab"))
    assert collect_one_item(folder, monkeypatch, 7, replies) == [7]
    assert caplog.text.count("no room") == 1 and f"zlb forget {folder.job}" in caplog.text


def test_deadline_holds_while_the_keeper_pauses(folder, monkeypatch):
    monkeypatch.setattr("zlb.jobs.submitter.keeper_contact.PAGE_S_MIN", 0)
    with pytest.raises(TimeoutError):
        collect_one_item(folder, monkeypatch, 7, [NO_REPLY], deadline=0)


def test_error_of_the_keepers_disk_is_not_taken_for_ours(folder, monkeypatch):
    with pytest.raises(JobFailed, match=r"the keeper reports: .*No space left"):
        collect_one_item(folder, monkeypatch, 7, [OSError(errno.ENOSPC, "No space left")])


def test_release_frees_a_disk_that_is_too_full_to_record_it(folder, monkeypatch):
    def fail(self, change):
        raise OSError(errno.ENOSPC, "No space left")

    (folder.path / "result-1").touch()
    monkeypatch.setattr(JobFolder, "change_control", fail)
    with pytest.raises(OSError, match="No space"):
        keeper_disk.release_job(str(folder.state_dir), folder.job)
    assert not (folder.path / "result-1").exists()


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EDQUOT])
def test_job_is_controlled_on_a_disk_without_room_for_a_new_file(folder, monkeypatch, code):
    monkeypatch.setattr("zlb.jobs.folder.replace_file", Mock(side_effect=OSError(code, "full")))
    for action, wanted in ("pause", "paused"), ("resume", "running"), ("cancel", "cancelled"):
        control_job(folder, action)
        assert folder.read_control().wanted == wanted
    assert not folder.read_control().holds_grant
    control_job(folder, "forget")
    assert not folder.exists()


def test_keeper_refuses_a_retry_that_would_fail_at_once(folder):
    owners = SimpleNamespace(explain_void_grant=lambda grant, wall_ns: "it was revoked")
    reactor = SimpleNamespace(call=lambda step: step(0))
    service = KeeperService(None, reactor, folder.state_dir, owners, stays_on=True)
    control_job(folder, "cancel")
    with pytest.raises(ZlbError, match="cannot be retried, because it was revoked"):
        service._control(folder, ControlRun(folder.job, "retry", sign_grant(folder, KEEPER_KEY)))
    assert folder.read_summary().state == "cancelled"


def test_job_without_a_runner_says_whether_it_lacks_room(folder, monkeypatch):
    assert folder.read_summary().phase == Waiting("runner")
    monkeypatch.setattr("zlb.jobs.folder.KEEPER_FREE_BYTES_MIN", 1 << 62)
    assert folder.read_summary().phase == Waiting("room")


@pytest.mark.parametrize("is_collected_here", [False, True])
def test_pruning_spares_collected_results(folder, monkeypatch, is_collected_here):
    monkeypatch.setattr("zlb.jobs.folder.JOB_RECORDS_MAX", 0)
    folder.change_control(lambda _: JobControl(is_released=True))
    if is_collected_here:
        Collected(folder, is_new=True).close()
    prune_records(folder.state_dir)
    assert folder.exists() == is_collected_here


def test_no_item_starts_once_another_program_has_filled_the_disk(folder, monkeypatch):
    monkeypatch.setattr(folder, "is_disk_full", lambda: True)
    calls = Mock(is_paused=False)
    record_detached(folder, Journal(folder.read_summary()), calls, has_room=lambda: True)
    calls.set_paused.assert_called_once_with(True)


@pytest.mark.parametrize(("phase", "is_resumed"), [(Waiting("runner"), True), (Paused(), False)])
def test_keeper_is_woken_only_for_a_job_that_lacks_its_runner(folder, phase, is_resumed):
    folder.write_record(replace(folder.read_record(), keeper="lab"))
    reply = JobReply(1, jobs=(folder.read_summary().in_phase(phase),))
    peers = Mock(**{"discover.return_value": ["p-1"], "ask.return_value": reply})
    KeptRunView(Mock(peers=peers), folder).wake()
    assert (peers.ask.call_args.args[1] == ControlRun(folder.job, "resume")) == is_resumed


@pytest.mark.parametrize("qualname", ["Trial", "Study.Trial"])
def test_results_of_format_1_get_the_scripts_top_level_classes(tmp_path, monkeypatch, qualname):
    earlier = dataclass(type("Trial", (), {"__module__": "__main__", "__qualname__": qualname}))
    kept = KeptResults([0], form="values", results=cloudpickle.dumps(([earlier()], {}, {})))
    earlier.__qualname__ = "Trial"  # as in a copy
    own = type("Trial", (), {})
    monkeypatch.setattr("__main__.Trial", own, raising=False)
    (result,) = (
        KeptResultReader(Destination(str(tmp_path), 0, lists_classes=False), tmp_path).load(kept).values
    )
    assert isinstance(result, own) == (qualname == "Trial")


@pytest.mark.parametrize("warns", [False, True])
def test_workers_notice_is_logged_on_receipt_unless_the_keeper_has_done_so(tmp_path, caplog, warns):
    notice = str(tmp_path), "a file was discarded"
    kept = KeptResults([0], peer="lab", results=pickle.dumps(([1], {}, False, notice), 5))
    KeptResultReader(Destination(str(tmp_path), 0), tmp_path).receive(kept, None, (), Mock(), warns, Mock())
    assert caplog.messages == ["lab: a file was discarded"] * warns


@pytest.mark.parametrize("name", ["caf\udce9 %41", "café %41"])
def test_a_record_keeps_any_path_of_a_checkpoint(name, folder, tmp_path):
    checkpoint = tmp_path / name / "c.db"
    folder.write_record(replace(folder.read_record(), checkpoint=encode_path(str(checkpoint))))
    assert folder.read_record().checkpoint_path == str(checkpoint)
    assert [found.job for found in list_jobs_of(tmp_path, checkpoint)] == [folder.job]
