"""Counts the workers of an engine, and follows a cluster that grows or shrinks."""

import logging
import threading
from collections.abc import Callable
from typing import Any

from zlb.calls.engines.adapters import Cluster
from zlb.calls.packing.resources import cores_here

RECOUNT_S = 0.5
"""How often a cluster is asked for its size while it has calls."""


def count_workers(engine: Any) -> int:
    """Return how many calls an engine runs at once; if it does not tell, the number of this machine's cores."""
    if isinstance(engine, Cluster):
        return engine.count_slots() or 1  # one that scales on demand must see a task first
    return int(getattr(engine, "_max_workers", 0)) or cores_here()


def follow_size(
    engine: Any, closed: threading.Event, is_busy: Callable[[], object], on_size: Callable[[int], None]
) -> None:
    """Pass the size of a cluster to `on_size` from a thread, while it has work and until `closed` is set."""

    def follow() -> None:
        while not closed.wait(RECOUNT_S):
            if not is_busy():
                continue
            try:
                slots = count_workers(engine)
            except Exception:  # any error of any engine; if the cluster is gone, its tasks say so
                logging.getLogger("zlb").debug("cannot count the engine's workers", exc_info=True)
            else:
                on_size(slots)

    if isinstance(engine, Cluster):
        threading.Thread(target=follow, name="zlb-engine-size", daemon=True).start()
