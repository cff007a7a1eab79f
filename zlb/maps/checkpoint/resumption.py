"""Undoes deliveries, and keeps their checkpoint in step: an item has a result exactly if its files are in place.

`zlb undo` first leaves a marker, then removes the results, and then restores the files. If it is interrupted, the next
run with that checkpoint finds the marker, and completes it.

Files can remain without their results: those that `zlb undo` has left, and those that taking back an undo has delivered
again. A marker that ends in `AFTER_UNDO` then makes the next run undo them, or name them.
"""

import logging
import os
from collections.abc import Iterable, Sequence
from contextlib import closing, suppress
from functools import cache
from pathlib import Path

from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.drivers.system.fresh_status import fresh_exists
from zlb.maps.checkpoint import saved_deliveries
from zlb.maps.checkpoint.moved_checkpoint import follow_project, list_other_markers
from zlb.maps.checkpoint.project_baseline import note_restored
from zlb.maps.checkpoint.saved_deliveries import AFTER_UNDO, ListLabels, locate_markers
from zlb.maps.checkpoint.store import CheckpointDatabase
from zlb.protocols.undo.steps import Kind
from zlb.workspace import is_undo_wanted
from zlb.workspace.undo.record import History, OpenRecord, RecordedDelivery, Undoing, UndoRecord
from zlb.workspace.undo.recorder import Recorder, find_origin, record_reversal, remove_marker, write_marker
from zlb.workspace.undo.reversal import NOT_EMPTY, RealReversal, Reversal

RESTORED_NAMED = 5

log = logging.getLogger("zlb")


def undo_job(record: UndoRecord, recorder: Recorder) -> Reversal:
    """Take back all that a record has. Raise `OSError`, and `ZlbError` if its checkpoint is in use."""
    origin = find_origin(record)
    checkpoint = origin.read_history().header.checkpoint
    if not fresh_exists(checkpoint):
        return _undo_all(record, recorder, None)
    with closing(CheckpointDatabase(checkpoint)) as store:
        marker = locate_markers(record.state_dir, checkpoint) / origin.job
        if origin is not record:
            return _redo(record, recorder, store, marker.with_suffix(AFTER_UNDO))
        reversal = _undo_all(record, recorder, store, marker)
        if _list_left(reversal):
            write_marker(marker.with_suffix(AFTER_UNDO))
        else:
            remove_marker(marker.with_suffix(AFTER_UNDO))
        remove_marker(marker)
    return reversal


def _redo(record: UndoRecord, recorder: Recorder, store: CheckpointDatabase, marker: Path) -> Reversal:
    """Take back an undo. The results that it has removed stay removed."""
    write_marker(marker)
    reversal = _undo_all(record, recorder, store)
    if reversal.restored and not recorder.keeps_versions:
        _warn_of_missing_results(store.path, reversal.restored)
    return reversal


def _undo_all(
    record: UndoRecord, recorder: Recorder, store: CheckpointDatabase | None, marker: Path | None = None
) -> Reversal:
    with OpenRecord(record) as opened:
        history = record.read_history()
        reversal = RealReversal(record, history.deliveries, opened, recorder)
        reversal.note(Undoing(has_ended=False))
        if store and marker:
            write_marker(marker)
            saved_deliveries.remove_results(
                store, record.job, Reversal(record, history.deliveries).run_whole_job().items
            )
            store.commit()
        reversal.run_whole_job()
        if store:
            _commit(store, history.deliveries, reversal)
        reversal.tidy(history.folders)
        reversal.note(Undoing(has_ended=True))
        reversal.flush()
    return reversal


def undo_unsaved(state_dir: Path, checkpoint: Path, list_labels: ListLabels) -> None:
    """Take back the deliveries whose results the checkpoint lacks. Raise `ZlbError`."""
    folder = locate_markers(state_dir, checkpoint)
    try:
        if not fresh_exists(checkpoint):  # the user wants a fresh start, from the files as they are
            for marker in _list_markers(folder):
                _finish(UndoRecord(state_dir, marker.stem), marker)
            return
        _claim_markers(state_dir, checkpoint, list_labels)
        if not fresh_exists(folder):
            return
        with closing(CheckpointDatabase(checkpoint)) as store:  # its lock shows that no run is alive
            for marker in _list_markers(folder):
                record = UndoRecord(state_dir, marker.stem)
                if record.exists():
                    _settle(record, store, marker, checkpoint, list_labels)
                else:
                    text = "%s may lack results of %s, whose record of changes is gone: %s"
                    log.warning(text, checkpoint, record.job, "items may change their files a second time")
                _finish(record, marker)
    except OSError as error:
        if isinstance(error, ZlbError):
            raise
        text = f"the changes that the checkpoint {checkpoint} lacks cannot be undone: {error}"
        raise ZlbError(text, ExitCode.FAILED) from None


