"""Loads numba in the background, so that a peer's SHA-256 searches can move to the kernel in `numba_search`.

Loading takes seconds of CPU time at worst, so only a long search starts it, and continues on the direct loop meanwhile.
It has a thread of its own for two reasons. A slot that loaded numba would report no progress on its lease. And slots
are nice: on a busy machine, one that is preempted while it holds the interpreter lock delays the peer's heartbeats.
"""

import logging
import threading
from importlib import import_module
from typing import TYPE_CHECKING, cast

if TYPE_CHECKING:
    from zlb.kernels.hashes.searching.search import HashSearch
    from zlb.kernels.interface import Search

log = logging.getLogger("zlb.kernels")

LONG_SEARCH_S = 3.0
"""The CPU time, of all slots together, that one search must have hashed for before numba is loaded."""


class NumbaLoader:
    """A peer's single attempt to load numba. Slots call `offer`, and the reactor's thread calls the rest."""

    def __init__(self) -> None:
        self._is_wanted = False
        self._is_ready = False
        self._thread: threading.Thread | None = None

    def offer(self, prepared: Search) -> None:
        """Move a search to numba if that is ready. Otherwise note whether the search is long enough to load it."""
        if not getattr(prepared, "can_move_to_numba", False):
            return
        search = cast("HashSearch", prepared)
        if self._is_ready:
            search.move_to_numba()
        elif search.hashed_s >= LONG_SEARCH_S:
            self._is_wanted = True

    def start_if_wanted(self) -> None:
        """A slot must not call this, because the new thread inherits its caller's priority."""
        if self._is_wanted and self._thread is None:
            self._thread = threading.Thread(target=self._load, name="numba-loader", daemon=True)
            self._thread.start()

    def close(self) -> None:
        """Wait for the thread: a process that exits while LLVM compiles may crash."""
        if self._thread is not None:
            self._thread.join()

    def _load(self) -> None:
        try:
            import_module("zlb.kernels.hashes.searching.numba_search")
        except Exception as error:  # noqa: BLE001 - an unsupported numpy or a damaged cache must not fail the job
            log.warning("cannot load the numba kernel (%r); using llvmlite", error)
        else:
            self._is_ready = True
            log.info("loaded the numba kernel for SHA-256")
