"""Finds the results of items that hold the user's code, if another Python has computed their keys.

Such a key may depend on that Python's instructions, as all did up to format 2. Nothing then shows whether the code has
changed. But the journal has the arguments, which can be compared with code counting by its name. A result that is
accepted gets today's key as an alias.
"""

import pickle
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from functools import cached_property

from zlb.calls.program.common.value_encoder import KEY_BYTES
from zlb.calls.program.submitter.digests import Cache, RowDigest
from zlb.calls.program.submitter.syntax_digests import PYTHON, SyntaxArgumentWalk
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.humanize import list_some
from zlb.maps.checkpoint.code_versions import NAMED_MAX, CodeChanged, CodeVersion
from zlb.maps.checkpoint.store import CheckpointDatabase, StoredRow

UNKNOWN = b""
"""The identity of arguments that the journal lacks, that cannot be loaded, that include the contents of files,
or that have several results."""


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
        self._may_exist = any(form.python != PYTHON for form in version.forms)

    def note_found(self, stored: StoredRow, digest: RowDigest, is_todays_key: bool) -> None:
        """Take a result that was found by a key. If that is of instructions, the next Python could not compute it."""
        if self._may_exist:
            self._taken.add(stored.row)
        if digest.has_code and stored.python != PYTHON and not self._store.is_read_only:
            self._store.adopt(stored.row, None if is_todays_key else digest.key + digest.order)

    def take(self, number: int, row: Sequence[object], digest: RowDigest) -> StoredRow | None:
        """Return the result of a call that no key has found. Raise `ZlbError` if the user has to decide."""
        if not (self._may_exist and digest.has_code and self._rows):
            return None
        identity = self._identify(row)
        if not self._list_left(identity):
            identity = UNKNOWN
        left = self._list_left(identity)
        if not left:
            return None
        if self._if_changed == "error":
            raise CodeChanged(self._store.name, [f"the version of Python, or to the code in item {number}"])
        if self._if_changed == "restart" or identity == UNKNOWN:
            for place in left:  # so the next run does not ask again
                self._store.adopt(place, None)
            self._taken.update(left)
            if self._if_changed == "restart":
                return None
            raise self._refuse(number, sorted(left.values()))
        place = min(left)
        self._taken.add(place)
        self._store.adopt(place, digest.key + digest.order)
        return self._store.read_row(place, digest.key)

    def _list_left(self, identity: bytes) -> dict[int, int]:
        return {place: number for place, number in self._rows[identity].items() if place not in self._taken}

    @cached_property
    def _rows(self) -> defaultdict[bytes, dict[int, int]]:
        """By the identity of their arguments: each row's item number. Those that are all scalars hold no code."""
        older = {form.python for form in self._version.forms if not form.is_of_syntax}
        query = """SELECT id, key, number FROM results
            WHERE version = ? AND tag NOT NULL AND length(key) > ? AND coalesce(python, ?) != ?"""
        values = self._version.number, KEY_BYTES, PYTHON if older == {PYTHON} else "", PYTHON
        with self._store.writing() as db:
            found = db.execute(query, values).fetchall()
            pickles = (
                dict(db.execute("SELECT key, arguments FROM attempts WHERE cause = ''")) if found else {}
            )
        identities = {key[:KEY_BYTES]: self._identify(pickles.get(key) or b"") for _, key, _ in found}
        key_counts = Counter(identities.values())
        rows: defaultdict[bytes, dict[int, int]] = defaultdict(dict)
        for place, key, number in found:
            identity = identities[key[:KEY_BYTES]]
            rows[identity if key_counts[identity] == 1 else UNKNOWN][place] = number
        return rows

    def _identify(self, arguments: Sequence[object] | bytes) -> bytes:
        try:
            row = pickle.loads(arguments) if isinstance(arguments, bytes) else arguments
            digest = SyntaxArgumentWalk.digest_row([self._key(*row)] if self._key else row, self._cache)
        except Exception:  # noqa: BLE001 - `take` reports it, if it matters
            return UNKNOWN
        return UNKNOWN if digest.opaque or digest.files else digest.values

    def _refuse(self, number: int, stored: Sequence[int]) -> ZlbError:
        return ZlbError(
            f"{self._store.name} cannot tell whether one of another Python's results is that of item {number}: "
            f"those of the items {list_some(list(map(str, stored)), NAMED_MAX)} cannot be compared. Run the map once "
            "with that Python, which converts them. If you run it here again, such items are computed anew",
            ExitCode.USAGE,
        )
