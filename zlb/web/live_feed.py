"""What an open dashboard page receives each second.

A whole snapshot of a grid with 1,000 ended jobs has half a megabyte, and hardly any of it changes. So a page gets only
the rows that it draws, once, and then patches. On an idle grid the patch is `{}`, which serves as the heartbeat.
`applyPatch` in static/connection.js is the other half.
"""

from __future__ import annotations

from typing import Any

import msgspec
from msgspec.structs import asdict

from zlb.protocols.tracker.commands import OPEN
from zlb.web.snapshot import HISTORY_SAMPLES, GridSnapshot, Row

ENDED_DRAWN = 10


class LiveFeed:
    """`view` is replaced, never modified, so each viewer can keep the one that it was sent last."""

    def __init__(self) -> None:
        self.view: Row = {}
        self._cached: tuple[Row, bytes] | None = None
        """An earlier view and its patch. Most viewers are at the same one."""

    def update(self, snapshot: GridSnapshot, examples: Row) -> None:
        ended = [job for job in snapshot.jobs if job["status"] not in OPEN]
        self.view = asdict(snapshot) | {
            "peers": list(map(_steady_peer, snapshot.peers)),
            "jobs": ended[-ENDED_DRAWN:] + [job for job in snapshot.jobs if job["status"] in OPEN],
            "older_jobs": len(ended[:-ENDED_DRAWN]),
            "examples": examples,
        }
        self._cached = None

    def encode_since(self, sent: Row) -> bytes:
        """Return the patch from `sent` to `view`."""
        if self._cached is None or self._cached[0] is not sent:
            self._cached = sent, msgspec.json.encode(make_patch(sent, self.view))
        return self._cached[1]


def _steady_peer(peer: Row) -> Row:
    """Remove what changes each second even if the peer does nothing."""
    history = peer["load_history"]
    return peer | {"member_s": None, "load_history": [0] * (HISTORY_SAMPLES - len(history)) + history}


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
