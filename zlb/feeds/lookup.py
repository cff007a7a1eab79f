"""What a machine's state directory says about where to find a feed, and where to offer one."""

import os
from dataclasses import replace
from pathlib import Path

from zlb.core import endpoints
from zlb.core.errors import ZlbError
from zlb.core.ids import Endpoint
from zlb.core.limits import ADDRESSES_TOLD_MAX
from zlb.drivers.dns import list_own_addresses
from zlb.drivers.system.directories import PEER_STATE_VARIABLE
from zlb.feeds.feed_records import FeedRecord, find_servers
from zlb.feeds.options import FeedOptions
from zlb.membership.grid_membership import find_grid
from zlb.membership.own_nodes import identify_grid
from zlb.nodes.feed_follower import Whereabouts


def locate_feed(feed: str, state_dir: Path, is_pushed: bool | None) -> Whereabouts:
    """Servers come before a publisher, unless `is_pushed` is False."""
    grid_peers = list_grid_peers(state_dir)
    if is_pushed is not False and (servers := find_servers(feed, state_dir)):
        return Whereabouts(servers, True, grid_peers)
    publisher = FeedRecord(feed, state_dir).find_living()
    return Whereabouts((publisher,) if publisher else (), False, grid_peers)


def use_peer_keys(options: FeedOptions, is_chosen: bool) -> FeedOptions:
    """Give a call the state directory of its peer, which may be the only one on its machine that is in the grid.

    It keeps its own for a feed of this machine, and for a grid that `is_chosen` by a directory or by endpoints.
    """
    own = options.state_dir
    peers_own = os.environ.get(PEER_STATE_VARIABLE)
    if own is None or not peers_own:
        return options
    if is_chosen and identify_grid(own):
        return options
    if options.peers:
        is_local = not any(map(endpoints.needs_key, options.peers))
    else:
        is_local = bool(locate_feed(options.feed, own, options.is_pushed).local)
    return options if is_local else replace(options, state_dir=Path(peers_own))


def list_grid_peers(state_dir: Path) -> tuple[Endpoint, ...]:
    """Return where publishers and followers meet: at the peers and trackers that this machine remembers."""
    try:
        grid = find_grid(state_dir)
    except ZlbError:  # the bus reports a damaged grid file
        return ()
    if grid is None:
        return ()
    from zlb.membership.addresses import list_remote_endpoints  # a machine outside a grid needs none of these
    from zlb.membership.host_routes import find_routes
    from zlb.tracker.known_clusters import list_grid_clusters

    peers = *grid.peers, *list_remote_endpoints(grid.record), *find_routes(grid).list_peers()
    trackers = [member for cluster in list_grid_clusters(grid) for member in cluster.members]
    return tuple(dict.fromkeys((*peers, *trackers)))


def list_addresses(listen: Endpoint) -> tuple[str, ...]:
    """Return where other machines may reach a listener."""
    if not endpoints.is_wildcard(listen):
        return (listen,)
    hosts = list_own_addresses()[:ADDRESSES_TOLD_MAX] or ["127.0.0.1"]
    return tuple(endpoints.with_host(listen, host.strip("[]")) for host in hosts)
