"""Large results stay on the peer that has made them, so that the submitter need not upload them as arguments.

The submitter cannot simply name a result in a later call: the program may have changed it, taken it apart, or wrapped
it in something else, as Dask does. So arguments are pickled as ever, and a blob that looks like a part of a result
gets that part as its `origin`. This is only a hint. The holder uses the part if it has the blob's digest, and from then
on it has that blob like any other. Whatever goes wrong, the submitter sends the blob itself.

```
 submitter ──BlobInResult(blob, name, part)──► holder ──BlobStored or BlobWanted──► submitter
 submitter ──BlobOffered(blob, name)─────────► another peer ◄──pieces, see bulk_data.py── holder
```
"""

from collections import OrderedDict

from zlb.core import limits
from zlb.core.capacity import Capacity
from zlb.core.timers import NEVER
from zlb.protocols.calls.channel import BlobData
from zlb.wire.call_messages import BlobInResult
from zlb.wire.function_messages import name_data, write_manifest


class ResultCache:
    """The results on one peer. They use memory that no work has reserved, and the least recently used go first."""

    def __init__(self, capacity: Capacity) -> None:
        self._capacity = capacity
        self.size = 0
        self._results: OrderedDict[tuple[int, int], tuple[BlobData, int]] = OrderedDict()
        """By session and blob, with the time of expiry."""

    def deadline(self) -> int:
        return next(iter(self._results.values()))[1] if self.size else NEVER

    def keep(self, now: int, session: int, result: BlobData) -> None:
        self.drop(session, result.id)
        if result.size <= self._find_room():
            self._results[session, result.id] = result, now + limits.KEPT_RESULT_NS
            self.size += result.size

    def read(self, now: int, session: int, wanted: BlobInResult) -> tuple[bytes, memoryview] | None:
        """Return the manifest and the content of a blob; None if that part of the result is gone or differs."""
        if (kept := self._results.get((session, wanted.result))) is None:
            return None
        self.keep(now, session, kept[0])
        data = kept[0].read(wanted.offset, wanted.size)
        manifest = write_manifest(data)
        return (manifest, data) if name_data(manifest) == wanted.name else None

    def drop(self, session: int, result: int) -> None:
        if kept := self._results.pop((session, result), None):
            self.size -= kept[0].size

    def drop_session(self, session: int) -> None:
        for key in [key for key in self._results if key[0] == session]:
            self.drop(*key)

    def clear(self) -> None:
        self._results.clear()
        self.size = 0

    def trim(self, now: int) -> None:
        """Call this after work has reserved memory, and at `deadline`."""
        while self.size > self._find_room() or now >= self.deadline():
            self.drop(*next(iter(self._results)))

    def _find_room(self) -> int:
        share = self._capacity.unreserved_memory // limits.KEPT_RESULTS_MEMORY_DIVISOR
        return min(limits.KEPT_RESULTS_BYTES_MAX, share)
