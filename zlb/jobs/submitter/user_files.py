"""Decides whether an output that arrives in the morning may replace the file that is in its place.

It may if that file has the contents that it had at the submission, or those that this job or an earlier one has
delivered. Anything else is a change of the user's: it stays, the output is stored beside it, and
the item fails. A later job's file stays too, which is no failure.

A project is not listed at the submission. Its items say which contents they were sent, and its ignored files count as
unchanged by their ctime.
"""

import os
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, suppress
from functools import cache, cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING

from zlb.core.errors import ZlbError
from zlb.core.limits import REPLACEABLE_BYTES_MAX
from zlb.drivers.system.batched_flushes import sync_outputs
from zlb.drivers.system.fresh_status import fresh_lstat
from zlb.jobs.folder import JobFolder, list_folders
from zlb.jobs.stored.file_versions import ExistingFiles, FileVersion, digest_entry
from zlb.jobs.stored.formats import DeliveredFiles, KeptResults, SubmissionNote, SubmittedItem
from zlb.jobs.submitter.collected import Collected
from zlb.jobs.submitter.takeover import find_takeover
from zlb.workspace import is_undo_wanted
from zlb.workspace.moved_in.watch import resolve_parent
from zlb.workspace.warned import warn_once

if TYPE_CHECKING:
    from zlb.jobs.submitter.undone_deliveries import UndoneDeliveries
    from zlb.workspace.undo.recorder import Recorder

COMMIT_S = 1.0
"""An interruption repeats the deliveries of about this time."""


class SubmissionLedger:
    """The `ItemLedger` of a submission. It also notes the files that the outputs of its items would replace."""

    def __init__(self, collected: Collected, directory: str) -> None:
        self.add_resumed = collected.add_resumed
        self.add_sent = collected.add_sent
        self._collected = collected
        self._existing = ExistingFiles(directory)
        self._last_patterns: Sequence[str] = ()
        """Items that share a pattern are consecutive, because all do."""
        self._bytes_left = REPLACEABLE_BYTES_MAX

    def add_item(self, number: int, item: SubmittedItem) -> None:
        self._collected.add_item(number, item)
        for pattern in item.outputs:
            if pattern not in self._last_patterns:
                self._note_existing(pattern)
        self._last_patterns = item.outputs

    def _note_existing(self, pattern: str) -> None:
        for path in map(resolve_parent, self._existing.list_matches(pattern)):
            if self._collected.find_replaceable(path):
                continue
            with suppress(OSError):  # a file that cannot be read is never replaced
                status = fresh_lstat(path)
                digest = ""
                if status.st_size <= self._bytes_left:
                    self._bytes_left -= status.st_size
                    digest = digest_entry(path, status)
                self._collected.add_replaceable(path, FileVersion.from_status(status, digest))


