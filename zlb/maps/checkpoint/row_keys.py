"""Digests a call's arguments in today's way, and in each way in which an earlier run may have."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence

from zlb.calls.program.submitter.digests import Cache, RowDigest
from zlb.maps.checkpoint.code_versions import CONTENTS, WALKS, CodeVersion, CurrentCode


class RowKeys:
    """The maker of the digests under which the results of calls are stored."""

    def __init__(self, version: CodeVersion, current: CurrentCode) -> None:
        salt = current.parts[CONTENTS]
        ways = [
            (WALKS[form.walk], move)
            for form in version.forms[::-1]
            for move in (None, form.find_move(current.form))
        ]
        self._ways = [
            (kind, bytes.fromhex(other), move)
            for other in (salt, *version.salts[salt])
            for kind, move in dict.fromkeys(ways)
        ]
        """Today's comes first."""
        self._caches: defaultdict[object, Cache] = defaultdict(Cache)
        self.has_others = len(self._ways) > 1

    def digest(self, row: Sequence[object]) -> RowDigest:
        """Return the digest under which a new result is stored."""
        kind, salt, _ = self._ways[0]
        return kind.digest_row(row, self._caches[kind, None], salt)

    def list_others(self, rows: Iterable[Sequence[object]]) -> Iterator[RowDigest]:
        """Yield the digests under which earlier runs may have stored the result for any of these rows."""
        for index, row in enumerate(rows):
            ways = self._ways if index else self._ways[1:]
            for kind, salt, move in ways:
                try:
                    digest = kind.digest_row(row, self._caches[kind, move], salt, move)
                except Exception:  # noqa: BLE001 - then no run can have stored it in that way
                    continue
                yield digest
