"""Tells which items of a detached job other runs of its checkpoint have taken over, so that none arrives twice.

Nothing is stored for this. The checkpoint is asked each time, so an item is the job's own again once the other run has
been undone. Two items are the same if their code is, and they have equal keys or equal arguments: a run with a
corrected input file has another key.
"""

import json
import logging
from collections import Counter
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.jobs.folder import JobFolder, list_jobs_of
from zlb.jobs.stored.formats import SubmittedItem
from zlb.jobs.submitter.collected import Collected, CollectedItem, is_uncollected
from zlb.maps.checkpoint.code_versions import CONTENTS, ORDER, CodeVersion
from zlb.maps.checkpoint.journal_tables import has_journal, open_to_read

log = logging.getLogger("zlb")


class _Identity(NamedTuple):
    """What two runs can recognise an item by. Either part may be unknown."""

    key: bytes | None
    arguments: bytes | None


class Takeover(NamedTuple):
    """The items of a job that have no collected success, and those of them that another run has completed."""

    unfinished: int
    completed: dict[int, bytes]
    """By an item's number, the key of that run's row."""

    @property
    def is_total(self) -> bool:
        return 0 < self.unfinished == len(self.completed)


def find_takeover(collected: Collected) -> Takeover:
    """A checkpoint that cannot be read causes a warning."""
    try:
        results = _list_other_results(collected)
    except ZlbError as error:
        log.warning("%s. So %s may repeat items that a later run has completed", error, collected.folder.job)
        results = []
    items = collected.list_unstored() if results else []
    unfinished = {item.number for item in items if not _has_succeeded(item)}
    partners = _match(items, results).items()
    completed = {number: other.key for number, other in partners if number in unfinished and other.key}
    return Takeover(len(unfinished), completed)


def explain_no_retry(folder: JobFolder) -> str:
    """Return why a retry would only repeat the work of another run; empty if it would not."""
    with closing(Collected(folder)) as collected:
        return _explain(collected, find_takeover(collected))


def check_move(collected: Collected) -> None:
    """Raise `ZlbError` if another run has replaced the job, and warn if it has completed only some of its items."""
    takeover = find_takeover(collected)
    if why := _explain(collected, takeover):
        raise ZlbError(why, ExitCode.FAILED)
    _warn_of_completed(collected, takeover)


def warn_of_takeover(collected: Collected) -> None:
    """A retry on the same keeper is not refused, because programs rely on it to get the job's own results."""
    _warn_of_completed(collected, find_takeover(collected))
    if rival := _find_rival(collected):
        text = "%s may run the same items: wait for it before you collect %s, or their files may arrive twice"
        log.warning(text, rival, collected.folder.job)


def _warn_of_completed(collected: Collected, takeover: Takeover) -> None:
    if takeover.completed:
        text = (
            "another run of its checkpoint has completed %s of %s: such items run again, but deliver no files"
        )
        log.warning(text, humanize.count(len(takeover.completed), "item"), collected.folder.job)


def _explain(collected: Collected, takeover: Takeover) -> str:
    job = collected.folder.job
    if takeover.is_total:
        return f"{job} was replaced: another run of its checkpoint has completed its remaining items"
    if rival := _find_rival(collected):
        return f"{rival} has taken over the checkpoint of {job}: zlb wait {rival} follows it"
    return ""


def _find_rival(collected: Collected) -> str:
    """Return another job that may still deliver one of the remaining items.

    The items of an attached run are not known in advance, so one with the same command or function counts.
    """
    own = collected.folder
    record = own.read_record()
    if not record.checkpoint:
        return ""
    for folder in list_jobs_of(own.state_dir, Path(record.checkpoint_path)):
        if folder.job == own.job:
            continue
        other = folder.read_record()
        if other.is_detached:
            if is_uncollected(folder) and _shares_items(collected, folder):
                return folder.job
        elif folder.has_runner() and other.first_summary.progress.name == record.first_summary.progress.name:
            return folder.job
    return ""


def _shares_items(collected: Collected, folder: JobFolder) -> bool:
    with closing(Collected(folder)) as other:
        if not _has_same_code(collected, _read_version(other)):
            return False
        pending = [_identify(item.item) for item in other.list_unstored()]
    return bool(_match([item for item in collected.list_unstored() if not _has_succeeded(item)], pending))


def _list_other_results(collected: Collected) -> list[_Identity]:
    """Return what other runs of the job's code have stored since its submission. Raise `ZlbError`."""
    record = collected.folder.read_record()
    path = Path(record.checkpoint_path)
    if not (record.checkpoint and path.exists()):
        return []
    keys: Counter[bytes] = Counter()
    with open_to_read(path) as db:
        if db is None or not has_journal(db):
            return []
        job = collected.folder.job
        if not db.execute("SELECT 1 FROM jobs WHERE job != ? LIMIT 1", [job]).fetchall():
            return []
        since = "coalesce((SELECT first FROM jobs WHERE job = ?), 0)"
        query = f"SELECT key, arguments FROM attempts WHERE position >= {since} AND cause = ''"
        arguments = dict(db.execute(query, [job]))
        if not arguments:
            return []
        for number, text in db.execute("SELECT id, record FROM versions").fetchall():
            if _has_same_code(collected, CodeVersion.decode(number, text)):
                rows = db.execute("SELECT key FROM results WHERE tag NOT NULL AND version = ?", [number])
                keys.update(key for (key,) in rows if key in arguments)
    keys -= Counter(collected.list_stored_keys())
    return [_Identity(key, arguments[key]) for key in keys.elements()]


def _read_version(collected: Collected) -> CodeVersion:
    text = collected.read_note().destination.version
    return CodeVersion.decode(json.loads(text)["number"], text)


def _has_same_code(collected: Collected, other: CodeVersion) -> bool:
    """`--if-changed reuse` continues a version with other code. But the number of one without results is used again."""
    own = _read_version(collected)
    if own.number == other.number and any(collected.list_stored_keys()):
        return True
    names = (own.parts.keys() & other.parts.keys()) - {CONTENTS, ORDER}
    return all(own.parts[name] == other.parts[name] for name in names)


def _has_succeeded(item: CollectedItem) -> bool:
    return item.delivery is not None and not item.has_failed


def _identify(item: SubmittedItem) -> _Identity:
    return _Identity(item.key.values + item.key.order if item.key else None, item.arguments)


def _match(items: Iterable[CollectedItem], others: list[_Identity]) -> dict[int, _Identity]:
    """Return the partners of the items, by number. Equal items stay separate, and successes choose first."""
    partners: dict[bytes, list[int]] = {}
    for index, identity in enumerate(others):
        for part in filter(None, identity):
            partners.setdefault(part, []).append(index)
    used: set[int] = set()
    matched = {}
    for item in sorted(items, key=_has_succeeded, reverse=True):
        for part in filter(None, _identify(item.item)):
            candidates = partners.get(part, [])
            while candidates and candidates[-1] in used:
                candidates.pop()
            if candidates:
                used.add(candidates[-1])
                matched[item.number] = others[candidates[-1]]
                break
    return matched
