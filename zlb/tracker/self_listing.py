"""Makes a running tracker known in its state directory, where `lookup` finds it."""

from pathlib import Path

from zlb.core import endpoints
from zlb.core.events import ClusterKnown, Event
from zlb.core.ids import Endpoint
from zlb.drivers.running_nodes import NodeEntry
from zlb.membership.own_nodes import identify_grid
from zlb.protocols.membership.cluster_identity import ClusterIdentity
from zlb.tracker.known_clusters import ClusterRecorder
from zlb.tracker.run_tracker import TrackerStarted


class TrackerListing:
    """A listener to the events of `run_tracker`, which keeps the tracker's `entry` and `trackers.json` current."""

    def __init__(self, entry: NodeEntry, state_dir: Path, data: Path) -> None:
        self._entry = entry
        self._grid_id = identify_grid(state_dir)
        self._clusters = ClusterRecorder(state_dir, self._grid_id, data)
        self._endpoint = Endpoint("")
        self._history = ""

    def on_event(self, event: Event | TrackerStarted) -> None:
        match event:
            case TrackerStarted():
                self._endpoint = Endpoint(endpoints.with_host(event.endpoint, "127.0.0.1"))
                self._entry.publish(self._endpoint, self._grid_id)
            case ClusterKnown(history, members):
                if history != self._history:
                    self._history = history
                    self._entry.publish(self._endpoint, self._grid_id, ClusterIdentity(history=history).id)
                self._clusters.record(history, members)
