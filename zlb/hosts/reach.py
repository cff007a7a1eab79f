"""Finds out at which of a host's addresses its peer answers. That may differ between the owner and the other hosts."""

from collections.abc import Sequence

from zlb.core import endpoints
from zlb.core.ids import Endpoint
from zlb.drivers.random_names import draw_node_id
from zlb.membership.addresses import store_address
from zlb.membership.grid_membership import GridMembership
from zlb.membership.keyed_call import call_peers
from zlb.membership.open_ports import find_listening
from zlb.protocols.membership.distance import make_probe
from zlb.wire.membership_messages import Credential
from zlb.wire.messages import Welcome

CONNECT_S = 2.0
ANSWER_S = 10.0
"""Only an open port that belongs to another key takes this long."""


def find_answering(grid: GridMembership, candidates: Sequence[str]) -> Endpoint | None:
    """Return one of these endpoints at which a peer proves the endpoint's key."""
    assert grid.record.certificate is not None, "only members ask"
    listening = find_listening([Endpoint(one) for one in candidates], CONNECT_S)
    question = Credential(grid.record.certificate), make_probe(grid.name_node(draw_node_id("k")), 0, 0)
    answers = call_peers(grid.curve, listening, question, (Welcome,), ANSWER_S, is_one_enough=True)
    return next(iter(answers), None)


def remember_peer(grid: GridMembership, candidates: Sequence[str]) -> None:
    """Store where another member's peer answers. If it is silent, keep or store one of the candidates for later."""
    if not candidates:
        return
    key = endpoints.parse(candidates[0]).key
    if key == grid.curve.public:
        return
    answering = find_answering(grid, candidates)
    if answering is not None:
        grid.change(lambda record: store_address(record, answering), must_save=True)
    elif set(candidates).isdisjoint(grid.record.addresses):
        grid.change(lambda record: store_address(record, candidates[0], is_preferred=False), must_save=True)
