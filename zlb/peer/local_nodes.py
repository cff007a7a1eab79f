"""Links a peer with its trackers and with the other peers of its state directory, whichever of them starts first."""

import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from zlb.core.errors import ZlbError
from zlb.core.ids import Endpoint
from zlb.drivers.running_nodes import RunningNode, list_running
from zlb.membership.grid_files import GRID_FILE
from zlb.membership.grid_membership import find_grid
from zlb.membership.own_nodes import select_own
from zlb.tracker import known_clusters
from zlb.tracker.lookup import Endpoints, recall_trackers

REREAD_S = 0.5
TRACKED_REREAD_S = 3.0
"""The same once trackers are known. Their roster names other trackers and peers, and a new local peer dials us."""


class NodeWatch:
    """A poller of the state directory, for a peer that belongs to the grid `grid_id`.

    It calls `on_peer` once for each other peer that begins to listen, and `on_trackers` whenever the lookup changes.
    """

    def __init__(
        self,
        state_dir: Path,
        grid_id: str,
        on_peer: Callable[[Endpoint], None],
        on_trackers: Callable[[Endpoints], None],
    ) -> None:
        self._state_dir = state_dir
        self._grid_id = grid_id
        self._on_peer = on_peer
        self._on_trackers = on_trackers
        self._nodes: list[RunningNode] = []
        self._trackers: Endpoints = ()
        self._file_times: list[int] = []

    @contextmanager
    def run(self) -> Iterator[None]:
        """Meanwhile a thread polls, and makes the calls."""
        ended = threading.Event()

        def repeat() -> None:
            while not ended.is_set():
                with suppress(ZlbError):  # the bus reads the same grid file, and reports damage
                    self.poll()
                ended.wait(TRACKED_REREAD_S if self._trackers else REREAD_S)

        thread = threading.Thread(target=repeat, name="local nodes", daemon=True)
        thread.start()
        try:
            yield
        finally:
            ended.set()
            thread.join()

    def poll(self) -> None:
        others = [node for node in list_running(self._state_dir) if node.endpoint and node.pid != os.getpid()]
        nodes = select_own(others, self._grid_id)
        file_times = self._read_file_times()
        if (nodes, file_times) == (self._nodes, self._file_times):
            return
        for node in nodes:
            if node.kind == "peer" and node not in self._nodes:
                self._on_peer(node.endpoint)
        self._nodes = nodes
        self._file_times = file_times
        grid = find_grid(self._state_dir) if self._grid_id else None
        trackers = recall_trackers(nodes, grid)
        if trackers != self._trackers:
            self._trackers = trackers
            self._on_trackers(trackers)

    def _read_file_times(self) -> list[int]:
        """The lookup verifies signatures, so it is repeated only when one of its files has changed."""
        times = []
        for name in (GRID_FILE, known_clusters.FILE):
            with suppress(OSError):  # most state directories have neither
                times.append((self._state_dir / name).stat().st_mtime_ns)
        return times
