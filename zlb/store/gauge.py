"""The `DiskGauge` of `core/disk_room.py` for this machine's store."""

import threading
import time

from zlb.core.capacity import UNLIMITED_BYTES
from zlb.store import upkeep
from zlb.store.place import explain_full

FRESH_S = 1.0
"""How long the result of an eviction waits to be fetched. The item that asked polls much faster, so if it has not come
by then, it has found room in another way. The next item may need more, and gets an eviction of its own."""
REST_FACTOR = 20
"""While items wait, listing the store takes one part in this many of a core."""


class StoreGauge:
    """A gauge for one thread, which never waits: each eviction lists the store on a thread of its own.

    A store that cannot be measured counts as unlimited. Whoever writes to it then reports what is wrong.
    """

    explain_full = staticmethod(explain_full)

    def __init__(self) -> None:
        self._thread: threading.Thread | None = None
        # The thread sets these three before it ends.
        self._stored = 0
        """The bytes that the latest eviction has left in the store."""
        self._fresh_until = 0.0
        """Until then `_stored` is returned, once."""
        self._rest_until = 0.0
        """No eviction starts before then."""

    def measure_free(self) -> int:
        try:
            return upkeep.measure_usable()
        except OSError:
            return UNLIMITED_BYTES

    def make_room(self, wanted: int, least: int) -> int | None:
        """Start an eviction, and return None. A later call returns the store's size once that has ended.

        None also means that the gauge is resting after a listing. The caller asks again in either case.
        """
        if self._thread and self._thread.is_alive():
            return None
        now = time.monotonic()
        if now < self._fresh_until:
            self._fresh_until = 0
            return self._stored
        if now >= self._rest_until:
            self._thread = threading.Thread(
                target=self._evict, args=(wanted, least), name="zlb-room", daemon=True
            )
            self._thread.start()
        return None

    def _evict(self, wanted: int, least: int) -> None:
        began_s = time.thread_time()
        try:
            usage = upkeep.measure()
            self._rest_until = time.monotonic() + REST_FACTOR * (time.thread_time() - began_s)
            if usage.cached and least <= usage.free + usage.cached + usage.pinned:
                usage = upkeep.trim(wanted)
            self._stored = usage.cached + usage.pinned
        except OSError:
            self._stored = UNLIMITED_BYTES
        self._fresh_until = time.monotonic() + FRESH_S
