"""Finds the results of items that hold the user's code, if another Python has computed their keys.

Such a key may depend on that Python's instructions, as all did up to format 2. Nothing then shows whether the code has
changed. But the journal has the arguments, which can be compared with code counting by its name. A result that is
accepted gets today's key as an alias.
"""

import pickle
from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import cached_property

from zlb.calls.program.common.value_encoder import KEY_BYTES
from zlb.calls.program.submitter.digests import Cache, RowDigest
from zlb.calls.program.submitter.syntax_digests import PYTHON, SyntaxArgumentWalk
from zlb.core.errors import ExitCode, ZlbError
from zlb.maps.checkpoint.code_versions import CodeChanged, CodeVersion
from zlb.maps.checkpoint.store import CheckpointDatabase, StoredRow

UNKNOWN = b""
"""The identity of arguments that the journal lacks, or that cannot be loaded."""


class ForeignResults:
    """Those of one version of the code. Only the thread that reads the map's input uses this."""

    def __init__(
        self,
        store: CheckpointDatabase,
        version: CodeVersion,
        key: Callable[..., object] | None,
        if_changed: str,
    ) -> None:
        self._store = store
        self._version = version
        self._key = key
        self._if_changed = if_changed
        self._cache = Cache()
        self._taken: set[int] = set()
        self.may_exist = any(form.python != PYTHON for form in version.forms)

    def note_found(self, stored: StoredRow, digest: RowDigest, is_todays_key: bool) -> None:
        """Take a result that was found by a key. If that is of instructions, the next Python could not compute it."""
        if self.may_exist:
            self._taken.add(stored.row)
        if digest.has_code and stored.python != PYTHON and not self._store.is_read_only:
            self._store.adopt(stored.row, None if is_todays_key else digest.key + digest.order)

    def take(self, number: int, row: Sequence[object], digest: RowDigest) -> StoredRow | None:
        """Return the result of a call that no key has found. Raise `ZlbError` if the user has to decide."""
        if not (self.may_exist and digest.has_code and self._rows):
            return None
        identity = self._identify(row)
        if not self._list_left(identity):
            identity = UNKNOWN
        left = self._list_left(identity)
        if not left:
            return None
        if self._if_changed == "restart":
            for place in left:
                self._store.adopt(place, None)
            self._taken.update(left)
            return None
        if identity == UNKNOWN or digest.files or len(set(left.values())) > 1:
            raise self._refuse(number, len(left))
        if self._if_changed == "error":
            raise CodeChanged(self._store.name, [f"the version of Python, or to the code in item {number}"])
        place = min(left)
        self._taken.add(place)
        self._store.adopt(place, digest.key + digest.order)
        return self._store.read_row(place, digest.key)

    def _list_left(self, identity: bytes) -> dict[int, bytes]:
        return {place: key for place, key in self._rows[identity].items() if place not in self._taken}

    @cached_property
    def _rows(self) -> defaultdict[bytes, dict[int, bytes]]:
        """By the identity of their arguments: the key of each row. Arguments that are all scalars hold no code."""
        older = {form.python for form in self._version.forms if not form.is_of_syntax}
        query = """SELECT id, key FROM results
            WHERE version = ? AND tag NOT NULL AND length(key) > ? AND coalesce(python, ?) != ?"""
        values = self._version.number, KEY_BYTES, PYTHON if older == {PYTHON} else "", PYTHON
        with self._store.writing() as db:
            found = db.execute(query, values).fetchall()
            pickles = (
                dict(db.execute("SELECT key, arguments FROM attempts WHERE cause = ''")) if found else {}
            )
        rows: defaultdict[bytes, dict[int, bytes]] = defaultdict(dict)
        for place, key in found:
            rows[self._identify(pickles.get(key) or b"")][place] = key[:KEY_BYTES]
        return rows

    def _identify(self, arguments: Sequence[object] | bytes) -> bytes:
        try:
            row = pickle.loads(arguments) if isinstance(arguments, bytes) else arguments
            digest = SyntaxArgumentWalk.digest_row([self._key(*row)] if self._key else row, self._cache)
        except Exception:  # noqa: BLE001 - `take` reports it, if it matters
            return UNKNOWN
        return UNKNOWN if digest.opaque else digest.values

    def _refuse(self, number: int, count: int) -> ZlbError:
        return ZlbError(
            f"{self._store.name} has {count:,} of another Python's results, and cannot tell which is that of item "
            f"{number}, whose arguments hold your code. Run the map once with that Python, which converts them, "
            'or pass if_changed="restart" to compute only such items again',
            ExitCode.USAGE,
        )
