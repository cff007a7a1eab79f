"""Hands a map to its keeper. The job exists only once the keeper has all of it on its disk."""

from __future__ import annotations

import errno
import logging
import os
import sqlite3
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple, cast
from weakref import WeakSet

from msgspec.structs import replace

from zlb.calls.client.call_queue import CallQueue, Options, Runner
from zlb.calls.commands.shared_directory import (
    DirectoryNotShared,
    DirectoryProof,
    DirectoryToken,
    check_proof,
)
from zlb.calls.input_files import FileSnapshot
from zlb.calls.map.checkpoint.map_checkpoint import MapCheckpoint
from zlb.calls.map.input_reader import CHUNK_ROWS, MapInput, PackedRow, Row, StoredResult
from zlb.calls.map.journal import ItemNote, NoteItem, note_arguments
from zlb.calls.map.map_calls import pack_map
from zlb.calls.packing.pickled_calls import name_of
from zlb.calls.program.program_tracker import ProgramTracker
from zlb.calls.shared import Shared
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.grid_errors import JobFailed
from zlb.core.ids import find_machine
from zlb.core.job_summary import JobKind
from zlb.core.limits import JOB_PIECE_BYTES
from zlb.jobs import keeper_disk
from zlb.jobs.control import sign_grant, start_runner
from zlb.jobs.folder import JobFolder, JobRecord, list_folders
from zlb.jobs.job_peers import JobPeers, KeeperCalls, RemoteKeeperCalls
from zlb.jobs.recorder import describe_new_job
from zlb.jobs.stored_map import MapWriter, RunRules
from zlb.jobs.submitter.checkpoint_export import LaterKey, export_results
from zlb.jobs.submitter.collected import Collected, SubmissionNote, SubmittedItem, find_uncollected
from zlb.jobs.submitter.keeper_choice import choose_keeper
from zlb.membership.bans import list_bans, read_bans
from zlb.membership.grid_target import GridTarget
from zlb.protocols.jobs.life import JobControl
from zlb.wire.job_messages import ControlRun

PIECES_IN_FLIGHT = 3
PIECES_PER_CALL = 256
_NOT_COPIED = "check", "spool", "hold_files", "outputs", "verify"
"""The fields of `Options` that are objects of this process, or that take effect at the submission."""

log = logging.getLogger("zlb")


class DetachedMap(NamedTuple):
    """The arguments of a map, and what differs for one of commands."""

    function: Callable[..., Any]
    iterables: tuple[Iterable[Any], ...]
    options: Options
    program: ProgramTracker
    rules: RunRules
    checkpoint: Path | None
    if_changed: str
    open_checkpoint: Callable[[Path, str], AbstractContextManager[MapCheckpoint | None]]
    """Takes a path and `if_changed`."""
    numbers: Sequence[int] | None = None
    """The position of each row in the user's input, if they were sorted by cost."""
    return_exceptions: bool = False
    note_item: NoteItem = note_arguments
    report: bytes = b""


