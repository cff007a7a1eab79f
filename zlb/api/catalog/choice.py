"""Which job a command means if JOB is missing or is a name. Pure functions of a `JobListing`.

A wrong guess is silent: the wrong job is cancelled, or an old job's success is reported. So each rule refuses where
the list leaves a doubt, and names the candidates.
"""

from collections.abc import Sequence
from typing import Literal

from zlb.api.catalog.listing import CatalogEntry, JobListing, Kind
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.job_phase import Cancelled, Stopping
from zlb.protocols.tracker.commands import Status

Purpose = Literal["read", "collect", "logs", "steer", "retry", "forget"]
"""`read` is for status, and `collect` for wait and result. `steer` is for cancel, pause, resume and priority."""
READING: tuple[Purpose, ...] = "read", "collect", "logs"
FOR_RUNS: tuple[Purpose, ...] = "logs", "retry"
"""Searches keep no journal. One is retried by default only if it has a grant to renew, or if there is no run."""
NAMED_MAX = 10
NEVER_DEFAULT = "another account's or another member's job is never the default"


class IncompleteList(ZlbError):
    """A source does not answer, so the job that is meant may be missing from the list."""


def choose_default(listing: JobListing, purpose: Purpose) -> CatalogEntry:
    """Return the job that a command without JOB acts on. Raise `ZlbError`."""
    entries = [entry for entry in listing.entries if _suits(entry, purpose)]
    if purpose == "retry" and not entries:
        entries = [entry for entry in listing.entries if entry.is_tracked]
    for silence in listing.silences:
        is_relevant = silence.source != "trackers" or purpose not in FOR_RUNS
        if is_relevant and silence.may_hide_own:
            error = silence.explain()
            advice = "name a job, because the list is incomplete: " if entries else ""
            raise IncompleteList(f"{advice}{error}", error.exit_code)
    if entries:
        chosen = _choose(entries, purpose)
        if purpose == "collect" and chosen.is_tracked and not chosen.is_own:
            # A script would take its hits for the answer to its own search.
            raise _refuse(NEVER_DEFAULT, entries)
        return chosen
    if purpose in FOR_RUNS:
        remedy = ". For a search, give its id" if purpose == "retry" else ""
        raise ZlbError(f"no map or zlb run has been recorded on this machine yet{remedy}", ExitCode.FAILED)
    raise ZlbError("there is no job yet", ExitCode.FAILED)


def _suits(entry: CatalogEntry, purpose: Purpose) -> bool:
    if entry.summary or purpose not in FOR_RUNS:
        return True
    return purpose == "retry" and entry.is_open and entry.kind is Kind.HELD_SEARCH


def choose_named(listing: JobListing, name: str, purpose: Purpose) -> CatalogEntry | None:
    """Return the job with that name, if there is one. Among several, the rules of the default apply."""
    named = [entry for entry in listing.entries if entry.name == name]
    named = [entry for entry in named if entry.is_own] or named
    if len(named) <= 1:
        return named[0] if named else None
    if any(entry.is_stale for entry in named) or not (named[0].is_own or purpose in READING):
        raise _refuse("several jobs have that name", named)
    return _choose(named, purpose)


def _has_results_to_come(entry: CatalogEntry) -> bool:
    if entry.is_uncollected:
        return True
    return entry.is_tracked and entry.is_own and entry.is_open


def choose_awaited(listing: JobListing, directory: str | None) -> list[CatalogEntry]:
    """Return the jobs that plain `zlb wait` follows in a directory, or with None in all. Raise `ZlbError`.

    What has ended comes first, and what cannot be reached comes last, so that neither waits behind the other.
    """
    entries = listing.entries
    awaited = [
        entry
        for position, entry in enumerate(entries)
        if _has_results_to_come(entry)
        and not (is_cancelled(entry) and _is_superseded(entry, entries[position + 1 :], directory))
    ]
    if not any(entry.is_uncollected for entry in awaited):
        return [choose_default(listing, "collect")]
    if directory is not None:  # a search has no directory, so it belongs to each
        awaited = [entry for entry in awaited if entry.directory == directory or entry.is_tracked] or awaited
    wanted = awaited if len(awaited) == 1 else [entry for entry in awaited if not is_cancelled(entry)]
    if not wanted:
        raise _refuse("only cancelled jobs are left to collect", awaited)
    return sorted(wanted, key=lambda entry: (entry.is_stale, entry.is_open))


