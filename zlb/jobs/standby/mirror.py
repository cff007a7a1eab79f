"""The process that copies a job's results from its partner: `python -m zlb.jobs.standby.mirror FOLDER`.

It is a collector that deletes nothing there, and nothing waits for it. The peer keeps it running while the keeper runs
the job, or has commits that are not here. It exits after an error, and when its stdin closes. It may be killed at any
time: as in `PageWriter`, files are durable before the transaction that lists them.
"""

import errno
import os
import sqlite3
import sys
import threading
import time
from contextlib import closing, suppress
from pathlib import Path

from zlb.core.errors import ZlbError
from zlb.core.grid_errors import Unreachable
from zlb.drivers.system.batched_flushes import sync_outputs
from zlb.drivers.system.durable_files import sync_folder
from zlb.drivers.system.locks import claim_file
from zlb.drivers.system.streams import take_stdin
from zlb.jobs import keeper_disk
from zlb.jobs.folder import JobFolder
from zlb.jobs.keeper_room import measure_room
from zlb.jobs.standby.commits import merge_commits, retry_failures
from zlb.jobs.standby.inputs import link_partner
from zlb.jobs.standby.partner_disk import SentCommit, check_result_name, mark_collected, read_commits
from zlb.jobs.stored.commit_log import read_commit_log
from zlb.jobs.stored.formats import KeptBan, KeptPin, KeptResults, decode, decode_page
from zlb.jobs.stored.pinned_results import ResultFiles
from zlb.jobs.stored.result_store import MEASURE_S, list_held_pages
from zlb.jobs.submitter.download import fetch_files, remove_fetched_results
from zlb.jobs.submitter.keeper_link import KeeperDiskError, KeeperLink
from zlb.membership.bans import save_ban
from zlb.protocols.jobs.standby import FIRST_KEEPER, expects_results
from zlb.store.blobs import Blob

POLL_S = 1.0
TRIES = 3
STAGED_BATCHES_MAX = 50
"""Bounds the memory for commits that wait while this machine's own runner goes on."""


