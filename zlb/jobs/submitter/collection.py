"""Fetches what a detached job has produced, puts its files in place, and yields its items as an attached map would.

Each step is committed to `collected.db`, so collecting can begin while the job runs, and goes on where it was
interrupted. Only then does the keeper delete its copy. Items are always yielded from `collected.db`, and a later reader
gets them all again. `protocols/jobs/collecting.py` decides what counts, and `keeper_contact.py` has the link.
"""

import logging
import os
import sqlite3
import time
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from zlb.core import humanize
from zlb.core.errors import ZlbError
from zlb.core.grid_errors import JobFailed, Refused, Unreachable, WorkerLost
from zlb.core.ids import may_be_on_machine
from zlb.core.job_phase import Failed, Paused, Running, Waiting
from zlb.core.timers import NEVER, Backoff
from zlb.drivers.system.durable_files import move_into_place
from zlb.drivers.system.locks import lock_file
from zlb.jobs import keeper_disk
from zlb.jobs.control import advise_move, explain_revocation
from zlb.jobs.folder import COLLECTING, JobFolder, JobRecord
from zlb.jobs.standby.partner_disk import mark_collected
from zlb.jobs.stored.file_names import JOURNAL
from zlb.jobs.stored.formats import DeliveredFiles, KeptBan, KeptNotice, KeptPin, KeptResults
from zlb.jobs.stored.result_reader import KeptResultReader, LoadedDelivery, ReceivedItem, fail_unstored
from zlb.jobs.submitter.collected import Collected, CollectedItem, is_uncollected
from zlb.jobs.submitter.download import Download, copy_file, list_kept_files
from zlb.jobs.submitter.item_cursor import ItemCursor
from zlb.jobs.submitter.job_warnings import keep_warnings, show_warnings
from zlb.jobs.submitter.keeper_contact import PAGE_S_MIN, POLL_S_MAX, KeeperContact, RunnerReviver
from zlb.jobs.submitter.keeper_link import KeeperDiskError, KeeperLink, KeptPage, LocalCalls
from zlb.jobs.submitter.renamed_project import explain_missing_project, follow_project
from zlb.jobs.submitter.spare_release import SpareRelease
from zlb.jobs.submitter.takeover import find_takeover
from zlb.jobs.submitter.user_files import UserFiles
from zlb.maps.checkpoint.stored_outputs import hash_for_checkpoint
from zlb.membership.bans import save_ban
from zlb.protocols.jobs.collecting import Conclusion, ItemEnd, conclude, count_missing, replaces
from zlb.protocols.jobs.standby import await_successor
from zlb.store.digests import BLAKE3, hash_file
from zlb.workspace.undo.arrivals import ArrivalRoom

if TYPE_CHECKING:
    from zlb.jobs.submitter.pair_source import PairSource

POLL_S_MIN = 0.05
RECONNECT_S = 5.0

log = logging.getLogger("zlb")


class _News(NamedTuple):
    """A delivery that counts for some of its items, or has the files of a retried attempt."""

    page: KeptPage
    kept: KeptResults
    offsets: list[int]


