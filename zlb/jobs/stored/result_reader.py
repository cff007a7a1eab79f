"""Opens the attempts that a keeper has stored: gives their files to the `Receiver`, and loads their values."""

import os
import pickle
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

from zlb.calls.client import objections
from zlb.calls.client.map_delivery import MapDelivery, Unpacked
from zlb.calls.exchange.missed_paths import find_missed_path
from zlb.calls.exchange.repeated_draws import find_repeated_draws
from zlb.calls.packing import script_classes
from zlb.calls.packing.pickled_calls import relay_notices, report_receivers, unpickle_own
from zlb.calls.program.submitter.worker_reports import LateReports
from zlb.core.grid_errors import JobFailed
from zlb.jobs.stored.formats import DeliveredFiles, Destination, KeptResults, SubmittedItem
from zlb.maps.checkpoint.stored_outputs import StoredOutput, describe_output
from zlb.maps.result_iterator import CallOutcome
from zlb.store.blobs import Blob
from zlb.store.buffers import open_source
from zlb.workspace.moved_in.completion import ReleaseSpare
from zlb.workspace.outputs.expected_outputs import ExpectedOutputs
from zlb.workspace.outputs.file_delivery import LateDelivery
from zlb.workspace.outputs.receiver import ArrivedAttempt, OutputDestination, choose_scope, write_outputs
from zlb.workspace.outputs.spool import Spool
from zlb.workspace.path_facts import ADDRESS_SUFFIX, COMMANDS_ADDRESS
from zlb.workspace.project.path_comparison import PathComparison
from zlb.workspace.warned import warn_on_stderr

ReceivedItem = tuple[SubmittedItem, CallOutcome]


class LoadedDelivery(NamedTuple):
    """A delivery with its values and errors."""

    kept: KeptResults
    unpacked: Unpacked
    is_resumed: bool

    def read_outcome(self, offset: int) -> CallOutcome:
        """Return what an attached map would have yielded for the item at `offset`."""
        kept = self.kept
        value = self.unpacked.values[offset]
        error = self.unpacked.errors.get(offset)
        attempt = kept.attempts[offset] if offset < len(kept.attempts) else None
        return CallOutcome(kept.numbers[offset], value, error, kept.peer, self.is_resumed, attempt)


class Reception(NamedTuple):
    """What has come of the files of a delivery."""

    delivered: DeliveredFiles
    objection: str
    """Why its calls fail although they have succeeded on their worker, if they do."""


