"""Links a peer with the other nodes of its state directory, whichever of them starts first."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from zlb.drivers.running_nodes import RunningNode, list_running, select_endpoints

REREAD_S = 0.5


@contextmanager
def watch_local_nodes(state_dir: Path, on_found: Callable[[RunningNode], None]) -> Iterator[None]:
    """Meanwhile a thread calls `on_found` once for each other peer that begins to listen, and for the tracker."""
    ended = threading.Event()

    def repeat() -> None:
        known: list[RunningNode] = []
        while not ended.is_set():
            others = [node for node in list_running(state_dir) if node.pid != os.getpid()]
            usable = [node for node in others if node.endpoint in select_endpoints(others, node.kind)]
            for node in usable:
                if node not in known:
                    on_found(node)
            known = usable
            ended.wait(REREAD_S)

    thread = threading.Thread(target=repeat, name="local nodes", daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()
