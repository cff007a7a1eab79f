"""A peer's background work on the store: it adds files that nobody waits for, and keeps the cache within its bounds."""

import logging
import os
import threading
import time
from collections import Counter
from collections.abc import Callable
from functools import cache, partial

from zlb.core import limits
from zlb.drivers.step_thread import StepThread
from zlb.store import upkeep
from zlb.store.blobs import Blob
from zlb.store.digests import DigestFunction, hash_file
from zlb.store.older.input_cache import remove_input_cache
from zlb.store.seals import seal
from zlb.store.space import Space

CHECK_S = 1.0
"""How often the free space is compared with the cache, which has to give way to items that write."""
SCAN_S = 3600.0
"""How often the store is listed anyway, for entries that have expired or that other processes have added."""
REST_FACTOR = 50
"""After listing the store, a peer waits this many times as long before it does so for a mere change."""


class PeerStore:
    """The two threads that do this, for as long as the process lives. Any thread may call its methods."""

    def __init__(self) -> None:
        self._adder = StepThread("zlb-keep", "a file is not kept in the store")
        self._added = threading.Condition()
        self._waiting: Counter[tuple[str, int]] = Counter()
        """How many files wait for `_adder`, by space and size. Their digests are not known yet."""
        self._has_changed = True
        threading.Thread(target=self._watch, name="zlb-evict", daemon=True).start()

    def keep(self, space: Space, blob: Blob, function: DigestFunction) -> None:
        """Raise `OSError`."""
        if blob.size < limits.STORED_FILE_BYTES_MIN:
            return
        if not blob.path:
            space.add_bytes(blob.to_bytes(), function)
            self.note_change()
            return
        seal(blob.path)
        self.add_later(space, blob.size, lambda: space.add(blob.path, hash_file(blob.path, function)))

    def add_later(self, space: Space, size: int, add: Callable[[], object]) -> None:
        key = space.directory, size
        with self._added:
            self._waiting[key] += 1
        self._adder.submit(partial(self._add, key, add))

    def _add(self, key: tuple[str, int], add: Callable[[], object]) -> None:
        try:
            add()
        finally:
            with self._added:
                self._waiting[key] -= 1
                if not self._waiting[key]:
                    del self._waiting[key]
                self._added.notify_all()
            self.note_change()

    def await_entry(self, space: Space, digest: bytes, size: int) -> None:
        """Wait while a file that may have this digest is being added: a second stage asks for outputs at once."""
        key = space.directory, size
        with self._added:
            self._added.wait_for(lambda: key not in self._waiting or os.path.exists(space.locate(digest)))

    def note_change(self) -> None:
        """Called when the cache may have grown."""
        self._has_changed = True

    def _watch(self) -> None:
        time.sleep(CHECK_S)
        remove_input_cache()
        usage = upkeep.StoreUsage()
        rested_at = due_at = 0.0
        while True:
            now = time.monotonic()
            may_have_grown = self._has_changed and now >= rested_at
            try:
                if now >= due_at or upkeep.is_crowded(usage) or may_have_grown:
                    self._has_changed = False
                    began = time.thread_time()
                    usage = upkeep.trim()
                    rested_at = now + REST_FACTOR * (time.thread_time() - began)
                    due_at = now + SCAN_S
            except OSError as error:
                logging.getLogger("zlb").warning("old files cannot be evicted from the store: %s", error)
                time.sleep(SCAN_S)
            time.sleep(CHECK_S)


@cache
def open_peer_store() -> PeerStore:
    return PeerStore()
