"""Enters a partner's commits into this machine's journal, as if a runner here had made them."""

import math
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, nullcontext
from functools import partial
from itertools import groupby

from msgspec.structs import replace

from zlb.core.job_phase import Complete, Failed
from zlb.drivers.system.locks import lock_file
from zlb.jobs.folder import MERGING, JobFolder
from zlb.jobs.standby.partner_disk import SentCommit
from zlb.jobs.stored.commit_log import CommitLog
from zlb.jobs.stored.formats import KeptResults, decode_page, encode_frame
from zlb.jobs.stored.result_store import add_ends, add_page, find_end, group_failures, open_results
from zlb.maps.checkpoint.journal_tables import JournalWriter, NewAttempt
from zlb.protocols.jobs.collecting import ItemEnd, replaces
from zlb.protocols.jobs.standby import retry_partners_failure


def retry_failures(folder: JobFolder, commits: Sequence[SentCommit]) -> None:
    """Call this on the first keeper before `merge_commits`. Raise `OSError` or `sqlite3.Error`."""
    with closing(open_results(folder.path, has_standby=True)) as db:
        rounds = {
            sent.commit.round for sent in commits for _, has_failed in _list_new_ends(db, sent) if has_failed
        }
    if rounds:
        folder.change_control(
            partial(retry_partners_failure, current=folder.read_summary(), round_number=max(rounds))
        )
    for sent in commits:
        if sent.commit.round < folder.read_control().retries:
            sent.pages = {name: _drop_failed(page) for name, page in sent.pages.items()}


def _drop_failed(page: bytes) -> bytes:
    """Without a standby, the files of these attempts would not have reached the project."""
    kept = bytearray()
    for delivery in decode_page(page):
        if not isinstance(delivery, KeptResults) or len(delivery.failed) < len(delivery.numbers):
            kept += encode_frame(delivery)
    return bytes(kept)


def merge_commits(folder: JobFolder, commits: Sequence[SentCommit]) -> None:
    """Their files must be durable in the folder. Raise `OSError` or `sqlite3.Error`.

    A runner counts the ended items only when it starts. So if these commits end further ones, as after a cut link, it
    has to exit once its started attempts have ended, and the peer starts another.
    """
    with closing(open_results(folder.path, has_standby=True)) as db:
        has_news = any(_list_new_ends(db, sent) for sent in commits)
        writes_journal = has_news or not folder.read_control().leads
        with _stop_runner(folder) if writes_journal else nullcontext():
            db.execute("BEGIN IMMEDIATE")
            for sent in commits:
                CommitLog(db).add_copied(sent.commit.name)
                for page in sent.pages:
                    add_page(db, page)
            if writes_journal:
                _add_items(db, folder, commits)
            db.commit()
            if has_news:
                _recount_failures(db, folder)


def _recount_failures(db: sqlite3.Connection, folder: JobFolder) -> None:
    """A job that has ended gets no further runner, but an item that has failed here may have succeeded there."""
    summary = folder.read_summary()
    if summary.phase != Failed():
        return
    failures = group_failures(db, summary.retries)
    progress = replace(summary.progress, failed=sum(group.count for group in failures))
    summary = replace(summary, progress=progress, failures=failures, standby=None)
    if not failures:
        summary = summary.in_phase(Complete())
    folder.write_summary(summary)


@contextmanager
def _stop_runner(folder: JobFolder) -> Iterator[None]:
    with lock_file(folder.path / MERGING):
        claimed = folder.claim(math.inf)
    assert claimed is not None
    with claimed:
        yield


def _list_new_ends(db: sqlite3.Connection, sent: SentCommit) -> list[tuple[int, bool]]:
    ends = []
    for number, has_failed in sent.commit.ends:
        if replaces(ItemEnd(sent.commit.round, has_failed), find_end(db, number)):
            ends.append((number, has_failed))
    return ends


def _add_items(db: sqlite3.Connection, folder: JobFolder, commits: Sequence[SentCommit]) -> None:
    """An item that both machines have run keeps the last attempt that this one has had first."""
    for round_number, of_round in groupby(commits, lambda sent: sent.commit.round):
        writer = JournalWriter(folder.job)  # it supersedes only failures that are older than itself
        for sent in of_round:
            ends = _list_new_ends(db, sent)
            add_ends(db, round_number, ends)
            ended = dict(ends)
            attempts = [one for one in sent.attempts if one.number in ended or not one.is_last]
            writer.add(db, [NewAttempt(attempt, b"", None) for attempt in attempts])
        writer.save_summary(db, replace(folder.read_summary(), attempts=writer.position))