def _claim_markers(state_dir: Path, checkpoint: Path, list_labels: ListLabels) -> None:
    """Take over the markers that the checkpoint has got at another path, or else name the files in question."""
    folder = locate_markers(state_dir, checkpoint)
    if not (others := list_other_markers(folder)):
        return
    try:
        store = CheckpointDatabase(checkpoint)
    except ZlbError:  # the run is about to open it, and then waits or reports this
        return
    with closing(store):
        for marker in others:
            record = UndoRecord(state_dir, marker.stem)
            if not (saved_deliveries.list_saved(store, record.job) and record.exists()):
                continue
            history = follow_project(record, checkpoint)
            former = history.header.checkpoint
            if former == os.path.realpath(checkpoint):
                write_marker(folder / marker.name)
                remove_marker(marker)
                continue
            unsaved = _select_unsaved(history, store, marker, list_labels)
            if paths := {step.path for delivery in unsaved for step in delivery.steps.values()}:
                _warn_of_missing_results(checkpoint, paths, f", which was moved or copied from {former},")
            saved_deliveries.forget_job(store, record.job)
            store.commit()
            if not fresh_exists(former):
                _finish(record, marker)


def _warn_of_missing_results(checkpoint: Path, paths: Iterable[str], remark: str = "") -> None:
    listed = humanize.text(humanize.list_some(_shorten(paths), saved_deliveries.NAMED_MAX))
    text = "%s%s lacks the results of items that have changed %s. These items run again, so check the files."
    log.warning(text, checkpoint, humanize.text(remark), listed)


def _list_markers(folder: Path) -> list[Path]:
    with suppress(FileNotFoundError):
        return sorted(folder.iterdir(), key=lambda marker: -marker.stat().st_mtime_ns)
    return []


def _finish(record: UndoRecord, marker: Path) -> None:
    if record.exists() and record.read_header().is_temporary:
        record.remove()
    remove_marker(marker)


def _settle(
    record: UndoRecord, store: CheckpointDatabase, marker: Path, checkpoint: Path, list_labels: ListLabels
) -> None:
    history = record.read_history()
    keeps_versions = is_undo_wanted() and not history.header.is_temporary
    recorder = record_reversal(record.state_dir, record.job, keeps_versions)
    if history.is_undo_interrupted:
        reversal = _undo_all(record, recorder, store, marker)
    else:
        unsaved = _select_unsaved(history, store, marker, list_labels)
        with OpenRecord(record) as opened:
            reversal = RealReversal(record, unsaved, opened, recorder).run()
        _commit(store, unsaved, reversal)
    left = _list_left(reversal)
    if marker.suffix == AFTER_UNDO:
        if reversal.restored:
            text = "%s no longer has the results of %s, so its changes were undone again before its items run"
            log.warning(text, checkpoint, record.job)
        if left:
            _warn_of_missing_results(checkpoint, left)
        return
    # Other files are simply written again. But a shell's pattern has missed one that was deleted.
    gone = {
        step.path
        for one in history.deliveries
        for step in one.steps.values()
        if step.after.kind is Kind.ABSENT
    }
    if revived := [path for path in gone if reversal.restored.get(path) and os.path.isfile(path)]:
        listed = humanize.text(humanize.list_some(_shorten(revived), RESTORED_NAMED))
        log.warning(
            "restored %s, because the last run with %s was stopped just after deleting it", listed, checkpoint
        )
    if left:
        saved_deliveries.warn_of_repetition(checkpoint, _shorten(left))


def _list_left(reversal: Reversal) -> list[str]:
    """A directory that stays does no harm when its item runs again."""
    return [path for path, reason in reversal.left.items() if reason != NOT_EMPTY]


def _select_unsaved(
    history: History, store: CheckpointDatabase, marker: Path, list_labels: ListLabels
) -> list[RecordedDelivery]:
    """In `gzip ::: *.txt`, the pattern no longer finds an item that is done. Nothing would repeat its delivery."""
    list_labels = cache(list_labels)
    if marker.suffix == AFTER_UNDO:  # the job may be a detached one, which saves no positions
        done = saved_deliveries.list_done(store, marker.stem)
        lacking = [
            one
            for one in history.deliveries
            if (one.precedes_undo or one.line.is_redone) and one.line.item not in done
        ]
    else:
        saved = saved_deliveries.list_saved(store, marker.stem)
        lacking = [one for one in history.deliveries if one.position not in saved]
    unsaved = []
    for delivery in lacking:
        labels = list_labels() if _has_consumed_its_item(delivery) else None
        if labels is None or delivery.line.label in labels:
            unsaved.append(delivery)
    return unsaved


def _has_consumed_its_item(delivery: RecordedDelivery) -> bool:
    deleted = (step.path for step in delivery.steps.values() if step.after.kind is Kind.ABSENT)
    return delivery.is_complete and any(os.path.basename(path) in delivery.line.label for path in deleted)


def _commit(store: CheckpointDatabase, deliveries: Sequence[RecordedDelivery], reversal: Reversal) -> None:
    """Make the restored files part of the project that the checkpoint expects."""
    for root in {delivery.line.place for delivery in deliveries if delivery.line.is_project}:
        note_restored(store, root, reversal.restored)
    store.commit()


def _shorten(paths: Iterable[str]) -> list[str]:
    return sorted(path.removeprefix(os.getcwd() + os.sep) for path in paths)