class Collection:
    """One process's collecting of a detached job that this machine has submitted. Raises `ZlbError`.

    It has no lock: one thread at a time may use it.
    """

    def __init__(self, folder: JobFolder) -> None:
        self._folder = folder
        self._keeper = KeeperContact(folder)
        self._collected = Collected(folder)
        """`collected.db`. Other processes may collect too, so each page is taken under the lock `COLLECTING`."""
        self._room = ArrivalRoom(folder.state_dir)
        """Makes room on this machine's disks for the files of a page."""
        self.note = self._collected.read_note()
        """Where the files go, and how far collecting has come. It is read again before each page."""
        self.summary = folder.read_summary()
        """As of the latest contact with the keeper."""
        self._spares = SpareRelease(self._keeper.list_endpoints, folder.state_dir)
        """Removes the spares of files that items have moved in, once those are delivered."""
        self._open_destination()
        self._has_project = True
        """False if the job's project is neither at its path nor here."""
        self._round = NEVER
        """How often the job has been retried. Until the keeper has told, any failure here may be outdated."""
        self._loaded: tuple[int, LoadedDelivery] | None = None
        """The delivery of the item that was yielded last, and its number. The next item is often in it too."""
        self._reviver = RunnerReviver(folder)
        self._has_seen_end = False
        """Whether this process has collected the end of a round, which the checkpoint has to record."""

    @property
    def _record(self) -> JobRecord:
        return self._keeper.record

    def _connect(self) -> KeeperLink:
        return self._keeper.connect(self.note.keeper_state_dir)

    def _open_destination(self) -> None:
        self._reader = KeptResultReader(self.note.destination, self._folder.path, self._spares.release)
        """Checks deliveries, puts their files in place, and loads their results."""
        self.spool = self._reader.spool
        """Holds the large output of commands."""
        self._user_files = UserFiles(self._collected, self.note)
        """Decides which of the user's files a delivery may replace."""
        self._recalled = 0
        """The last delivery that the reader knows of."""

    def close(self) -> None:
        self._keeper.disconnect()
        self._collected.close()

    def collect(self, waits: bool, deadline: float | None) -> None:
        """Like `follow`, but loads no results, whose classes this process may lack."""
        for _ in self._poll(waits, deadline):
            pass

    def follow(
        self, is_ordered: bool, waits: bool = True, deadline: float | None = None
    ) -> Generator[ReceivedItem]:
        """Yield each item that has ended, once. With `waits` go on until the job has ended, or raise `TimeoutError`."""
        cursor = ItemCursor(self._collected, is_ordered)
        with closing(self._poll(waits, deadline)) as polls:
            for is_last in polls:
                is_over = is_last and not self.summary.is_open
                yield from map(self._read_outcome, cursor.take(None if is_over else self._round, is_last))

    def _read_outcome(self, item: CollectedItem) -> ReceivedItem:
        assert item.delivery is not None
        if self._loaded is None or self._loaded[0] != item.delivery:
            kept, _, is_resumed = self._collected.find_delivery(item.delivery)
            self._loaded = item.delivery, LoadedDelivery(kept, self._reader.load(kept), is_resumed)
        return item.item, self._loaded[1].read_outcome(item.offset)

    def _poll(self, waits: bool, deadline: float | None) -> Generator[bool]:
        """Collect page by page. After each, yield whether it is the last."""
        pauses = Backoff(POLL_S_MIN, POLL_S_MAX)
        was_complete = self.note.is_complete
        try:
            show_warnings(self._folder.job, self._folder.read_warnings())
            while True:
                try:
                    has_more = self._collect_from_either(deadline)
                except (Unreachable, WorkerLost) as error:
                    is_last = not waits or bool(explain_revocation(self._folder))
                    if not is_last and self._has_last_round():  # so nothing is worth the wait
                        self.summary = self._folder.read_summary()
                        yield True
                        return
                    yield is_last  # what is here already
                    self._keeper.on_unreachable(error, gives_up=is_last)
                    pause_s = RECONNECT_S
                else:
                    is_last = not has_more and not (waits and self.summary.is_open)
                    if is_last and not was_complete:
                        self._collected.warn_of_changed_inputs()
                    yield is_last
                    if is_last:
                        return
                    if has_more:
                        pauses.reset()
                    pause_s = 0.0 if has_more else pauses.take()
                self._pause(pause_s, deadline)
        except (OSError, sqlite3.Error) as error:
            if isinstance(error, ZlbError | TimeoutError):
                raise
            raise JobFailed(_explain_obstacle(self._folder.job, error)) from None
        finally:
            self._collected.rollback()  # of a page that was interrupted
            self._export()
            self._spares.finish()

    def _pause(self, pause_s: float, deadline: float | None) -> None:
        if deadline is not None:
            left_s = deadline - time.monotonic()
            if left_s <= 0:
                raise TimeoutError(f"{self._folder.job} has not ended yet")
            pause_s = min(pause_s, left_s)
        if isinstance(self.summary.phase, Running) and not self._record.keeper:
            self._folder.has_runner(pause_s)  # which returns as soon as the job has ended
        else:
            time.sleep(pause_s)

    # -- pages

    def _collect_from_either(self, deadline: float | None) -> bool:
        """`_collect_page`, which turns to the other machine of a job with a standby if that now speaks for it."""
        self._keeper.leave_if_outdated()
        try:
            return self._collect_page(deadline)
        except TimeoutError:
            raise
        except (OSError, ZlbError) as error:
            if not self._keeper.may_try_other(error):
                raise
        self._collected.rollback()
        self._keeper.disconnect()
        return True

    def _collect_page(self, deadline: float | None) -> bool:
        """Return whether the keeper should be asked again at once."""
        with lock_file(self._folder.path / COLLECTING):
            self._refresh()
            if self._record.keeper_state == "moving":
                raise Unreachable("no keeper has it")
            if self._record.keeper_state == "dismissed" or self._is_replaced():
                self.summary = self._folder.read_summary()
                return False
            if self.note.is_complete:
                self.summary = self._folder.read_summary()
                if not self._folder.read_control().is_released:  # an earlier collector has died just before
                    self._release()
                return False
            pages = self._read_pages(deadline)
            if pages:
                self._take_pages(self._connect(), pages)
                self._keeper.advance(pages[-1].position)
                return True
            if not self.summary.is_open:
                return self._conclude()
        self._reviver.revive_if_abandoned(self.summary, self._keeper)
        return False

    def _is_replaced(self) -> bool:
        """Return whether the job was collected, and other runs have done the rest. Its keeper is then not asked."""
        if not self._record.keeper or is_uncollected(self._folder):
            return False
        return find_takeover(self._collected).is_total

    def _has_last_round(self) -> bool:
        """A retry whose reply was lost may have begun another. But it deletes the journal's copy first."""
        if self._record.keeper_state != "keeping" or self._folder.is_collecting_suspended():  # it is moving
            return False
        has_journal = self._folder.find_journal().exists()
        return has_journal and not is_uncollected(self._folder)

    def _refresh(self) -> None:
        """Since the last page, the job may have got another keeper, and its project another name."""
        self._has_project = follow_project(self._collected)
        self.note = self._collected.read_note()
        if self.note.destination.project_root != self._reader.destination.project_root:
            self._open_destination()
        self._keeper.refresh()

    def _read_pages(self, deadline: float | None) -> list[KeptPage]:
        """Also update the summary."""
        reply = self._keeper.read_pages(self._connect(), self.note.position, deadline)
        if reply is None:
            why = f"no longer has {self._folder.job}, or now runs your code in its sandbox"
            raise JobFailed(f"{self.summary.keeper} {why}: {advise_move(self._folder)}")
        self.summary = await_successor(reply.summary)
        if self._keeper.pair:
            self._keeper.pair.note_summary(self.summary)
        self._report_state()
        self._round = reply.summary.retries
        if self._record.keeper:
            self._folder.write_summary(self.summary)
        return reply.pages

    def _report_state(self) -> None:
        """Say once why the job does not move now. The job's stored warnings are only about its results."""
        job = self._folder.job
        match self.summary.phase:
            case Paused():
                show_warnings(job, [f"{job} is paused: zlb resume {job} continues it"])
            case Waiting("machine"):
                show_warnings(job, [f"{job} waits: {self.summary.detail}"])
            case Waiting("keeper") if self.summary.standby:
                keeper = humanize.text(self.summary.keeper)
                standby = humanize.text(self.summary.standby.host)
                show_warnings(job, [f"{standby} cannot reach {keeper}, and continues {job} within a minute"])

    def _take_pages(self, link: KeeperLink, pages: Sequence[KeptPage]) -> None:
        try:
            with keep_warnings(self._folder):
                self._store_pages(link, pages)
        except Unreachable, WorkerLost, OSError:
            self._user_files.commit()  # the deliveries so far, which must not be repeated
            raise

    def _store_pages(self, link: KeeperLink, pages: Sequence[KeptPage]) -> None:
        news = self._select_news(pages)
        if not self._has_project and any(one.kept.files for one in news):
            raise OSError(explain_missing_project(self.note.destination.project_root))
        spent = {name: None for page in pages for name in _list_files(page)}
        value_pins = [pin for one in news for pin in _list_value_pins(one.kept)]
        self._recall()
        self._user_files.begin_page()
        with closing(Download(link, self._folder.path, [one.kept for one in news], self._room)) as download:
            for page, kept, offsets in news:
                own_files: Iterable[str] = [page.name, *(file.name for file in list_kept_files(kept))]
                if self._record.holders:  # a mirror copies only whole pages
                    own_files = _list_files(page)
                if not self._store_delivery(kept, offsets, download):
                    for name in own_files:  # the user may remove the obstacle
                        spent.pop(name, None)
        self.note.position = pages[-1].position
        self._collected.write_note(self.note)
        self._user_files.commit()
        self._recalled = self._collected.find_last_arrival()
        if self._record.holders:
            link.call(mark_collected, [page.name for page in pages if page.name in spent])
        if link.deletes_collected:
            link.evict([pin for pin in value_pins if pin.name in spent])
            link.delete(list(spent))

    def _select_news(self, pages: Sequence[KeptPage]) -> list[_News]:
        """Pass on notices and bans, and return the results that are not here yet."""
        deliveries = [(page, delivery) for page in pages for delivery in page.deliveries]
        numbers = [number for _, one in deliveries if isinstance(one, KeptResults) for number in one.numbers]
        ends = self._collected.find_ends(numbers)
        news = []
        for page, delivery in deliveries:
            if isinstance(delivery, KeptBan):
                save_ban(self._folder.state_dir, delivery.ban)
            elif isinstance(delivery, KeptNotice):
                self._folder.add_warnings([delivery.text])
                show_warnings(self._folder.job, [delivery.text])
            elif delivery.is_retried:
                is_open = replaces(ItemEnd(delivery.round, has_failed=True), ends.get(delivery.numbers[0]))
                if is_open and not self._collected.has_retried(delivery):
                    news.append(_News(page, delivery, []))
            elif offsets := _take_offsets(delivery, ends):
                news.append(_News(page, delivery, offsets))
        return news

    def _recall(self) -> None:
        """Tell the reader which files other processes have delivered."""
        arrivals = self._collected.list_with_files(self._recalled)
        self._reader.recall(self._collected.find_delivery(arrival)[:2] for arrival in arrivals)
        self._recalled = self._collected.find_last_arrival()

    def _store_delivery(self, kept: KeptResults, offsets: list[int], download: Download) -> bool:
        """Return False if its items fail, because their outputs cannot be stored or do not count."""
        download.take(kept)
        if kept.results_file:
            kept.results_file = download.keep_results(kept)
        patterns = self._collected.find_item(kept.numbers[0]).outputs if kept.files else ()
        # A keeper of format 1 may have left the warnings of a map's workers in its results.
        warns = self._record.store_format == 1 and self.summary.kind == "map"
        find_digest: Callable[[Path], bytes] = hash_for_checkpoint
        if not self._record.checkpoint:
            find_digest = partial(_find_digest, download.list_digests(kept))
        self._user_files.begin(kept)
        is_stored = True
        try:
            with download.open_container(kept) as blob:
                delivered, objection = self._reader.receive(
                    kept, blob, patterns, self._user_files, warns, find_digest, self._needs_room_ahead(kept)
                )
        except ValueError as error:
            if kept.is_retried:
                log.warning("the files of a failed attempt cannot be stored: %s", error)
            else:
                kept = fail_unstored(kept, error)
            delivered = DeliveredFiles()
            is_stored = False
        else:
            if objection:
                kept = self._reader.fail(kept, objection)
                is_stored = False
        kept.embedded = b""  # or `collected.db` would keep a copy
        self._user_files.note_written(delivered)
        self._collected.add_delivery(kept, delivered, offsets)
        if self._user_files.is_withheld:
            self._user_files.note_withheld(kept)
        if kept.is_retried:
            self._collected.add_retried(kept)
        self._user_files.commit_if_due()
        return is_stored

    def _needs_room_ahead(self, kept: KeptResults) -> bool:
        """This machine's runner and items announce no sizes, and neither do folders before format 4."""
        calls = self._connect().calls
        if isinstance(calls, LocalCalls) or not kept.pins:
            return True
        return may_be_on_machine((kept.peer, self._record.keeper), calls.own_machine)

    # -- the end

    def _conclude(self) -> bool:
        """The job has ended, and its keeper has no further page. Return whether to ask it again."""
        pair = self._keeper.pair
        if pair and not pair.confirm_end(self.summary):
            self.summary = self.summary.in_phase(Running())
            return False
        if pair and self._collected.count_holdings().succeeded != self.summary.progress.total:
            self._drain_other(pair)
        holdings = self._collected.count_holdings()
        conclusion = conclude(self.summary, holdings, self._keeper.has_read_from_start)
        if conclusion is Conclusion.READ_AGAIN:
            self._keeper.rewind()
            return True
        if conclusion is Conclusion.INCOMPLETE:
            missing = humanize.count(count_missing(self.summary, holdings), "result")
            causes = (
                "their files cannot be stored or differ from yours, or the state directory is from a backup"
            )
            self.summary = self.summary.in_phase(Failed(f"{missing} cannot be collected: {causes}"))
            return False
        if self.note.collected_round != self.summary.retries:
            self._has_seen_end = True
            self._end_round()
        if conclusion is Conclusion.RELEASE:
            self._fetch_journal()
            self.note.is_complete = True
        self.note.collected_round = self.summary.retries
        self._collected.write_note(self.note)
        self._collected.commit()
        if self.summary.repeated or not self.note.is_complete:
            self._spares.finish()
            self._collected.report_spares()
        if conclusion is Conclusion.RELEASE:
            self._release()
        return False

    def _drain_other(self, source: PairSource) -> None:
        """Take what only the job's other machine has, as after a cut link, and free its copies of the rest."""
        try:
            link = source.connect_other()
            if link is None:
                return
            position = 0
            with closing(link):
                while (reply := link.read_pages(position, PAGE_S_MIN)) and reply.pages:
                    self._take_pages(link, reply.pages)
                    position = reply.pages[-1].position
        except (Unreachable, WorkerLost, Refused, TimeoutError, KeeperDiskError) as error:
            log.warning("the other copy of %s may have further results: %s", self._folder.job, error)

    def _end_round(self) -> None:
        if self.summary.state == "cancelled":  # its missing outputs are no surprise
            return
        with keep_warnings(self._folder):
            self._recall()
            self._reader.finish()
        if self.summary.progress.failed:  # so that the failures can be read when the keeper is gone
            self._fetch_journal()

    def _fetch_journal(self) -> None:
        """Copy the journal of a job that has ended. It has the end of each item's output."""
        link = self._connect()
        if self._record.keeper and link.deletes_collected:
            copy = copy_file(link, JOURNAL, self._folder.path)
            move_into_place(copy, self._folder.path / JOURNAL)

    def _release(self) -> None:
        job = self._folder.job
        self._collected.remove_tokens()
        if self._record.keeper:
            try:
                self._connect().release()
                if self._keeper.pair:
                    self._keeper.pair.release_other()
            except (OSError, ZlbError) as error:
                text = "%s is collected, but its keeper still has its inputs (%s): zlb forget %s deletes them"
                log.warning(text, job, error, job)
        keeper_disk.release_job(os.fspath(self._folder.state_dir), job)

    def _export(self) -> None:
        if not (self._record.checkpoint and (self._has_seen_end or self._collected.list_unexported(0))):
            return
        checkpoint = Path(self._record.checkpoint_path)
        if not self._has_project and checkpoint.is_relative_to(self.note.destination.project_root):
            return  # that would be the checkpoint of a copy
        from zlb.jobs.submitter.checkpoint_export import export_results

        try:
            with lock_file(self._folder.path / COLLECTING):
                export_results(self._collected, self._reader, self._record.checkpoint_path, self.summary)
        except ZlbError as error:
            log.warning("%s. The results are added to it when %s is collected again", error, self._folder.job)


