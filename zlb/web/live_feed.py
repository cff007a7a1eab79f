"""What an open dashboard page receives each second.

A whole snapshot of a grid with 1,000 ended jobs has half a megabyte, and hardly any of it changes. So a page gets only
the rows that it draws, once, and then patches. On an idle grid the patch is `{}`, which serves as the heartbeat.
`applyPatch` in static/dashboard.js is the other half.
"""

from typing import Any

import msgspec
from msgspec.structs import asdict

from zlb.web.snapshot import HISTORY_SAMPLES, GridSnapshot, Row, is_open

ENDED_DRAWN = 5
"""The jobs that ended last, and as many more that are not collected. Still more would push the peers off the page."""
CPU_STEP, MEMORY_STEP = 0.05, 0.01
"""Smaller changes, as shares of the whole, are the noise of an idle machine."""


class LiveFeed:
    """The current view of the grid, and the patches that lead to it.

    `view` is replaced, never modified, so each viewer can keep the one that it was sent last.
    """

    def __init__(self) -> None:
        self.view: Row = {}
        self._ended: dict[str, None] = {}
        """The jobs in the order in which they were seen to end."""
        self._cached: tuple[Row, bytes] | None = None
        """An earlier view and its patch. Most viewers are at the same one."""

    def update(self, snapshot: GridSnapshot, examples: Row) -> None:
        ended = {job["job"]: job for job in snapshot.jobs if not is_open(job)}
        self._ended = dict.fromkeys([*(job for job in self._ended if job in ended), *ended])
        by_end = [ended[job] for job in self._ended]
        uncollected = [job for job in by_end[:-ENDED_DRAWN] if job.get("uncollected")]
        drawn = uncollected[-ENDED_DRAWN:] + by_end[-ENDED_DRAWN:]
        running = [job for job in snapshot.jobs if is_open(job)]
        running.sort(key=lambda job: bool(job.get("calls")))  # the page draws the last job first
        shown = {peer["node"]: peer for peer in self.view.get("peers", ())}
        self.view = asdict(snapshot) | {
            "peers": [_steady_peer(peer, shown.get(peer["node"], peer)) for peer in snapshot.peers],
            "totals": {},
            "reporters": [],
            "calls": _list_unexplained_calls(snapshot),
            "jobs": drawn + running,
            "older_jobs": len(ended) - len(drawn),
            "examples": examples,
        }
        self._cached = None

    def encode_since(self, sent: Row) -> bytes:
        """Return the patch from `sent` to `view`."""
        if self._cached is None or self._cached[0] is not sent:
            self._cached = sent, msgspec.json.encode(make_patch(sent, self.view))
        return self._cached[1]


def _steady_peer(peer: Row, shown: Row) -> Row:
    """Remove what changes each second even if the peer does nothing."""
    history = peer["load_history"]
    steady = peer | {"member_s": None, "load_history": [0] * (HISTORY_SAMPLES - len(history)) + history}
    if peer["cpu"] is not None and shown["cpu"] is not None:
        for field, step in (("cpu", CPU_STEP), ("memory_used", MEMORY_STEP * peer["memory_total"])):
            if abs(peer[field] - shown[field]) < step:
                steady[field] = shown[field]
    return steady


def _list_unexplained_calls(snapshot: GridSnapshot) -> list[Row]:
    """Return the peers' own counts for programs that have no job.

    zlb itself makes a few such calls to store or collect a job, so those that have ended well are left out.
    """
    with_job = set(snapshot.reporters)
    rows = [row for row in snapshot.calls if row["submitter"] not in with_job]
    return [row for row in rows if row["failed"] or (row["running"] and row["done"])]


def make_patch(old: Any, new: Any) -> Any:
    """Return the changed fields of an object, or the changed rows and `length` of a table, or else `new` itself."""
    if _is_table(old) and _is_table(new):
        old, new = ({"length": len(rows), **dict(enumerate(rows))} for rows in (old, new))
    elif isinstance(old, dict) and isinstance(new, dict):
        new = dict.fromkeys(old) | new
    else:
        return new
    return {key: make_patch(old.get(key), new[key]) for key in new if key not in old or old[key] != new[key]}


def _is_table(value: object) -> bool:
    return isinstance(value, list) and bool(value) and isinstance(value[0], dict)