class Submission:
    """Chooses a keeper. `submit` must follow within the `with` block; otherwise nothing is left of the job."""

    def __init__(self, target: GridTarget, keeper: str | None, kind: JobKind) -> None:
        if target.engine is not None:
            raise ValueError("a job cannot be detached on an engine, which has no keeper")
        self._target, self._began_wall_ns = target, time.time_ns()
        self.keeper = choose_keeper(target, keeper)
        self._summary = describe_new_job(kind, "", keeper=self.keeper.host)
        self.folder = JobFolder.locate(target.state_dir, self._summary.job)
        self.is_local_only = not self.keeper.has_peers
        """Whether the calls run on this machine's cores."""
        self.token = ""
        node, offer = self.keeper.node, self.keeper.offer
        self._keeper_state_dir = offer.state_dir if offer else os.fspath(self.folder.state_dir)
        place = self._keeper_state_dir, self.folder.job
        self.calls = (
            RemoteKeeperCalls(*place, find_machine(node), target.endpoints, target.state_dir)
            if node
            else KeeperCalls(*place)
        )
        self._has_begun = self._is_stored = self._has_adopted = False

    def __enter__(self) -> Submission:
        return self

    def __exit__(self, *error: object) -> None:
        with closing(self.calls):
            if self._is_stored:
                return
            self.folder.remove()
            if self.token:
                with suppress(OSError):
                    os.rmdir(self.token)
            if self._has_begun and self.keeper.node:
                with suppress(Exception):  # the keeper also deletes unfinished jobs, after a day
                    self.calls.submit(keeper_disk.discard_job).result(timeout=5)

    def require_directory(self, directory: str, reason: str) -> DirectoryProof | None:
        """See `running.RequireDirectory`. The token stays in the directory until the job is collected or forgotten."""
        remedy = "Name the files in --send and --return"
        if self.keeper.node is None:
            log.warning(
                "commands run on this machine only, because %s. %s to use all machines", reason, remedy
            )
            self.is_local_only = True
            return None
        token = DirectoryToken(directory, outlives_us=True)
        self.token = token.path
        try:
            self.calls.submit_plain(check_proof, *token.proof).result()
        except DirectoryNotShared:
            text = f"commands need {directory}, because {reason}, but the keeper {self.keeper.host} lacks it"
            raise ZlbError(f"{text}. {remedy}, or keep the job here with --local", ExitCode.USAGE) from None
        return token.proof

    def submit(self, detached: DetachedMap) -> None:
        """Raise `ZlbError`, and whatever the input or pickling it raises."""
        with self._explain_errors():
            self.folder.make()
            self._has_begun = True
            upload = _JobUpload(
                self.calls, self.calls.submit(keeper_disk.begin_job).result(), self._explain_errors
            )
        with ExitStack() as stack:
            collected = stack.enter_context(closing(Collected(self.folder, is_new=True)))
            checkpoint = stack.enter_context(self._open_checkpoint(detached))
            queue = stack.enter_context(_open_queue(detached.program))
            # Keys are a third of the work. Nothing looks them up if there is neither a checkpoint nor a keeper to lose.
            needs_keys = bool(detached.checkpoint or self.keeper.node) or self._has_adopted
            packer = _Packer(
                queue, detached, MapWriter(upload.append), collected, checkpoint if needs_keys else None
            )
            packer.pack_rows()
            packer.pack_plan(self._complete_rules(detached.rules))
            upload.finish()
            collected.write_note(self._make_note(detached, checkpoint, queue.program), 0)
            collected.commit()
        counts = {"total": packer.total, "done": packer.resumed, "resumed": packer.resumed}
        progress = replace(self._summary.progress, name=packer.name, **counts)
        record = JobRecord(
            replace(self._summary, progress=progress),
            self.keeper.submitter,
            bool(self.keeper.submitter) and not self.is_local_only,
            os.fspath(detached.checkpoint.absolute()) if detached.checkpoint else "",
        )
        with self._explain_errors():
            self._commit(record)

    def _commit(self, record: JobRecord) -> None:
        node, offer = self.keeper.node, self.keeper.offer
        if not (node and offer):
            self.calls.submit(keeper_disk.commit_job, record, JobControl())
            self._is_stored = True
            start_runner(self.folder)
            return
        control = JobControl(grant=sign_grant(self.folder, offer.key))
        self.folder.change_control(lambda _: control)
        named = () if self._target.follows_grid else self._target.endpoints
        self.folder.write_record(replace(record, keeper=find_machine(node), endpoints=named))
        self.calls.submit(keeper_disk.commit_job, replace(record, checkpoint=""), control).result()
        self._is_stored = True
        try:
            with JobPeers(self._target.endpoints, self._target.state_dir) as peers:
                (node, *_) = peers.discover(find_machine(node)) or [node]
                peers.ask(node, ControlRun(self.folder.job, "resume"))
        except ZlbError as error:
            if error.exit_code is ExitCode.UNREACHABLE:  # any other answer means that it has already ended
                log.warning(
                    "%s is stored, but starts only with zlb resume, or with its keeper: %s",
                    self.folder.job,
                    error,
                )

    def _complete_rules(self, rules: RunRules) -> RunRules:
        target = self._target
        if self.is_local_only:
            if rules.copies > 1:
                raise ZlbError(
                    f"quorum:{rules.copies} needs peers, but the job runs on this machine", ExitCode.USAGE
                )
            return rules._replace(endpoints=(), workers_max=rules.workers_max or target.slots)
        follows_grid = self.keeper.node is not None or target.follows_grid
        bans = list_bans(target.state_dir) if rules.uses_volunteers else read_bans(target.state_dir)
        return rules._replace(endpoints=None if follows_grid else target.endpoints, banned=tuple(bans))

    def _make_note(
        self, detached: DetachedMap, checkpoint: MapCheckpoint, program: ProgramTracker
    ) -> SubmissionNote:
        options = detached.options
        spool = (
            f"{detached.checkpoint.absolute()}.output" if detached.checkpoint else self.folder.path / "output"
        )
        return SubmissionNote(
            os.getcwd(),
            self._keeper_state_dir,
            self._began_wall_ns,
            checkpoint.version.encode(),
            os.fspath(spool) if options.spool else "",
            detached.rules.copies > 1 or detached.rules.spot_share > 0,
            options.keeps_failed_outputs,
            detached.return_exceptions,
            detached.report,
            self.token,
            expected=program.freeze_expectations(),
        )

    @contextmanager
    def _open_checkpoint(self, detached: DetachedMap) -> Iterator[MapCheckpoint]:
        """A job without a checkpoint of the user's still needs the keys, in case its keeper is lost."""
        path, if_changed = detached.checkpoint, detached.if_changed
        if path is None:
            path, if_changed = self.folder.path / "keys.db", "restart"
            self._adopt_lost_job(name_of(detached.function), path)
        elif earlier := find_uncollected(self._target.state_dir, path):
            text = "%s also uses %s, and its items that were not collected run again: see zlb status %s"
            log.warning(text, earlier.job, path, earlier.job)
        with detached.open_checkpoint(path, if_changed) as checkpoint:
            assert checkpoint is not None
            checkpoint.is_quiet = detached.checkpoint is None
            yield checkpoint
            checkpoint.discard()
        if detached.checkpoint is None:
            path.unlink()

    def _adopt_lost_job(self, name: str, path: Path) -> None:
        """Offer what was collected of the same job from a keeper that no longer answers."""
        for folder in reversed(list_folders(self._target.state_dir)):
            with suppress(OSError, sqlite3.Error, ZlbError):  # not a job, or not readable: nothing to reuse
                record = folder.read_record()
                is_lost = record.keeper and record.keeper not in self.keeper.answered
                if (
                    not is_lost
                    or record.checkpoint
                    or not name.startswith(record.first_summary.progress.name)
                ):
                    continue
                with closing(Collected(folder)) as collected:
                    note, count = collected.read_note()[0], collected.count_succeeded()
                    if count and not note.is_complete and note.directory == os.getcwd():
                        export_results(collected, path, folder.read_summary())
                        text = "the keeper of %s does not answer: its %d collected results are reused where they match"
                        log.warning(text, folder.job, count)
                        self._has_adopted = True
                        return

    @contextmanager
    def _explain_errors(self) -> Iterator[None]:
        try:
            yield
        except ZlbError:
            raise
        except OSError as error:
            raise JobFailed(
                f"the job cannot be stored on {self.keeper.host}: {error.strerror or error}"
            ) from None