def _explain_obstacle(job: str, error: OSError | sqlite3.Error) -> str:
    why = str(error)
    if isinstance(error, OSError) and isinstance(name := error.filename2 or error.filename, str | Path):
        why = f"{humanize.text(os.fspath(name))}: {error.strerror}"
        folder = os.path.dirname(name)
        if isinstance(error, PermissionError) and os.path.isdir(folder) and not os.access(folder, os.W_OK):
            why += f", because the directory {humanize.text(folder)} is read-only"
    remedy = f"Once that obstacle is removed, zlb wait {job} goes on"
    return f"{job} cannot be collected, and stays on its keeper: {why}. {remedy}"


def _find_digest(fetched: Mapping[tuple[int, int], bytes], path: Path) -> bytes:
    """A file that was renamed into place still has the digest under which it was fetched."""
    status = path.stat()
    return fetched.get((status.st_dev, status.st_ino)) or hash_file(path, BLAKE3)


def _list_value_pins(kept: KeptResults) -> list[KeptPin]:
    """Return the entries of the keeper's store that are not one of the user's files."""
    return [pin for pin in kept.pins if pin.digest and pin.name in (kept.results_file, kept.files)]


def _take_offsets(kept: KeptResults, ends: dict[int, ItemEnd]) -> list[int]:
    """Return the offsets of the items for which a delivery counts, and note their new ends."""
    failed = set(kept.failed)
    offsets = []
    for offset, number in enumerate(kept.numbers):
        end = ItemEnd(kept.round, offset in failed)
        if replaces(end, ends.get(number)):
            ends[number] = end
            offsets.append(offset)
    return offsets


def _list_files(page: KeptPage) -> Iterator[str]:
    """Yield the names of a page's files on the keeper. Its own comes first, so no page outlives those it names."""
    if page.name:
        yield page.name
    for delivery in page.deliveries:
        if isinstance(delivery, KeptResults):
            yield from (file.name for file in list_kept_files(delivery))
