"""Where `zlb submit` searches if no option says so: at the trackers that it finds, else on its peers, else here."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import TYPE_CHECKING

from zlb.core import humanize
from zlb.core.errors import ZlbError
from zlb.core.ids import find_machine
from zlb.core.limits import HITS_PER_JOB_MAX, SECOND
from zlb.core.work import StopRule
from zlb.drivers.running_nodes import select_peers
from zlb.membership.grid_target import GridTarget, find_grid_peers
from zlb.membership.own_nodes import find_own_nodes, identify_grid
from zlb.search.request import SearchRequest
from zlb.tracker.lookup import Endpoints, FoundTrackers, find_trackers, show

if TYPE_CHECKING:
    from zlb.protocols.tracker.queries import PeerLine

REGISTER_S, REGISTER_POLL_S = 5, 0.1
"""How long a new tracker may take to elect itself and to list the peers, and how often it is asked meanwhile."""


def suits_trackers(request: SearchRequest) -> bool:
    """Return False for a search that trackers would refuse, or whose hits they might not have room for."""
    hits = request.expected_hits or 0
    if request.job.rule is not StopRule.ALL:
        hits = min(hits, request.job.hits_wanted)
    return request.checkpoint is None and hits < HITS_PER_JOB_MAX / 2


def find_tracked_target(target: GridTarget) -> tuple[GridTarget, str]:
    """Return the target of a search that needs a tracker, and a line that says what was found."""
    found = find_trackers(target.state_dir)
    if not found.own:
        return target, ""
    return target._replace(trackers=found.own), f"found {_describe(found)}"


def find_default_target(target: GridTarget, may_track: bool) -> tuple[GridTarget, str]:
    """Return the target of any other search, and a line that says what was found."""
    local = find_local_peers(target)
    peers = humanize.count(len(local), "peer")
    remarks = [f"found {peers} on this machine"] if local else []
    if may_track and _may_use_trackers(target, local) and (found := find_trackers(target.state_dir)).own:
        problem = _wait_for_roster(target, found, len(local))
        if not problem:
            beside = f"{peers} and " if local and found.source == "running" else ""
            return target._replace(trackers=found.own), f"found {beside}{_describe(found)}"
        remarks.append(f"the tracker is not used: {problem}")
    endpoints = dict.fromkeys(local + find_grid_peers(target.state_dir))
    return target._replace(peers=tuple(endpoints)), "; ".join(remarks)


def find_local_peers(target: GridTarget) -> Endpoints:
    return select_peers([node for node in find_own_nodes(target.state_dir) if node.takes_searches])


def _may_use_trackers(target: GridTarget, local_peers: Endpoints) -> bool:
    """A volunteer searches on its own machine. Outside a grid, peers that were not found must be named."""
    if not identify_grid(target.state_dir):
        return bool(local_peers)
    from zlb.membership.grid_membership import require_grid
    from zlb.protocols.membership.permissions import Operation, permits

    return permits(require_grid(target.state_dir).role, Operation.SUBMIT)


def _describe(found: FoundTrackers) -> str:
    count = len(found.endpoints)
    trackers = "a tracker" if count == 1 else f"{count} trackers"
    return f"{trackers} on this machine" if found.is_local else f"{trackers} in the grid"


def _wait_for_roster(target: GridTarget, found: FoundTrackers, local_peers: int) -> str:
    """Return why a job would wait at the trackers, or "". The peers may belong to another cluster."""
    from zlb.tracker.tracker_client import Trackers

    if not found.find_running(target.state_dir):
        return f"none listens at {show(found.endpoints)}"
    deadline = time.monotonic() + REGISTER_S
    try:
        with Trackers(found.endpoints, REGISTER_S * SECOND, state_dir=target.state_dir) as trackers:
            roster = trackers.list_peers()
            while len(roster) < local_peers and time.monotonic() < deadline:
                time.sleep(REGISTER_POLL_S)
                roster = trackers.list_peers()
    except ZlbError as error:
        return str(error)
    if not roster:
        return "no peer has registered with it"
    if not any(peer.endpoint for peer in roster):
        return "none of its peers accepts connections, so none can coordinate"
    return explain_unregistered(target, roster)


def explain_unregistered(target: GridTarget, roster: Sequence[PeerLine]) -> str:
    """Name the added hosts that this machine reaches and the trackers do not; return "" if there are none."""
    from zlb.membership.host_routes import get_routes
    from zlb.protocols.membership.admission import fingerprint_of

    routes = get_routes(target.state_dir)
    if routes is None:
        return ""
    registered = {find_machine(peer.node) for peer in roster}
    hosts = routes.list_peers()
    missing = [peer for peer, host in hosts.items() if fingerprint_of(host.curve) not in registered]
    names = ", ".join(hosts[peer].name for peer in routes.find_open(missing, has_others=True))
    return f"the trackers have no link with {names}" if names else ""
