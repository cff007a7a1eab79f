"""Who is remembered as missing."""

from zlb.core.limits import DEAD_PEER_NS, DEAD_PEERS_MAX
from zlb.protocols.membership.departures import Departures


def test_only_the_latest_departures_of_a_day_are_listed():
    departures = Departures()
    nodes = tuple(f"p{number}" for number in range(DEAD_PEERS_MAX + 1))
    for now, node in enumerate(nodes):
        departures.on_left(now, node)
    assert departures.list_recent(DEAD_PEERS_MAX) == nodes[1:]
    assert departures.list_recent(DEAD_PEER_NS + DEAD_PEERS_MAX - 1) == nodes[-1:]