def _may_have_news(entry: CatalogEntry) -> bool:
    """Return whether it is a search that has ended, and whose result the user has not seen."""
    is_void = entry.line.status is Status.CANCELLED and not entry.line.hits
    return entry.has_just_ended or (entry.is_unread and not is_void)


def is_cancelled(entry: CatalogEntry) -> bool:
    """Return whether the user has cancelled a run, even if it has not stopped yet."""
    return entry.summary is not None and isinstance(entry.summary.phase, Cancelled | Stopping)


def _is_superseded(cancelled: CatalogEntry, later: Sequence[CatalogEntry], directory: str | None) -> bool:
    """A mistake must not become the only job once its correction has been collected."""
    directories = [entry.directory for entry in later if entry.directory and not is_cancelled(entry)]
    if cancelled.directory == directory:
        return directory in directories
    return bool(directories)


def explain_other_failures(listing: JobListing, shown: str) -> str:
    """Return a sentence that names the user's other runs with failed items; nothing if none has."""
    runs = [entry for entry in listing.entries if entry.is_own and entry.job != shown]
    failed = [entry for entry in runs if entry.summary and entry.summary.progress.failed]
    if not failed:
        return ""
    return f"other jobs have failed items. To see those, {_ask_for_name(failed)}"


def explain_left_out(listing: JobListing, awaited: Sequence[CatalogEntry]) -> list[str]:
    """Return sentences that name the uncollected jobs which `zlb wait` does not follow."""
    followed = {entry.job for entry in awaited}
    left = [entry for entry in listing.entries if entry.is_uncollected and entry.job not in followed]
    sentences = []
    if others := [entry for entry in left if not is_cancelled(entry)]:
        sentences.append(f"not collected: jobs of other directories. Pass --all, or {_ask_for_name(others)}")
    if cancelled := [entry for entry in left if is_cancelled(entry)]:
        sentences.append(
            f"not collected: cancelled jobs. To collect or forget them, {_ask_for_name(cancelled)}"
        )
    if searches := [
        entry for entry in listing.entries if _may_have_news(entry) and entry.job not in followed
    ]:
        sentences.append(
            f"not shown: other searches that have ended. For their hits, {_ask_for_name(searches)}"
        )
    return sentences


def _choose(entries: Sequence[CatalogEntry], purpose: Purpose) -> CatalogEntry:
    own = [entry for entry in entries if entry.is_own]
    if purpose in READING:
        return _choose_current(own or entries)
    if purpose == "forget":
        raise _refuse("several jobs have that name", entries)
    if purpose == "retry" and own:
        return _choose_retried(own)
    if purpose == "steer" and (active := _list_active(own)):
        return _require_one(active)
    others = [entry for entry in entries if not entry.is_own and (entry.is_open or purpose == "retry")]
    if others:
        raise _refuse(NEVER_DEFAULT, others)
    raise ZlbError("there is no open job", ExitCode.FAILED)


def _choose_current(entries: Sequence[CatalogEntry]) -> CatalogEntry:
    """Return the only open job, or else the newest."""
    return _require_one(_list_active(entries) or entries[-1:])


def _choose_retried(entries: Sequence[CatalogEntry]) -> CatalogEntry:
    """Return the current job, unless another one could be retried as well, or instead."""
    current = _choose_current(entries)
    unfinished = [
        entry
        for entry in entries
        if entry.summary and entry.summary.keeper and entry.summary.state in ("failed", "cancelled")
    ]
    if unfinished not in ([], [current]):
        raise _refuse("an older job could be retried", unfinished)
    return current


def _list_active(entries: Sequence[CatalogEntry]) -> list[CatalogEntry]:
    """A job that was just cancelled is still open, but nobody means it."""
    return [
        entry
        for entry in entries
        if entry.is_open and not (entry.summary and entry.summary.phase == Stopping())
    ]


def _require_one(entries: Sequence[CatalogEntry]) -> CatalogEntry:
    if len(entries) > 1:
        raise _refuse("several jobs are open", entries)
    return entries[0]


def _refuse(why: str, candidates: Sequence[CatalogEntry]) -> ZlbError:
    return ZlbError(f"{why}; {_ask_for_name(candidates)}", ExitCode.USAGE)


def _ask_for_name(candidates: Sequence[CatalogEntry]) -> str:
    jobs = " ".join(entry.job for entry in candidates[-NAMED_MAX:])
    more = ", or see zlb jobs" if len(candidates) > NAMED_MAX else ""
    return f"name one of: {jobs}{more}"
