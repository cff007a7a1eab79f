"""Where `zlb submit` searches if no option says so: on the running nodes of its state directory, and on its grid."""

from __future__ import annotations

import time

from zlb.core import humanize
from zlb.core.errors import ZlbError
from zlb.core.limits import SECOND
from zlb.drivers.running_nodes import select_endpoints, wait_for_running
from zlb.membership.grid_target import GridTarget, find_grid_peers

REGISTER_S, REGISTER_POLL_S = 5, 0.1
"""How long a new tracker may take to elect itself and to list the peers, and how often it is asked meanwhile."""


def find_local_tracker(target: GridTarget) -> tuple[GridTarget, str]:
    """Return the target of a search that needs a tracker, and a line that says what was found."""
    trackers = select_endpoints(wait_for_running(target.state_dir), "tracker")
    if not trackers:
        return target, ""
    return target._replace(trackers=trackers, is_named=True), "found a tracker on this machine"


def find_default_target(target: GridTarget, may_track: bool) -> tuple[GridTarget, str]:
    """Return the target of any other search, and a line that says what was found."""
    nodes = [node for node in wait_for_running(target.state_dir) if node.takes_searches]
    peers = select_endpoints(nodes, "peer")
    trackers = select_endpoints(nodes, "tracker")
    found = f"found {humanize.count(len(peers), 'peer')}"
    line = f"{found} on this machine" if peers else ""
    if peers and trackers and may_track:
        tracked = target._replace(trackers=trackers)
        problem = _wait_for_roster(tracked, len(peers))
        if not problem:
            return tracked, f"{found} and a tracker on this machine"
        line += f"; its tracker is not used: {problem}"
    peers += find_grid_peers(target.state_dir)
    return target._replace(peers=tuple(dict.fromkeys(peers))), line


def _wait_for_roster(target: GridTarget, peers: int) -> str:
    """Return why a job would wait at the tracker, or "". The peers may belong to another cluster."""
    from zlb.tracker.tracker_client import Trackers

    deadline = time.monotonic() + REGISTER_S
    try:
        with Trackers(target.trackers, REGISTER_S * SECOND, state_dir=target.state_dir) as trackers:
            roster = trackers.list_peers()
            while len(roster) < peers and time.monotonic() < deadline:
                time.sleep(REGISTER_POLL_S)
                roster = trackers.list_peers()
    except ZlbError as error:
        return str(error)
    return "" if roster else "no peer has registered with it"