class _KeeperRunner:
    """Stands for the runner that the keeper will start. It gets no batch."""

    is_remote = True

    def close(self) -> None:
        pass


@contextmanager
def _open_queue(given: ProgramTracker) -> Iterator[CallQueue]:
    """One of its own, because the program's modules must be sent even if the grid's other calls are local."""
    tracker = ProgramTracker(given.setup, given.initializer, given.files, given.env)
    queue = CallQueue(lambda *_: cast("Runner", _KeeperRunner()), tracker)
    try:
        yield queue
    finally:
        queue.shutdown(wait=False, cancel_waiting=True)


class _Packer:
    """Reads the whole input. Each item goes to the keeper, unless the checkpoint has its result."""

    def __init__(
        self,
        queue: CallQueue,
        detached: DetachedMap,
        writer: MapWriter,
        collected: Collected,
        checkpoint: MapCheckpoint | None,
    ) -> None:
        self._map, self._writer, self._collected, self._checkpoint = detached, writer, collected, checkpoint
        self.name, self._directory = name_of(detached.function), os.getcwd()
        self.total = self.resumed = 0
        self._notes: dict[int, ItemNote] = {}
        self._spec = pack_map(queue, detached.options, detached.function)
        self._tracker, self._files, self._captured = queue.program, self._spec.files, self._spec.program
        self._noted: WeakSet[FileSnapshot] = WeakSet()
        """Many items may share one large directory."""

    def pack_rows(self) -> None:
        source = MapInput(self._map.iterables, self.name, self._find)
        while rows := source.read(CHUNK_ROWS)[0]:
            for row in rows:
                self._pack(row)
                self.total += 1

    def _find(self, first: int, rows: Sequence[Sequence[Any]]) -> Sequence[StoredResult | None]:
        found = self._checkpoint.find(first, rows) if self._checkpoint else [None] * len(rows)
        for position, row in enumerate(rows, first):
            self._notes[position] = self._map.note_item(position, row)
        return found

    def _pack(self, row: Row | StoredResult) -> None:
        note = self._notes.pop(self.total)
        number = self._map.numbers[self.total] if self._map.numbers else self.total
        item = SubmittedItem(note.arguments)
        if isinstance(row, StoredResult):
            self._collected.add_resumed(number, item, row.value)
            self.resumed += 1
            return
        if not isinstance(row, PackedRow) and (self._files or _holds_shared(row)):
            row = PackedRow(row, self.name)
        if isinstance(row, PackedRow):
            item = item._replace(outputs=self._pack_pickled(number, note.text, row))
        else:
            self._writer.add_plain(number, note.text, row)
        digest = self._checkpoint and self._checkpoint.take_digest(self.total)
        self._collected.add_item(
            number, item._replace(key=digest and LaterKey.from_digest(digest, self._directory))
        )

    def _pack_pickled(self, number: int, text: str, row: PackedRow) -> tuple[str, ...]:
        """Return the patterns of its outputs."""
        if row.error:
            raise row.error
        if row.inputs:
            raise TypeError(
                "a detached map cannot take futures, which end with this program: pass their results"
            )
        self._captured = self._tracker.extend(self._captured, row.arguments)
        files = self._files.merge(row.files) if self._files else row.files
        packed = files.pack(self._directory, self._map.options.keeps_failed_outputs) if files else ()
        self._writer.add_packed(number, text, row.arguments, packed, files.outputs if files else ())
        self._note_sent(files.inputs if files else ())
        return files.outputs if files else ()

    def _note_sent(self, snapshots: Iterable[FileSnapshot]) -> None:
        for snapshot in snapshots:
            if snapshot not in self._noted:
                self._noted.add(snapshot)
                self._collected.add_sent(snapshot.list_files())

    def pack_plan(self, rules: RunRules) -> None:
        common = self._tracker.files
        self._note_sent(file.snapshot() for file in (common.files if common else ()))
        options = {
            name: value for name, value in self._map.options._asdict().items() if name not in _NOT_COPIED
        }
        self._writer.finish(self.name, self._spec.function, self._captured, options, rules)


