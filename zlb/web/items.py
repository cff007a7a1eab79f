"""One page of a job's items. It begins at a position of the journal, so its cost does not depend on the job's size."""

import time
from collections.abc import Mapping
from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta, Struct

from zlb.api.status_fields import attempt_fields, summary_fields
from zlb.core import humanize
from zlb.core.job_summary import CANCELLED, Attempt, JobSummary, PageQuery
from zlb.core.limits import JOURNAL_SEARCH_SPAN, TEXT_BYTES_MAX
from zlb.jobs.views.local_run import RunView
from zlb.wire.job_messages import AttemptFilter

PAGE_ITEMS = 50
SEARCH_S = 2.0
"""After this time a page is returned as far as it has come. The next one continues the search."""


class ItemsForm(Struct, forbid_unknown_fields=True):
    """The query parameters that select a page of items."""

    show: Literal["all", "failed", "running"] = "all"
    text: Annotated[str, Meta(max_length=TEXT_BYTES_MAX // 4)] = ""
    after: Annotated[int, Meta(ge=0, le=1 << 62)] = 0

    @classmethod
    def parse(cls, query: Mapping[str, str]) -> ItemsForm:
        """Raise `msgspec.ValidationError`."""
        return msgspec.convert(dict(query), cls, strict=False)


def read_items(form: ItemsForm, run: RunView) -> dict[str, Any]:
    """Raise `ZlbError`, also if this machine may not read the items."""
    if form.show == "running":
        run.read_attempts(0, "all", PageQuery(1))  # a summary would leave the items out, instead of refusing
    summary = run.read_summary()
    fields = summary_fields(summary)
    following = None
    if form.show == "running":
        matching = [item for item in fields["running"] if form.text.lower() in item["item"].lower()]
        items = [{"event": "item", "status": "running"} | item for item in matching]
        for item in items:
            item["peer_name"] = item["peer"] and humanize.shorten(item["peer"])
    else:
        items, following = _read_ended(run, summary, form.show, form.text, form.after)
    return {"items": items, "next": following, "failures": fields["failures"]}


def _read_ended(
    run: RunView, summary: JobSummary, only: AttemptFilter, text: str, after: int
) -> tuple[list[dict[str, Any]], int | None]:
    """Return the page, and the position after which the next one begins, if there may be one."""
    items: list[dict[str, Any]] = []
    deadline = time.monotonic() + SEARCH_S
    while True:
        query = PageQuery(PAGE_ITEMS + 1 - len(items), text)  # one more shows whether a page follows
        page = run.read_attempts(after, only, query)
        has_failures = only == "all" and any(attempt.cause for attempt in page)
        still_failed = {
            one.position for one in (run.read_attempts(after, "failed", query) if has_failures else page)
        }
        for attempt in page:
            if len(items) == PAGE_ITEMS:
                return items, after
            items.append(_describe(attempt, summary, attempt.position in still_failed))
            after = attempt.position
        if not page:
            after += JOURNAL_SEARCH_SPAN
            if not text or after >= summary.attempts:
                return items, None
        if time.monotonic() >= deadline:
            return items, after


def _describe(attempt: Attempt, summary: JobSummary, is_still_failed: bool) -> dict[str, Any]:
    fields = attempt_fields(attempt, int(summary.kind == "commands"))
    del fields["earlier"]  # each attempt has a row of its own
    if attempt.cause and not is_still_failed and attempt.outcome != CANCELLED:
        fields["status"] = "retried"
    return fields | {"position": attempt.position, "peer_name": humanize.shorten(attempt.peer) or None}
