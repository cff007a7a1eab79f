"""Runs the items of a stored map that are left, as an ordinary map whose rows are packed already."""

import logging
import time
from collections.abc import Callable, Iterator
from concurrent.futures import CancelledError
from contextlib import closing, suppress
from functools import partial
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from zlb.calls.client.lifecycle import DiskFull
from zlb.calls.client.options import Options
from zlb.core.errors import ZlbError
from zlb.core.humanize import clip
from zlb.core.job_phase import Waiting
from zlb.core.job_summary import JobSummary
from zlb.jobs.stored.file_names import BLAKE3_FORMAT
from zlb.jobs.stored.formats import KeptBan, KeptNotice, StoredItem
from zlb.jobs.stored.job_machines import KINDS, CancelledEarly, JobMachines, Supervisor
from zlb.jobs.stored.map_files import MapReader
from zlb.jobs.stored.result_store import PageWriter, RoundHooks
from zlb.maps.entry import MapSink, open_map
from zlb.maps.input_reader import PackedInput, Row
from zlb.maps.journal import ItemNote, Journal, read_exception
from zlb.maps.map_calls import MapCalls
from zlb.membership.bans import Ban, save_ban

LOOKUP_ROWS = 500

log = logging.getLogger("zlb")


class MapWatch(NamedTuple):
    """Who follows the results of a replay. Any thread may call these."""

    measure_room: Callable[[], int]
    watch: Callable[[Journal, MapCalls, Callable[[], bool]], None]
    """Is given the map before it starts, and a function that says whether there is room for results."""
    on_committed: Callable[[], None]
    has_standby: bool = False


class _KeeperJournal(Journal):
    """The journal of a replay. A full disk does not end its job."""

    def fail(self, error: BaseException) -> None:
        if isinstance(error, DiskFull):
            self.phase = Waiting("room")
        else:
            super().fail(error)


class Replay:
    """One round of a stored map: at first all its items, and after `zlb retry` those that have not succeeded.

    `first` is the summary of the submission.
    """

    def __init__(
        self,
        folder: Path,
        store_format: int,
        first: JobSummary,
        round_number: int,
        supervisor: Supervisor,
        watcher: MapWatch,
    ) -> None:
        self._folder = folder
        self._supervisor = supervisor
        self._watcher = watcher
        self._kind = KINDS[first.kind]
        self._reader = MapReader(folder, store_format)
        self._rules = self._reader.plan.rules
        splits_files = store_format >= BLAKE3_FORMAT
        grant = supervisor.read_grant()
        key = grant.submitter if grant and splits_files else b""
        self._calls: MapCalls | None = None
        """Set just before the map starts."""
        hooks = RoundHooks(
            watcher.measure_room, self._pause, self._reader.release_opened, watcher.on_committed
        )
        self._store = PageWriter(
            folder,
            round_number,
            self._kind,
            hooks,
            key,
            watcher.has_standby,
            embeds_files=self._rules.embeds_files,
            keeps_retried=self._rules.keeps_retried,
            lists_pins=splits_files,
        )
        self._rows: dict[int, StoredItem] = {}
        """Those that the map is reading, by the number of their call."""
        last = self._store.read_last_summary()
        self._is_resumed = last is not None and last.retries == round_number
        self._summary = self._resume_summary(replace(first, retries=round_number), last)
        read_ending = read_exception
        if self._kind.read_ending:
            read_ending = partial(self._kind.read_ending, self._store.read_tail)
        self._journal = _KeeperJournal(self._summary, self._note_item, read_ending)
        self._store.journal = self._journal
        self._machines = JobMachines(
            folder, self._reader, store_format, self._summary, supervisor, self._is_resumed
        )
        self._queue = self._machines.queue

    def _resume_summary(self, first: JobSummary, last: JobSummary | None) -> JobSummary:
        ended, failed = self._store.count_ended()
        progress = replace(first.progress, done=first.progress.done + ended, failed=failed)
        if last is None:
            return replace(first, progress=progress)
        failures = last.failures if self._is_resumed else ()
        if self._watcher.has_standby:  # the last summary may be that of the other copy
            failures = self._store.group_failures()
        return replace(
            first,
            progress=replace(progress, elapsed_ns=last.progress.elapsed_ns),
            failures=failures,
            repeated=last.repeated,
            lost_ns=last.lost_ns,
            warnings=last.warnings,
        )

    def run(self) -> bool:
        """Return False if the disk was full, so that the round has to be continued."""
        handler = _NoticeHandler(self._store)
        log.addHandler(handler)
        try:
            self._machines.connect()
            self._run_map()
        except CancelledEarly:
            self._store.discard()
        finally:
            self._queue.shutdown(wait=True, cancel_waiting=True, cancel_running=True)
            log.removeHandler(handler)
        return self._journal.phase != Waiting("room")

    def _run_map(self) -> None:
        before = self._summary.progress
        assert before.total is not None
        spec = self._machines.read_spec()
        spec = spec._replace(options=self._complete_options(spec.options))
        source = PackedInput(self._list_rows(), before.total - before.done)
        sink = MapSink(self._store, self._journal, self._watch)
        results = open_map(self._queue, self._rules.make_plan(self._kind), spec, source, sink)
        # The journal has why the map has ended early, for `zlb status`.
        with closing(results), suppress(ZlbError, CancelledError):
            for _ in results:
                pass

    def _watch(self, calls: MapCalls) -> None:
        self._calls = calls
        self._watcher.watch(self._journal, calls, self._store.has_room)

    def _pause(self) -> None:
        assert self._calls is not None  # only its results take room
        self._calls.set_paused(True)

    def _complete_options(self, options: Options) -> Options:
        if options.check and self._supervisor.read_grant():
            options.check.referee.save_ban = self._pass_on_ban
        return options._replace(hold_files=self._store.hold_files)

    def _pass_on_ban(self, ban: Ban) -> None:
        """The ban is the submitter's, not the keeper's. The job's folder has it for later runners."""
        self._store.add_message(KeptBan(ban))
        save_ban(self._folder, ban)

    def _note_item(self, number: int, row: object) -> ItemNote:
        stored = self._rows.pop(number)
        return ItemNote(stored.number, stored.text, None)

    def _list_rows(self) -> Iterator[Row]:
        stored_rows = self._reader.list_rows()
        count = 0
        while chunk := list(islice(stored_rows, LOOKUP_ROWS)):
            ended = self._store.find_ended([stored.number for stored in chunk])
            for stored in chunk:
                if stored.number not in ended:
                    self._rows[count] = stored
                    count += 1
                    yield self._reader.open_row(stored)
                elif not ended[stored.number]:
                    self._reader.release_skipped(stored)


class _NoticeHandler(logging.Handler):
    """A handler that keeps the warnings which an attached run would have printed, for whoever collects the job."""

    def __init__(self, store: PageWriter) -> None:
        super().__init__(logging.WARNING)
        self._store = store
        self._first_times: dict[str, str] = {}
        """An event that recurs keeps its first time, so that its copies do not crowd out other warnings."""

    def emit(self, record: logging.LogRecord) -> None:
        text = record.getMessage()
        if vars(record).get("is_event"):  # see `log_of_events`
            now = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(record.created))
            text = f"{self._first_times.setdefault(text, now)}: {text}"
        else:
            self._store.add_message(KeptNotice(clip(text)))
        self._store.journal.add_warning(clip(text))
