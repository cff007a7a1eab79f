"""Remembers which versions of the user's files this process has delivered, to tell them from the user's own edits."""

import os
import threading
import time
from collections import OrderedDict

from zlb.store.versions import sign_contents

REMEMBERED_MAX = 100_000


class RecentDeliveries:
    """The latest deliveries of all maps and single calls, each with its time on the monotonic clock."""

    def __init__(self) -> None:
        self._times_ns: OrderedDict[int, int] = OrderedDict()
        self._lock = threading.Lock()
        """Each grid has its own thread that writes outputs."""

    def add(self, status: os.stat_result) -> None:
        with self._lock:
            self._times_ns[hash(sign_contents(status))] = time.monotonic_ns()
            if len(self._times_ns) > REMEMBERED_MAX:
                self._times_ns.popitem(last=False)

    def find_time_ns(self, status: os.stat_result) -> int | None:
        """Return None for a version that this process has not delivered."""
        return self._times_ns.get(hash(sign_contents(status)))


deliveries = RecentDeliveries()
