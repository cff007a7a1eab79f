"""Runs a map in its submitter's own process, as a job if it has a checkpoint or holds commands.

Every `Grid.map` comes through here, so what only a job needs is imported when there is one.
"""

import math
import os
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from zlb.calls.client.call_queue import CallQueue
from zlb.maps.entry import MapSink, open_map, pack_map
from zlb.maps.input_reader import MapInput
from zlb.maps.plan import MapRequest
from zlb.workspace.undo import JobDirectories

if TYPE_CHECKING:
    from zlb.core.job_summary import Attempt, JobSummary
    from zlb.maps.checkpoint.map_checkpoint import MapCheckpoint
    from zlb.maps.journal import Journal
    from zlb.maps.map_calls import MapCalls
    from zlb.maps.result_iterator import Results
    from zlb.workspace.undo.recorder import Recorder


class AttachedMap:
    """A map that ends with this process. `name` is the user's name for its job; see `Journal` for `last_attempts`."""

    def __init__(
        self,
        queue: CallQueue,
        state_dir: Path,
        name: str = "",
        last_attempts: dict[int, Attempt] | None = None,
    ) -> None:
        self._queue = queue
        self._state_dir = state_dir
        self._name = name
        self._last_attempts = last_attempts
        self.calls: MapCalls | None = None
        self.job_id = ""
        """These two are set before the first call starts, the id only for a job."""

    def start(self, request: MapRequest) -> Results[Any]:
        """Raise `ZlbError`, and whatever pickling the function raises."""
        path = request.checkpoint
        is_job = path is not None or request.plan.kind.is_always_a_job
        options = request.options._replace(measures_memory=is_job)
        if path and options.wait is None:  # it is meant to last, and peers may reboot
            options = options._replace(wait=math.inf)
        checkpoint = self._open_checkpoint(request, path) if path else None
        try:
            if path:
                self._queue.add_subject(os.path.realpath(path))
            spec = pack_map(self._queue, options, request.function)
            rows = MapInput(request.iterables, spec.name, checkpoint.find if checkpoint else None)
            journal = self._open_journal(request, spec.name) if is_job else None
            if journal:
                open_recorder = partial(
                    _open_recorder, self._state_dir.absolute(), *_describe(request, journal)
                )
                spec = spec._replace(options=spec.options._replace(open_recorder=cache(open_recorder)))
                if checkpoint and (spec.options.outputs or spec.options.project_root):
                    checkpoint.expect_deliveries(journal.job)
        except BaseException:
            if checkpoint:
                checkpoint.discard()
            raise
        sink = MapSink(
            checkpoint,
            journal,
            partial(self._watch, request, request.find_directories() if journal else JobDirectories()),
        )
        return open_map(self._queue, request.plan, spec, rows, sink)

    def _open_checkpoint(self, request: MapRequest, path: Path) -> MapCheckpoint:
        from zlb.jobs.submitter.checkpoint_jobs import collect_for_writing, replace_jobs
        from zlb.maps.checkpoint.map_checkpoint import MapCheckpoint

        self._queue.check_open()
        lost = collect_for_writing(self._state_dir, path)
        checkpoint = MapCheckpoint(path, request.if_changed, request.describe_code())
        try:
            replace_jobs(lost)
        except BaseException:
            checkpoint.discard()
            raise
        return checkpoint

    def _open_journal(self, request: MapRequest, function_name: str) -> Journal:
        from zlb.jobs.recorder import describe_new_job
        from zlb.maps.journal import Journal, note_arguments, read_exception

        kind = request.plan.kind
        read_ending = read_exception
        if kind.read_ending:
            assert request.options.spool is not None
            read_ending = partial(kind.read_ending, request.options.spool.read_tail)
        summary = describe_new_job(kind.name, function_name, given_name=self._name)
        return Journal(summary, request.note_item or note_arguments, read_ending, self._last_attempts)

    def _watch(self, request: MapRequest, directories: JobDirectories, calls: MapCalls) -> None:
        self.calls = calls
        if calls.journal is None:
            return
        from zlb.jobs.recorder import record_attached
        from zlb.jobs.submitter.pending_files import warn_of_pending_files

        self.job_id = calls.journal.job
        warn_of_pending_files(self._state_dir, request.options.project)
        path = request.checkpoint.absolute() if request.checkpoint else None
        record_attached(
            self._state_dir, calls.journal, calls, path, self._queue.find_grid_name(), directories
        )


def _describe(request: MapRequest, journal: Journal) -> tuple[JobSummary, str, bool, bool]:
    """Return the arguments of `_open_recorder` now, because the program may change its directory and variables."""
    checkpoint = os.path.realpath(request.checkpoint) if request.checkpoint else ""
    return journal.summarize(), checkpoint, request.is_undoable, request.plan.kind.is_always_a_job


def _open_recorder(
    state_dir: Path, summary: JobSummary, checkpoint: str, is_undoable: bool, is_summarized: bool
) -> Recorder:
    from zlb.workspace.undo.record import Header
    from zlb.workspace.undo.recorder import record_job

    marker = None
    if checkpoint:
        from zlb.maps.checkpoint.saved_deliveries import locate_markers

        marker = locate_markers(state_dir, checkpoint) / summary.job
    header = Header(
        title=summary.progress.name, name=summary.name, checkpoint=checkpoint, is_temporary=not is_undoable
    )
    recorder = record_job(state_dir, summary.job, header, marker)
    recorder.is_summarized = is_summarized
    return recorder