def _holds_shared(row: Sequence[object]) -> bool:
    return any(type(value) is Shared or (type(value) is tuple and _holds_shared(value)) for value in row)


class _JobUpload:
    """Gathers what is appended to the job's files into calls, of which a few are under way at once."""

    def __init__(
        self, calls: KeeperCalls, room: int, explain_errors: Callable[[], AbstractContextManager[None]]
    ) -> None:
        self._calls, self._room, self._explain_errors = calls, room, explain_errors
        self._sent: dict[str, int] = {}
        self._waiting: dict[str, bytearray] = {}
        self._waiting_bytes = self._total = 0
        self._in_flight: deque[Future[None]] = deque()

    def append(self, name: str, data: bytes) -> None:
        self._waiting.setdefault(name, bytearray()).extend(data)
        self._waiting_bytes += len(data)
        if self._waiting_bytes >= JOB_PIECE_BYTES or len(self._waiting) >= PIECES_PER_CALL:
            self._send(PIECES_IN_FLIGHT)

    def finish(self) -> None:
        self._send(0)

    def _send(self, in_flight_max: int) -> None:
        pieces = [(name, self._sent.get(name, 0), bytes(data)) for name, data in self._waiting.items()]
        self._sent.update((name, offset + len(data)) for name, offset, data in pieces)
        self._total += self._waiting_bytes
        self._waiting, self._waiting_bytes = {}, 0
        with self._explain_errors():
            if self._total > self._room:
                raise OSError(errno.ENOSPC, keeper_disk.explain_full(self._room))
            self._in_flight.append(self._calls.submit(keeper_disk.write_pieces, pieces))
            while len(self._in_flight) > in_flight_max:
                self._in_flight.popleft().result()
