"""Asks peers: who listens at some endpoints, how far away and how busy they are."""

from __future__ import annotations

import time
from collections.abc import Iterable
from pathlib import Path

from zlb.core.ids import Endpoint
from zlb.core.limits import PEERS_KNOWN_MAX, SECOND
from zlb.drivers.random_names import draw_node_id
from zlb.drivers.reactor import Reactor
from zlb.membership.connections import open_bus
from zlb.nodes.peer_survey import PeerSeen, Survey

PATIENCE_NS = 1 * SECOND
"""Peers answer within some round trips. Who has not done so by then is left out."""


def survey(endpoints: Iterable[Endpoint], state_dir: Path, only_who: bool = False) -> list[PeerSeen]:
    """Return what is known of each node that answers, `PEERS_KNOWN_MAX` at most, in the order of `endpoints`.

    Blocks for `PATIENCE_NS` at most. With `only_who` it is not asked how busy and how far away they are.
    """
    wanted = tuple(dict.fromkeys(endpoints))[:PEERS_KNOWN_MAX]
    if not wanted:
        return []
    bus = open_bus(draw_node_id("u"), state_dir, wanted, insecure=True)
    node = Survey(bus.me, time.time_ns(), wanted, PATIENCE_NS, only_who)
    Reactor(node, bus, lambda event: None).run()
    by_node = {node.seen[one].node: node.seen[one] for one in reversed(wanted) if one in node.seen}
    return list(reversed(by_node.values()))