class ResultMirror:
    """The copying of one job's results over `link`. Methods raise `OSError`, `sqlite3.Error` or `ZlbError`."""

    def __init__(self, folder: JobFolder, link: KeeperLink, submitter_key: bytes) -> None:
        self._folder = folder
        self._link = link
        pair = folder.read_control().pair
        self._is_first_keeper = pair is not None and pair.side == FIRST_KEEPER
        self._files = ResultFiles(folder.path, submitter_key)
        with read_commit_log(folder.path) as commits:
            self._last_copied = commits.find_last(is_own=False)
        self._deleted_until = 0
        """No page up to this position is here any more."""
        self._may_have_leftovers = True
        """Whether a fetch was interrupted. Its files may never be needed, if the submitter has collected them."""
        self._room = 0
        self._measured_at = time.monotonic()

    def copy_more(self) -> bool:
        """Return whether the partner had further commits."""
        staged: list[SentCommit] = []
        after = self._last_copied
        for _ in range(STAGED_BATCHES_MAX):
            batch = self._read_batch(after)
            if not batch:
                break
            after = batch[-1].commit.name
            with read_commit_log(self._folder.path) as commits:  # a restored partner begins again
                news = [sent for sent in batch if not commits.has(sent.commit.name)]
            if self._is_first_keeper:
                retry_failures(self._folder, news)
            self._store_files({name: page for sent in news for name, page in sent.pages.items()})
            staged += news
            if not self._folder.has_runner():  # otherwise each merge would end it
                break
        if staged:
            merge_commits(self._folder, staged)
        had_more = after != self._last_copied
        self._last_copied = after
        return had_more

    def _read_batch(self, after: str) -> list[SentCommit]:
        """Also delete the pages that the submitter has collected from the partner."""
        self._deleted_until, held = list_held_pages(self._folder.path, self._deleted_until)
        sent, collected = self._link.call(read_commits, after, held)
        if collected:
            self._delete_pages(collected)
        return [decode(data, SentCommit) for data in sent]

    def _delete_pages(self, pages: list[str]) -> None:
        folder = self._folder
        state_dir = os.fspath(folder.state_dir)
        mark_collected(state_dir, folder.job, pages)
        for name in pages:
            try:
                pins = _list_pins((folder.path / name).read_bytes())
            except FileNotFoundError:  # the submitter has deleted it here too
                continue
            keeper_disk.delete_results(state_dir, folder.job, [name, *(pin.name for pin in pins)])

    def _store_files(self, pages: dict[str, bytes]) -> None:
        """A result gets its name only once it is durable, so one that exists is not fetched again."""
        folder = self._folder.path
        pins = [pin for page in pages.values() for pin in _list_pins(page)]
        missing = [pin for pin in pins if not (folder / check_result_name(pin.name)).exists()]
        self._take_room(sum(pin.size for pin in missing) + sum(map(len, pages.values())))
        had_leftovers = self._may_have_leftovers
        self._may_have_leftovers = True
        fetched = fetch_files(self._link, folder, missing)
        for name, page in pages.items():
            (folder / check_result_name(name)).unlink(missing_ok=True)
            self._files.write(name, Blob(page))
            for delivery in decode_page(page):
                if isinstance(delivery, KeptBan):  # for this machine's runners
                    save_ban(folder, delivery.ban)
        sync_outputs(os.fspath(folder), [*pages, *map(os.path.basename, fetched.values())])
        for pin in missing:
            self._files.adopt(pin, fetched[pin.name])
        if missing:
            sync_folder(folder)
        if had_leftovers:
            remove_fetched_results(folder)
        self._may_have_leftovers = False

    def _take_room(self, size: int) -> None:
        if size > self._room or time.monotonic() - self._measured_at > MEASURE_S:
            self._room = measure_room(self._folder.state_dir)
            self._measured_at = time.monotonic()
        if size > self._room:
            raise OSError(errno.ENOSPC, "it has no room for more results")
        self._room -= size


def _list_pins(page: bytes) -> list[KeptPin]:
    return [pin for kept in decode_page(page) if isinstance(kept, KeptResults) for pin in kept.pins]


def mirror_job(folder: JobFolder) -> None:
    partner = folder.read_record().partner
    pair = folder.read_control().pair
    if partner is None or pair is None:  # it has just been released
        return

    def check_link() -> None:
        if not folder.read_partner_note().is_linked:
            raise Unreachable(f"{partner.host} does not answer")

    with closing(link_partner(folder, partner, pair.permit, check_link)) as link:
        mirror = ResultMirror(folder, link, pair.permit.submitter)
        while True:
            if _copy_despite_collector(mirror):
                continue
            if not expects_results(folder.read_control(), folder.read_summary()):
                return
            time.sleep(POLL_S)


def _copy_despite_collector(mirror: ResultMirror) -> bool:
    """The submitter may collect a page, and delete its files, after we have read it. It then has a receipt."""
    for _ in range(TRIES - 1):
        with suppress(KeeperDiskError):
            return mirror.copy_more()
    return mirror.copy_more()


def _exit_with_parent(pipe: int) -> None:
    os.read(pipe, 1)
    os._exit(0)


def main() -> int:
    """The peer shows what this prints as the standby's problem. A full disk would have no room for it."""
    threading.Thread(target=_exit_with_parent, args=[take_stdin()], daemon=True).start()
    folder = JobFolder(Path(sys.argv[1]))
    try:
        if claimed := claim_file(folder.path / "mirroring"):  # several peers may share the state directory
            with claimed:
                mirror_job(folder)
    except (OSError, sqlite3.Error, ZlbError) as error:
        why = str(getattr(error, "strerror", None) or error)
        os.write(1, why.encode(errors="replace")[:1000])
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
