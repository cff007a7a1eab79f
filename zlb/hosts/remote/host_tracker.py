"""The tracker of a host that was added with --tracker. `zlb.hosts.tracker_hosts` decides what it is to do.

    FOLDER/tracker        its Raft log
    FOLDER/tracker.json   its options
    FOLDER/tracker.old    the log that it had before it left a cluster

The options never include --bootstrap, with which a tracker that has lost its log would found a second cluster.
"""

import shutil
import sys
from contextlib import suppress
from pathlib import Path

import psutil
from msgspec import Struct

from zlb.core import endpoints
from zlb.core.errors import ZlbError
from zlb.core.formats import HOST_TRACKER_OPTIONS
from zlb.core.ids import Endpoint, NodeId
from zlb.drivers.dns import with_own_address
from zlb.drivers.free_ports import find_free_port
from zlb.hosts.dialogue import TrackerOrder, TrackerReport
from zlb.hosts.remote.lasting_peer import LastingNode
from zlb.membership.grid_files import change_record, read_record
from zlb.membership.grid_membership import require_grid
from zlb.tracker.raft_store import RaftStorage
from zlb.tracker.run_tracker import found_cluster

FORMAT = HOST_TRACKER_OPTIONS


class SavedTracker(Struct, frozen=True):
    """The content of `tracker.json`."""

    cluster: str
    port: str
    host: str
    """The address at which others reach it."""
    others: dict[str, str]
    """Where the members listened when it joined."""


class HostTracker:
    """The tracker of one host folder, whether or not there is one."""

    def __init__(self, folder: Path, state_dir: Path) -> None:
        self._state_dir = state_dir
        self._data = folder / "tracker"
        self._file = folder / "tracker.json"
        self._node = LastingNode(folder, state_dir, "tracker")

    @property
    def is_installed(self) -> bool:
        return self._file.exists()

    def carry_out(self, order: TrackerOrder) -> TrackerReport:
        """A failure is only reported, because the host's peer runs and is to stay."""
        try:
            if order.action == "resume":
                return self._resume(order.host)
            self.drop()
            if order.action == "drop":
                return TrackerReport(has_changed=True)
            return self._create(order)
        except (ZlbError, OSError) as error:
            return TrackerReport(error=str(error))

    def drop(self) -> None:
        """Stop it for good. Its log is set aside, in case it is the last one of a cluster."""
        if not self.is_installed:
            return
        self._node.stop()
        if RaftStorage.is_at(self._data):
            former = self._data.with_suffix(".old")
            shutil.rmtree(former, ignore_errors=True)
            self._data.rename(former)
        elif self._data.exists():
            shutil.rmtree(self._data)
        self._file.unlink()

    def _create(self, order: TrackerOrder) -> TrackerReport:
        usual_port = endpoints.parse(endpoints.DEFAULT_TRACKER).port
        saved = self._save(SavedTracker(order.cluster, _find_port(usual_port), order.host, order.members))
        try:
            if order.action == "found":
                found_cluster(self._data, order.cluster, self._read_name())
            self._node.start(self._list_options(saved))
        except BaseException:
            self.drop()
            raise
        return TrackerReport(self._locate(saved), has_changed=True)

    def _resume(self, host: str) -> TrackerReport:
        """Restart it unless it runs, with this installation and at this address. Without a log it has no endpoint."""
        saved = read_record(self._file, SavedTracker, FORMAT)
        if saved is None or not RaftStorage.is_at(self._data):
            return TrackerReport()
        if saved.host == host and self._runs_this_installation() and self._node.is_healthy():
            return TrackerReport(self._locate(saved))
        self._node.stop()
        saved = self._save(SavedTracker(saved.cluster, _find_port(saved.port), host, saved.others))
        self._node.start(self._list_options(saved))
        return TrackerReport(self._locate(saved), has_changed=True)

    def _runs_this_installation(self) -> bool:
        with suppress(psutil.Error):  # it has just ended
            return any(process.cmdline()[:1] == [sys.executable] for process in self._node.find_processes())
        return False

    def _save(self, saved: SavedTracker) -> SavedTracker:
        return change_record(self._file, SavedTracker, lambda _: saved, FORMAT)

    def _read_name(self) -> NodeId:
        return NodeId(require_grid(self._state_dir).record.name)

    def _locate(self, saved: SavedTracker) -> Endpoint:
        key = require_grid(self._state_dir).curve.public
        return endpoints.with_key(f"tcp://{saved.host}:{saved.port}", key)

    def _list_options(self, saved: SavedTracker) -> list[str]:
        listen = Endpoint(f"tcp://*:{saved.port}")
        options = ["--data", str(self._data), "--id", self._read_name(), "--name", saved.cluster]
        options += ["--listen", listen]
        # Without --advertise it follows the host's address when DHCP changes that.
        if endpoints.parse(with_own_address(listen)).host != saved.host:
            options += ["--advertise", self._locate(saved)]
        if saved.others:
            options += ["--cluster", ",".join(f"{node}={where}" for node, where in saved.others.items())]
        return options


def _find_port(usual: str) -> str:
    return endpoints.parse(find_free_port(Endpoint(f"tcp://*:{usual}"))).port