class KeptResultReader:
    """The reader of one stored map's results, in any process of its submitter. Large ones are files in `folder`."""

    def __init__(
        self, destination: Destination, folder: Path, release_spare: ReleaseSpare | None = None
    ) -> None:
        self._release_spare = release_spare
        self.destination = destination
        self.spool = Spool(destination.spool, keeps_all=True)
        self.reports = LateReports(destination.expected) if destination.expected else None
        effects = self.reports.path_effects if self.reports else []
        self._path_comparison = PathComparison(destination.parts, destination.parts.paths[1:], effects)
        self._command_comparison = PathComparison(
            destination.parts, destination.parts.paths[1:], effects, for_commands=True
        )
        self._folder = folder
        self._expected = ExpectedOutputs(
            destination.outputs, destination.directory, destination.name, True, destination.began_wall_ns
        )
        script_classes.expect(destination.classes)

    def recall(self, earlier: Iterable[tuple[KeptResults, DeliveredFiles]]) -> None:
        """Take note of what other processes have received of this map."""
        for kept, delivered in earlier:
            names = [output.name for output in delivered.outputs]
            self._expected.note_writer(kept.numbers[0], names)
            if not kept.failed:
                self._expected.add(names)

    def receive(
        self,
        kept: KeptResults,
        container: Blob | None,
        patterns: Sequence[str],
        late: LateDelivery,
        warns: bool,
        find_digest: Callable[[Path], bytes],
        needs_room_ahead: bool = True,
    ) -> Reception:
        """Put the files of `container` in place, unflushed. No result is loaded: this process may lack its classes.

        `warns` logs the workers' warnings, which is for a keeper that has not. Raise `OSError`, or `ValueError` for
        files that can never be stored as they are.
        """
        notices = [("", text) for text in kept.missed_reports]
        if kept.form != "values":
            self._listen(was_received=False)
            notices = objections.list_notices(self._open_packed(kept))
        objection = ""
        if not kept.failed:
            objection = objections.find_objection(notices, kept.peer, self.destination.began_wall_ns)
        if len(kept.failed) < len(kept.numbers):
            texts = [text for _, text in notices]
            if why := find_repeated_draws(texts) or find_missed_path(texts):
                warn_on_stderr(why, why)
                objection = why
        reception = Reception(DeliveredFiles(), objection)
        if container is not None:
            reception = self._write_files(
                kept, container, patterns, late, find_digest, needs_room_ahead, objection
            )
        if not kept.failed:
            self._expected.add([output.name for output in reception.delivered.outputs])
        relay_notices(notices, kept.peer, warns)
        return reception

    def fail(self, kept: KeptResults, objection: str) -> KeptResults:
        """Return the delivery of calls that have returned, and do not count. They fail, as in an attached map."""
        command_result = self.load(kept).values[0] if self.destination.spool else None
        return _fail_all(kept, objections.make_error(objection, self.destination.name, command_result))

    def finish(self) -> None:
        """All items have ended, and were received."""
        self._expected.report_missing()

    def _write_files(
        self,
        kept: KeptResults,
        container: Blob,
        patterns: Sequence[str],
        late: LateDelivery,
        find_digest: Callable[[Path], bytes],
        needs_room_ahead: bool,
        objection: str,
    ) -> Reception:
        destination = self.destination
        directory = self.destination.directory
        if not os.path.isdir(directory):
            raise OSError(f"its files belong in {directory}, so create that directory again")
        attempt = ArrivedAttempt(
            container,
            kept.has_failed_files,
            destination.is_verified,
            (kept.numbers[0], late.label),
            late,
            needs_room_ahead,
            kept.peer,
            is_refused=bool(objection),
        )
        target = OutputDestination(
            directory,
            choose_scope(patterns, destination.project_root, destination.project_parts),
            self.spool if destination.spool else None,
            destination.keeps_failed_outputs,
            late.open_recorder,
            self._release_spare,
        )
        _, written = write_outputs(attempt, target)
        shared = self._expected.find_shared(kept.numbers[0], written)
        names = [*written.names, *written.spooled]
        outputs = [describe_output(directory, name, name in shared, find_digest) for name in names]
        outputs = [_name_as_meant(output, late.suffix) for output in outputs]
        delivered = DeliveredFiles(outputs, shared, list(written.deleted), list(written.others))
        return Reception(delivered, "" if kept.failed else objection or written.conflict)

    def load(self, kept: KeptResults) -> Unpacked:
        """Return the values and errors. This loads pickles, and so may import the program's modules."""
        if kept.is_retried:
            return Unpacked([None], {})
        unpacked = self._unpack(kept)
        if self.destination.lists_classes:
            return unpacked
        from zlb.jobs.older.format_1 import name_classes

        names = name_classes(self._open(kept))
        if names.keys() <= self.destination.classes.keys():
            return unpacked
        self.destination.classes.update(names)
        script_classes.expect(names)
        return self._unpack(kept)

    def _unpack(self, kept: KeptResults) -> Unpacked:
        if kept.form != "values":
            self._listen(was_received=True)
            return MapDelivery(len(kept.numbers), self._open_packed(kept), kept.peer).unpack(warns=False)
        values, errors, causes = unpickle_own(memoryview(self._open(kept)), ())
        for index, cause in causes.items():
            errors[index].__cause__ = cause
        return Unpacked(values, errors)

    def _listen(self, was_received: bool) -> None:
        """Another reader of the job in this process may have registered its own reports."""
        if self.reports:
            self.reports.listen()
        if self.destination.expected and self.destination.project_root:
            self._path_comparison.is_logged = was_received
            report_receivers[self.destination.expected.address + ADDRESS_SUFFIX] = self._path_comparison
        if self.destination.project_root:
            self._command_comparison.is_logged = was_received
            report_receivers[COMMANDS_ADDRESS] = self._command_comparison

    def _open(self, kept: KeptResults) -> bytes | memoryview:
        if kept.results_file:
            return open_source(os.fspath(self._folder / kept.results_file))
        return open_source(kept.results)

    def _open_packed(self, kept: KeptResults) -> bytes | Blob:
        data = self._open(kept)
        return Blob(data) if kept.form == "buffers" else bytes(data)


def fail_unstored(kept: KeptResults, error: ValueError) -> KeptResults:
    """Return the delivery of calls whose files cannot be stored. They fail, as they do in an attached map."""
    return _fail_all(kept, JobFailed(f"its output files cannot be stored: {error}"))


def _fail_all(kept: KeptResults, failure: Exception) -> KeptResults:
    indexes = list(range(len(kept.numbers)))
    results = pickle.dumps(([None] * len(indexes), dict.fromkeys(indexes, failure), {}))
    return KeptResults(
        kept.numbers, kept.round, indexes, kept.peer, "values", results, attempts=kept.attempts
    )


def _name_as_meant(output: StoredOutput, suffix: str) -> StoredOutput:
    """A file that had to be stored beside the user's version counts under its own name, where it now differs."""
    if not output.name.endswith(suffix):
        return output
    return StoredOutput(output.name.removesuffix(suffix), "", output.digest)
