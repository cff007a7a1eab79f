"""Asks a grid's peers where their trackers are, for a member that has not met them or whose list is out of date."""

from zlb.core import endpoints
from zlb.core.ids import Endpoint
from zlb.membership.addresses import list_remote_endpoints
from zlb.membership.catch_up import CONNECT_S, link_briefly
from zlb.membership.grid_membership import GridMembership
from zlb.membership.host_routes import find_routes
from zlb.membership.member_list import read_members
from zlb.protocols.membership.permissions import Operation, permits
from zlb.tracker.known_clusters import select_keyed
from zlb.wire.messages import ErrorReply
from zlb.wire.status_messages import NodeStatus, StatusRequest


def ask_for_trackers(grid: GridMembership, has_trackers: bool) -> tuple[Endpoint, ...]:
    """Return the trackers of the first peer that answers. `has_trackers` says that the grid has had some."""
    if not permits(grid.role, Operation.WATCH) or not (has_trackers or _may_have_trackers(grid)):
        return ()
    peers = list_remote_endpoints(grid.record)
    if not find_routes(grid).is_any_open(peers, CONNECT_S):
        return ()
    rules = grid.make_keys().rules
    for is_one_enough in True, False:
        answers = link_briefly(
            grid, peers, [StatusRequest()], (NodeStatus, ErrorReply), is_one_enough=is_one_enough
        )
        named = [
            tracker for answer in answers if isinstance(answer, NodeStatus) for tracker in answer.trackers
        ]
        keyed = select_keyed(named)
        valid = [tracker for tracker in keyed if not rules.is_revoked(endpoints.parse(tracker).key)]
        if valid or not keyed:  # else that peer has not yet met the successor of a revoked cluster
            break
    return tuple(dict.fromkeys(valid))


def _may_have_trackers(grid: GridMembership) -> bool:
    """The owner knows whether any other machine may run a tracker, which saves most grids the question."""
    if not grid.is_owner:
        return True
    others = [member for member in read_members(grid.state_dir).members if member.curve != grid.curve.public]
    return any(permits(member.role, Operation.REPLICATE) and not member.is_revoked for member in others)
