"""What this machine remembers of the searches that it has started, in `searches/` of its state directory.

    ID.json     a search that is open, as far as this machine knows
    ID.lock     held by the process that coordinates a search without a tracker
    ID.ended    a search at the trackers that has ended
    ID.unread   a detached search whose hits were not read after its end

Nobody else knows these facts. Trackers do not record who has submitted a search, a tracker that is down cannot say that
it keeps one, and a search without a tracker lives in one process. Notes are not durable, and a search goes on without.
"""

import logging
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from zlb.core.errors import ZlbError
from zlb.core.events import Event, JobPaused, JobProgress, JobWaits
from zlb.core.formats import SEARCH_NOTE
from zlb.core.limits import JOB_RECORDS_MAX, SECOND
from zlb.drivers.system.durable_files import move_into_place, replace_file
from zlb.drivers.system.locks import claim_file, is_claimed

if TYPE_CHECKING:
    from zlb.protocols.tracker.queries import JobLine
    from zlb.search.request import SearchRequest
    from zlb.search.run import Listener

FORMAT = SEARCH_NOTE
REWRITE_NS = SECOND

log = logging.getLogger("zlb")


class SearchNote(Struct, frozen=True):
    """One search that this machine has started."""

    job: str
    name: str
    kernel: str
    size: int
    submitted_wall_ns: int
    trackers: tuple[str, ...] = ()
    """Where it was submitted. Without any, the next three fields describe its process."""
    pid: int = 0
    done: int = 0
    hits: int = 0
    cluster: str = ""
    """The id of the trackers' cluster. Older notes lack it."""
    waits: str = ""
    """Why a search without a tracker makes no progress."""
    status: str = "running"
    elapsed_ns: int = 0
    """Of a search without a tracker. Only `zlb web` keeps a note of one that has ended, which then has a duration."""
    best: tuple[str, str] | None = None
    """Of a ranked search without a tracker: the best integer so far, and its digest in hex."""

    @classmethod
    def describe(cls, request: SearchRequest) -> SearchNote:
        job = request.job
        trackers = request.target.trackers
        return cls(job.id, request.name or "", job.kernel, job.size, time.time_ns(), trackers, os.getpid())

    @classmethod
    def recall(cls, line: JobLine, trackers: tuple[str, ...], cluster: str) -> SearchNote:
        return cls(
            line.job, line.name, line.kernel, line.size, line.submitted_wall_ns, trackers, cluster=cluster
        )


class SearchNotes:
    """The notes of one state directory. No method raises `OSError`: `State` warns of a directory that is unusable."""

    def __init__(self, state_dir: Path) -> None:
        self._path = state_dir / "searches"

    def write(self, note: SearchNote) -> None:
        path = self._path / f"{note.job}.json"
        draft = path.with_suffix(".draft")
        content = FORMAT.encode_json(note)
        try:
            self._make()
            if note.trackers:  # only such a search outlasts a power failure
                replace_file(path, content)
            else:
                draft.write_bytes(content)
                move_into_place(draft, path)
        except OSError as error:
            log.debug("cannot write a note of %s: %s", note.job, error)

    @contextmanager
    def announce(self, request: SearchRequest, on_event: Listener) -> Iterator[Listener]:
        """List a search without a tracker during the block. Its events must go to the listener that this yields."""
        note = SearchNote.describe(request)
        written_at = time.monotonic_ns()

        def listen(event: Event) -> None:
            nonlocal note, written_at
            if isinstance(event, JobWaits):
                note = replace(note, waits=event.why)
                self.write(note)
            if isinstance(event, JobPaused):
                note = replace(note, status="paused" if event.is_paused else "running")
                self.write(note)
            if isinstance(event, JobProgress) and time.monotonic_ns() - written_at >= REWRITE_NS:
                written_at = time.monotonic_ns()
                note = replace(note, done=event.done, hits=event.hits)
                if event.best is not None:
                    note = replace(note, best=(str(event.best.n), event.best.digest.hex()))
                self.write(note)
            on_event(event)

        with self.hold(note) as is_listed:
            yield listen if is_listed else on_event

    @contextmanager
    def hold(self, note: SearchNote) -> Iterator[bool]:
        """Keep the note of a search without a tracker during the block. Yield whether that is possible."""
        claimed = None
        with suppress(OSError):
            self._make()
            claimed = claim_file(self._path / f"{note.job}.lock")
        if claimed is None:
            yield False
            return
        try:
            self.write(note)
            yield True
        finally:
            claimed.close()
            self.remove(note.job)

    def list_open(self) -> list[SearchNote]:
        """Return the open searches. This deletes the notes of those whose process was killed."""
        notes = []
        for path in self._list_files(".json"):
            try:
                text = path.read_bytes()
                if not text:  # a power failure has ended it
                    self.remove(path.stem)
                    continue
                FORMAT.check_json(text, path)
                note = msgspec.json.decode(text, type=SearchNote)
                if note.trackers or self._is_running(path.stem):
                    notes.append(note)
                else:
                    self.remove(path.stem)
            except FileNotFoundError:  # it has just ended
                continue
            except (OSError, ValueError, ZlbError, msgspec.MsgspecError) as error:
                log.warning("cannot read %s, which zlb forget %s deletes: %s", path, path.stem, error)
        return notes

    def is_own(self, job: str) -> bool:
        """Return whether this state directory has submitted a search that trackers list."""
        is_file_name = os.path.basename(job) == job  # other clients choose ids freely
        return is_file_name and (self.has_open(job) or self.has_ended(job))

    def mark_ended(self, job: str) -> None:
        """Remember only that a search at the trackers was ours, as long as it is among the latest."""
        with suppress(OSError):  # another machine has submitted it, or another process has seen it end
            move_into_place(self._path / f"{job}.json", self._path / f"{job}.ended")
            ended = sorted(self._list_files(".ended"), key=os.path.getmtime)
            for path in ended[:-JOB_RECORDS_MAX]:
                path.unlink()
                self.mark_read(path.stem)

    def reopen(self, note: SearchNote) -> None:
        """Expect a search again, whoever has submitted it."""
        if os.path.basename(note.job) == note.job:  # other clients choose ids freely
            self.remove(note.job)
            self.write(note)
            self.mark_unread(note.job)

    def mark_unread(self, job: str) -> None:
        try:
            (self._path / f"{job}.unread").touch()
        except OSError as error:
            log.debug("cannot note that %s is detached: %s", job, error)

    def mark_read(self, job: str) -> None:
        if self.is_own(job):
            with suppress(OSError):  # it was not detached, or was read before
                (self._path / f"{job}.unread").unlink()

    def list_unread(self) -> set[str]:
        return {path.stem for path in self._list_files(".unread")}

    def has_any(self) -> bool:
        return bool(self._list_files(".json") or self._list_files(".ended"))

    def has_open(self, job: str) -> bool:
        return os.path.exists(self._path / f"{job}.json")

    def has_ended(self, job: str) -> bool:
        return os.path.exists(self._path / f"{job}.ended")

    def remove(self, job: str) -> None:
        for suffix in ".json", ".lock", ".draft", ".unread", ".ended":
            with suppress(OSError):
                (self._path / f"{job}{suffix}").unlink()

    def _is_running(self, job: str) -> bool:
        try:
            return is_claimed(self._path / f"{job}.lock")
        except FileNotFoundError:
            return False

    def _make(self) -> None:
        self._path.mkdir(0o700, parents=True, exist_ok=True)

    def _list_files(self, suffix: str) -> list[Path]:
        try:
            return [path for path in self._path.iterdir() if path.suffix == suffix]
        except OSError:  # there has been no search yet
            return []