class UserFiles:
    """The `LateDelivery` of a job. Call `begin` before the files of each delivery are written.

    Many deliveries share one flush and one commit. No two of them touch the same path, because the first would find
    the second one's file when both are repeated, and take it for the user's.
    """

    def __init__(self, collected: Collected, note: SubmissionNote) -> None:
        self.suffix = f".{collected.folder.job}"
        self._collected = collected
        self._note = note
        self.label = ""
        self.is_withheld = False
        self._item = 0, 0
        """The number and the round of the item whose files are being written."""
        self._targets: set[Path] = set()
        """The paths that it changes."""
        self._claimed: set[Path] = set()
        self._unflushed: list[str] = []
        """These two are of the deliveries since the last commit."""
        self._committed_at = time.monotonic()
        self._recorder: Recorder | None = None
        self._undone: UndoneDeliveries | None = None
        self._taken_over: tuple[int, dict[int, bytes]] | None = None
        """A round, and the items that other runs had completed when its first files arrived."""
        self._is_current = False
        """Whether `_undone` has been read since this process got the lock of collecting."""

    def open_recorder(self) -> Recorder:
        if self._recorder is None:
            from zlb.workspace.undo.record import Header
            from zlb.workspace.undo.recorder import record_job

            folder = self._collected.folder
            job = folder.read_record()
            header = Header(
                title=job.first_summary.progress.name,
                name=job.first_summary.name,
                checkpoint=job.checkpoint and os.path.realpath(job.checkpoint_path),
                is_temporary=not (self._note.destination.is_undoable and is_undo_wanted()),
            )
            self._recorder = record_job(folder.state_dir, folder.job, header)
            self._recorder.is_summarized = self._note.display is not None
        return self._recorder

    def commit(self) -> None:
        """Flush the delivered files, and then commit the records that say so."""
        if self._recorder and self._unflushed:
            self._recorder.flush()
        sync_outputs(self._note.destination.directory, self._unflushed)
        self._collected.commit()
        self._unflushed.clear()
        self._claimed.clear()
        self._committed_at = time.monotonic()

    def commit_if_due(self) -> None:
        if time.monotonic() - self._committed_at > COMMIT_S:
            self.commit()

    def claim(self, targets: Iterable[Path]) -> None:
        self._targets = set(targets)
        if self._targets & self._claimed:
            self.commit()

    def begin_page(self) -> None:
        """`zlb undo` may have run since the last one."""
        self._is_current = False

    def begin(self, kept: KeptResults) -> None:
        self._item = kept.numbers[0], kept.round
        self._targets = set()
        self.label = f"{kept.round} {kept.files}"
        self.is_withheld = bool(kept.files) and (self._was_undone() or self._was_taken_over())

    def note_withheld(self, kept: KeptResults) -> None:
        """Keep the latest delivery out of the checkpoint, which has another run's result of it, or must have none."""
        number = kept.numbers[0]
        key = self._taken_over[1].get(number) if self._taken_over and not kept.failed else None
        self._collected.mark_exported(self._collected.find_last_arrival(), [(number, key)] if key else [])

    def _was_undone(self) -> bool:
        if self._undone is None:
            from zlb.jobs.submitter.undone_deliveries import UndoneDeliveries

            self._undone = UndoneDeliveries(self.open_recorder().record)
        if not self._is_current:
            self._undone.read_on()
            self._is_current = True
        return (self._item[0], self.label) in self._undone

    def _was_taken_over(self) -> bool:
        number, round_number = self._item
        if self._taken_over is None or self._taken_over[0] != round_number:
            self._taken_over = round_number, find_takeover(self._collected).completed
        if number not in self._taken_over[1]:
            return False
        job = self._collected.folder.job
        text = f"{job} delivers no files of items that another run of its checkpoint has completed"
        warn_once(f"taken over {job}", text)
        return True

    def note_written(self, delivered: DeliveredFiles) -> None:
        directory = self._note.destination.directory
        self._claimed |= self._targets
        self._unflushed += *delivered.deleted, *delivered.others
        for output in delivered.outputs:
            if output.signature:
                path = resolve_parent(os.path.join(directory, output.name))
                self._collected.add_written(path, FileVersion(output.signature, output.digest))
                self._unflushed.append(output.name)
            else:
                self._unflushed.append(output.name + self.suffix)
        for name in (*delivered.deleted, *delivered.others):  # no link was on their way, but one may be now
            self._collected.forget_sent(os.path.normpath(os.path.join(os.path.realpath(directory), name)))

    def begin_append(self, target: Path, size: int) -> int:
        self.commit()  # or the next step would commit deliveries that are not flushed
        return self._collected.begin_append(*self._item, target, size)

    def restart_append(self, target: Path, size: int) -> None:
        self._collected.restart_append(*self._item, target, size)

    def has_delivered(self, target: Path) -> bool:
        version = self._collected.find_written(resolve_parent(target))
        return version is not None and version.matches(target.lstat())

    def may_replace(self, target: Path) -> bool:
        path = resolve_parent(target)
        status = os.lstat(path)
        destination = self._note.destination
        is_listed = self._note.lists_replaceable and not destination.project_root
        if not is_listed and status.st_ctime_ns < destination.began_wall_ns:
            return True
        find_digest = cache(partial(digest_entry, path, status))
        for version in self._list_known(path):
            if version.matches(status):
                return True
            if version.digest and find_digest(version.function) == version.digest:
                return True
        return False

    def _list_known(self, path: str) -> Iterator[FileVersion]:
        yield from filter(None, [self._collected.find_replaceable(path), self._collected.find_written(path)])
        yield from self._list_written_by_others(path, are_earlier=True)

    def is_superseded(self, target: Path) -> bool:
        versions = self._list_written_by_others(resolve_parent(target), are_earlier=False)
        return any(version.matches(target.lstat()) for version in versions)

    def _list_written_by_others(self, path: str, are_earlier: bool) -> Iterator[FileVersion]:
        """Yield what the detached jobs before this one, or after it, have delivered there. The latest is first."""
        own_wall_ns = self._note.destination.began_wall_ns
        for began_wall_ns, folder in self._jobs:
            if (began_wall_ns < own_wall_ns) == are_earlier:
                with closing(Collected(folder)) as other:
                    version = other.find_written(path)
                if version:
                    yield version

    @cached_property
    def _jobs(self) -> list[tuple[int, JobFolder]]:
        """The detached jobs that this machine collects, each with the time of its submission."""
        jobs = []
        for folder in list_folders(self._collected.folder.state_dir):
            with suppress(OSError, ZlbError):  # it is being deleted, or is not ours to read
                if folder.is_collected_here() and folder.job != self._collected.folder.job:
                    jobs.append((folder.read_record().began_wall_ns, folder))
        return jobs[::-1]
