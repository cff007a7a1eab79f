"""Searches the parts of a word list in threads, because copying them to processes takes longer than hashing them."""

import threading
import time
from collections import deque
from collections.abc import Iterator
from concurrent.futures import CancelledError, Future, ThreadPoolExecutor

from zlb.kernels.hashes.searching.words import PartResult, WordFinder
from zlb.kernels.word_lists import cut_list
from zlb.search.word_list import Part

THREAD_ADDRESS_BYTES = 64 << 20
"""A thread maps 8 MiB for its stack, 36 MiB for the compiled loop, and a few for its part."""


def count_fitting_threads(wanted: int, address_bytes: float) -> int:
    """Return 0 if less than half of them fit. Processes, of which each has a limit of its own, are faster then."""
    fitting = int(min(wanted, address_bytes / THREAD_ADDRESS_BYTES))
    return fitting if 2 * fitting >= wanted else 0


class WordThreads:
    """Like the `Results` of a map, for parts that are added one by one, before anybody iterates.

    The thread that reads the list calls `add`, which never waits. Once there may be enough hits, further parts are
    held back until their results are wanted, which leaves the cores to the reader.
    """

    def __init__(
        self, finder: WordFinder, count: int, slice_bytes: int, hits_wanted: int, timeout: float | None
    ) -> None:
        """Each of `count` threads notices `close` within `slice_bytes`.

        With `hits_wanted` 0, all are wanted. The `timeout` begins with the iteration.
        """
        self._slice_bytes = slice_bytes
        self._finder = finder
        self._hits_wanted = hits_wanted
        self._timeout = timeout
        self._pool = ThreadPoolExecutor(count, "zlb-words")
        self._futures: deque[Future[PartResult]] = deque()
        self._held: deque[Part] = deque()
        self._lock = threading.Lock()
        """Guards the two below."""
        self._hits = 0
        self._is_closed = False

    def add(self, part: Part) -> None:
        if 0 < self._hits_wanted <= self._hits:
            self._held.append(part)
        else:
            self._submit(part)

    def __iter__(self) -> Iterator[PartResult]:
        """Yield the results in order. Raise `TimeoutError`, or `CancelledError` after `close`."""
        began = time.monotonic()
        while self._futures:
            left_s = None if self._timeout is None else began + self._timeout - time.monotonic()
            yield self._futures.popleft().result(left_s)
            if self._is_closed:
                raise CancelledError
            if not self._futures:
                while self._held:
                    self._submit(self._held.popleft())

    def close(self) -> None:
        """Cancel what has not been searched. Any thread may call it."""
        with self._lock:
            self._is_closed = True
        self._pool.shutdown(wait=False, cancel_futures=True)

    def _submit(self, part: Part) -> None:
        with self._lock:
            if self._is_closed:
                raise CancelledError
            self._futures.append(self._pool.submit(self._search, part))

    def _search(self, part: Part) -> PartResult:
        self._finder.load()
        text = part.text
        lines = 0
        hits: list[tuple[int, bytes, bytes]] = []
        for bounds in cut_list(text, self._slice_bytes):
            if self._is_closed:
                raise CancelledError
            tested, found = self._finder.search(text, bounds)
            hits += [(lines + place, word, digest) for place, word, digest in found] if lines else found
            lines += tested
        with self._lock:
            self._hits += len(hits)
        return lines, hits
