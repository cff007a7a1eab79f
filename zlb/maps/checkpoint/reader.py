"""The items of a checkpoint as plain records, without the script that has written it."""

import io
import pickle
import pkgutil
import sqlite3
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from zlb.core.errors import ExitCode, ZlbError
from zlb.core.job_summary import Attempt
from zlb.core.limits import SECOND
from zlb.drivers.system.private_files import is_own_temporary
from zlb.maps.checkpoint.code_versions import CodeVersion
from zlb.maps.checkpoint.journal_tables import COLUMNS, FAILED, has_journal, open_to_read, to_attempt

PAGE_ROWS = 256
_UNKNOWN = Attempt(0, "", "returned", True)


def list_records(path: Path) -> Iterator[dict[str, Any]]:
    """See `zlb.read_checkpoint`."""
    if path.exists() and not is_own_temporary(path.resolve()):
        raise ZlbError(
            f"{path} belongs to another user, and contains pickles: copy it if you trust them", ExitCode.USAGE
        )
    with open_to_read(path) as db:
        if db is None:
            return
        is_journalled = has_journal(db)
        query = "SELECT position, key FROM attempts WHERE position > ? AND key NOT NULL AND cause = ''"
        positions = {key: position for position, key in _page(db, query)} if is_journalled else {}
        query = "SELECT id, number, key, pieces FROM results WHERE id > ? AND tag NOT NULL"
        if is_journalled:
            query += f" AND version = {_find_latest_version(db)}"
        for row, number, key, pieces in _page(db, query):
            data = db.execute(
                "SELECT pickle FROM results WHERE id >= ? ORDER BY id LIMIT ?", (row, pieces)
            ).fetchall()
            record = _read_attempt(db, positions[key]) if key in positions else _describe(_UNKNOWN, None)
            yield record | {"number": number, "result": _load(b"".join(piece for (piece,) in data))}
        query = f"SELECT position FROM attempts WHERE position > ? AND {FAILED} AND superseded_at IS NULL"
        if is_journalled:
            for (position,) in _page(db, query):
                yield _read_attempt(db, position)


def _page(db: sqlite3.Connection, query: str) -> Iterator[Any]:
    """The query takes the last row's first column. No cursor stays open while the caller has a row."""
    after = 0
    while rows := db.execute(f"{query} ORDER BY 1 LIMIT {PAGE_ROWS}", [after]).fetchall():
        yield from rows
        after = rows[-1][0]


def _find_latest_version(db: sqlite3.Connection) -> int:
    versions = [CodeVersion.decode(*row) for row in db.execute("SELECT id, record FROM versions").fetchall()]
    return max(versions, key=lambda version: version.last_run).number if versions else 0


def _read_attempt(db: sqlite3.Connection, position: int) -> dict[str, Any]:
    *fields, arguments = db.execute(
        f"SELECT {COLUMNS}, position, arguments FROM attempts WHERE position = ?", [position]
    ).fetchone()
    return _describe(to_attempt(fields), arguments)


def _describe(attempt: Attempt, arguments: bytes | None) -> dict[str, Any]:
    is_timed = attempt.started_wall_ns > 0
    return {
        "number": attempt.number,
        "item": None if attempt is _UNKNOWN else attempt.item,
        "args": None if arguments is None else _load(arguments),
        "result": None,
        "outcome": attempt.outcome,
        "error": attempt.message or None,
        "peer": attempt.peer or None,
        "started": datetime.fromtimestamp(attempt.started_wall_ns / SECOND, UTC) if is_timed else None,
        "duration_s": attempt.duration_ns / SECOND if is_timed else None,
        "peak_bytes": attempt.peak_bytes or None,
    }


class _StandIn(SimpleNamespace):
    """A substitute for a class of the script.

    `args` has what it was made from, such as a named tuple's values, or an enum's value or name.
    """

    def __new__(cls, *args: object, **keywords: object) -> _StandIn:
        instance = super().__new__(cls)
        vars(instance).update(keywords, **({"args": args} if args else {}))
        return instance

    def __init__(self, *args: object, **keywords: object) -> None:
        pass

    def __setstate__(self, state: Any) -> None:
        # The second of a pair has the slots.
        parts = state if isinstance(state, tuple) and len(state) == 2 else (state,)
        if all(isinstance(part, dict | None) for part in parts):
            for part in parts:
                vars(self).update(part or {})
        else:
            self.state = state

    def __setitem__(self, key: object, value: object) -> None:
        vars(self).setdefault("items", {})[key] = value

    def append(self, value: object) -> None:
        vars(self).setdefault("items", []).append(value)

    __hash__ = object.__hash__  # type: ignore[assignment]


class _LenientUnpickler(pickle.Unpickler):
    """An unpickler that uses a `_StandIn` for each class that it cannot import."""

    def find_class(self, module: str, name: str) -> Any:
        if (module, name) == ("builtins", "getattr"):
            return _find_member
        try:
            return super().find_class(module, name)
        except ImportError, AttributeError:
            return _make_stand_in(name)

    def persistent_load(self, name: str) -> Any:
        try:
            return pkgutil.resolve_name(name)
        except ImportError, AttributeError, ValueError:
            return _make_stand_in(name)


def _find_member(owner: object, name: str) -> Any:
    """Before 3.11.4, Python pickles an enum's member by its name instead of its value."""
    if isinstance(owner, type) and issubclass(owner, _StandIn):
        return owner(name)
    return getattr(owner, name)


def _make_stand_in(name: str) -> type:
    return type(name.rpartition(".")[2], (_StandIn,), {})


def _load(data: bytes) -> Any:
    return _LenientUnpickler(io.BytesIO(data)).load()
