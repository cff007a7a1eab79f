"""Lists the peers of a grid for `Grid.peers`."""

import socket
from collections.abc import Sequence
from html import escape
from typing import NamedTuple

from zlb.core.limits import SECOND
from zlb.membership.grid_target import GridTarget


class PeerInfo(NamedTuple):
    """A peer: its name, where it listens, how many slots it has, and seconds until a new task would begin."""

    name: str
    endpoint: str
    slots: int
    load_s: float


def list_peers(place: GridTarget) -> list[PeerInfo]:
    """Return the peers of a grid by name: those that answer, and those that these know. It takes about a second.

    An engine counts as one peer. Raise `ZlbError` if no tracker answers.
    """
    if place.engine is not None:
        from zlb.calls.engines.engine_size import count_workers

        return [PeerInfo("engine", "", place.slots or count_workers(place.engine), 0.0)]
    if not place.endpoints:
        return [PeerInfo(socket.gethostname(), "", place.slots, 0.0)]
    from zlb.membership.watch_grid import watch_peers
    from zlb.tracker.tracker_client import find_peers

    peers = find_peers(place.trackers, place.state_dir) if place.trackers else place.relocate().peers
    found = watch_peers(peers, place.state_dir)
    return [PeerInfo(one.node, one.endpoint, one.load.slots, one.load.left_ns / SECOND) for one in found]


def draw_peers(peers: Sequence[PeerInfo]) -> str:
    """Return a table of peers as HTML."""
    rows = "".join(
        f"<tr><td>{escape(peer.name)}</td><td>{escape(peer.endpoint) or 'this machine'}</td>"
        f"<td>{peer.slots}</td><td>{peer.load_s:.1f} s</td></tr>"
        for peer in peers
    )
    head = "<tr><th>peer</th><th>listens at</th><th>slots</th><th>busy for</th></tr>"
    return f"<table>{head}{rows}</table>" if peers else "<i>no peer answers</i>"
