"""Where `zlb submit` searches if no option says so: at the trackers that it finds, else on its peers, else here."""

import time
from collections.abc import Callable, Sequence
from functools import cache
from typing import TYPE_CHECKING

from zlb.core import humanize
from zlb.core.errors import ZlbError
from zlb.core.ids import find_machine
from zlb.core.limits import HITS_PER_JOB_MAX, SECOND
from zlb.drivers.running_nodes import select_peers
from zlb.membership.grid_target import GridTarget, find_grid_peers
from zlb.membership.own_nodes import find_own_nodes, identify_grid
from zlb.search.hit_limit import estimate_hits
from zlb.search.request import SearchRequest
from zlb.tracker.lookup import Endpoints, FoundTrackers, find_trackers, listens, show

if TYPE_CHECKING:
    from zlb.protocols.tracker.queries import PeerLine

REGISTER_S, REGISTER_POLL_S = 5, 0.1
"""How long a new tracker may take to elect itself, and then to list the peers, and how often it is asked meanwhile."""


def explain_bypass(request: SearchRequest) -> str:
    """Return why a search avoids the trackers that zlb finds, or "" if it does not."""
    if request.checkpoint is not None:
        return "with --checkpoint, this process keeps the progress"
    if estimate_hits(request) >= HITS_PER_JOB_MAX / 2:
        return f"it keeps at most {HITS_PER_JOB_MAX:,} hits, and this search may find more"
    return ""


def find_tracked_target(target: GridTarget) -> tuple[GridTarget, str]:
    """Return the target of a search that needs a tracker, and a line that says what was found."""
    found = find_trackers(target.state_dir)
    if not found.own:
        return target, ""
    return target._replace(trackers=found.own), f"found {_describe(found)}"


def find_default_target(target: GridTarget, bypass: str) -> tuple[GridTarget, str]:
    """Return the target of any other search, and a line that says what was found.

    `bypass` is a reason not to use trackers, if the search has one.
    """

    @cache
    def locate_peers() -> Endpoints:
        return tuple(dict.fromkeys(local + find_grid_peers(target.state_dir)))

    local = find_local_peers(target)
    peers = humanize.count(len(local), "peer")
    remarks = [f"found {peers} on this machine"] if local else []
    if _may_use_trackers(target, local) and (found := find_trackers(target.state_dir)).own:
        problem = bypass or _wait_for_roster(target, found, len(local), locate_peers)
        if not problem:
            beside = f"{peers} and " if local and found.source == "running" else ""
            return target._replace(trackers=found.own), f"found {beside}{_describe(found)}"
        remarks.append(f"the tracker is not used: {problem}")
    return target._replace(peers=locate_peers()), "; ".join(remarks)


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


def _wait_for_roster(
    target: GridTarget, found: FoundTrackers, local_peers: int, locate_peers: Callable[[], Endpoints]
) -> str:
    """Return why a job would wait at the trackers, or "". The peers may belong to another cluster.

    A new cluster answers as soon as it has a leader, but lists each peer only after that peer's next heartbeat.
    """
    from zlb.tracker.tracker_client import Trackers

    def expects_more(roster: Sequence[PeerLine]) -> bool:
        if len(roster) < local_peers:
            return True
        is_new = all(peer.member_ns < REGISTER_S * SECOND for peer in roster)
        if not (is_new and _explain_unusable(target, roster)):
            return False
        return listens(target.state_dir, locate_peers())

    if not found.find_running(target.state_dir):
        return f"none listens at {show(found.endpoints)}"
    try:
        with Trackers(found.endpoints, REGISTER_S * SECOND, state_dir=target.state_dir) as trackers:
            roster = trackers.list_peers()
            deadline = time.monotonic() + REGISTER_S
            while time.monotonic() < deadline and expects_more(roster):
                time.sleep(REGISTER_POLL_S)
                roster = trackers.list_peers()
    except ZlbError as error:
        return str(error)
    return _explain_unusable(target, roster)


def _explain_unusable(target: GridTarget, roster: Sequence[PeerLine]) -> str:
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
