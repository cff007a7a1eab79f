"""Asks peers: who listens at some endpoints, how far away and how busy they are."""

import time
from collections.abc import Iterable, Sequence
from pathlib import Path

from zlb.core.ids import Endpoint
from zlb.core.limits import PEERS_KNOWN_MAX, SECOND
from zlb.drivers.random_names import draw_node_id
from zlb.drivers.reactor import Reactor
from zlb.membership.connections import open_bus
from zlb.membership.open_ports import find_listening
from zlb.nodes.peer_survey import PeerSeen, Survey

PATIENCE_NS = 1 * SECOND
"""Peers answer within some round trips. Who has not done so by then is left out."""
SLOW_PATIENCE_NS = 4 * SECOND
"""The time for a second attempt, if none has answered although a port is open: the machine is busy, or far away."""


def choose_asked(endpoints: Iterable[Endpoint]) -> tuple[Endpoint, ...]:
    """Return the endpoints that `survey` has room for."""
    return tuple(dict.fromkeys(endpoints))[:PEERS_KNOWN_MAX]


def survey(endpoints: Iterable[Endpoint], state_dir: Path, only_who: bool = False) -> list[PeerSeen]:
    """Return what is known of each node that answers, `PEERS_KNOWN_MAX` at most, in the order of `endpoints`.

    With `only_who` it is not asked how busy and how far away they are.
    """
    wanted = choose_asked(endpoints)
    if not wanted:
        return []
    seen = _ask(wanted, state_dir, only_who, PATIENCE_NS)
    if not seen and (listening := find_listening(wanted, PATIENCE_NS / SECOND)):
        seen = _ask(listening, state_dir, only_who, SLOW_PATIENCE_NS)
    return seen


def _ask(wanted: Sequence[Endpoint], state_dir: Path, only_who: bool, patience_ns: int) -> list[PeerSeen]:
    bus = open_bus(draw_node_id("u"), state_dir, wanted, dials_peers=True)
    node = Survey(bus.me, time.time_ns(), wanted, patience_ns, only_who)
    Reactor(node, bus, lambda event: None).run()
    by_node = {node.seen[one].node: node.seen[one] for one in reversed(wanted) if one in node.seen}
    return list(reversed(by_node.values()))
