"""Fetches the revocations that a machine has missed, before it serves or dials anyone, or signs a new list.

Every node sends its lists over each new link, ahead of its WELCOME. So this links briefly with the known peers. It asks
all of them, because the first to answer may have missed the same revocations.
"""

import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from zlb.core.ids import Endpoint
from zlb.core.message import Message
from zlb.drivers.curve import new_curve_key
from zlb.drivers.random_names import draw_node_id
from zlb.drivers.running_nodes import list_running
from zlb.membership.addresses import USUAL_S, list_all_endpoints, list_owner_endpoints, list_remote_endpoints
from zlb.membership.grid_membership import GridMembership
from zlb.membership.host_routes import find_routes
from zlb.membership.keyed_call import REFUSED, call_peers
from zlb.membership.open_ports import find_listening
from zlb.wire.capabilities import BRIEF
from zlb.wire.membership_messages import Credential, Revoked
from zlb.wire.messages import ErrorReply, Goodbye, Hello, KeepAlive, Welcome

CONNECT_S = 1.0
"""Machines that are switched off delay the start of a service by this."""
ANSWER_S = 3.0
"""How long the peers that have accepted a connection may take to answer."""
INFORMED_S = 10.0
"""A client asks no more often, because each of its threads may open a bus."""
_informed_until: dict[Path, float] = {}


def catch_up(grid: GridMembership, is_client: bool = False) -> None:
    """Store the revocations that the reachable peers of other members know. A client skips silent ones."""
    patience_s = USUAL_S if is_client else CONNECT_S
    listening = find_listening(list_all_endpoints(grid.record), patience_s, must_greet=is_client)
    peers = listening[: len(list_remote_endpoints(grid.record))]
    if peers and REFUSED in link_briefly(grid, peers, [], (Welcome, ErrorReply)):
        _ask_why_refused(grid, peers)


def _ask_why_refused(grid: GridMembership, peers: list[Endpoint]) -> None:
    """Store the signed list that revokes this machine, if there is one. Anybody could have sent a refusal."""
    if grid.record.certificate is not None and not _is_revoked(grid):
        question = [Credential(grid.record.certificate), KeepAlive()]
        detour = find_routes(grid).find_detour
        store = partial(_store, grid)
        call_peers(
            new_curve_key(), peers, question, (ErrorReply,), ANSWER_S, on_other=store, find_detour=detour
        )


def _is_revoked(grid: GridMembership) -> bool:
    return grid.make_keys().rules.is_revoked(grid.curve.public)


def _store(grid: GridMembership, message: Message) -> None:
    if isinstance(message, Revoked) and message.revocation not in grid.record.revocations:
        grid.save_revocation(message.revocation)


def catch_up_service(grid: GridMembership) -> None:
    """A service must not let in a machine that was revoked while it was down."""
    catch_up(grid)
    if grid.is_owner:  # either of its files may be incomplete
        grid.unite_revocations()


def catch_up_client(grid: GridMembership, dialled: Sequence[Endpoint]) -> None:
    """A client that meets only a revoked server would not hear of that, unless its machine runs a peer."""
    meets_owner = grid.is_owner or not set(dialled).isdisjoint(list_owner_endpoints(grid.record))
    if meets_owner or time.monotonic() < _informed_until.get(grid.state_dir, 0):
        return
    if not any(node.kind == "peer" and node.grid == grid.id for node in list_running(grid.state_dir)):
        catch_up(grid, is_client=True)
        _informed_until[grid.state_dir] = time.monotonic() + INFORMED_S


def link_briefly(
    grid: GridMembership,
    peers: Sequence[Endpoint],
    question: Sequence[Message],
    answers: tuple[type[Message], ...],
    is_one_enough: bool = False,
) -> list[Message]:
    """Greet the peers, store their revocations, and return their answers to `question`. See `call_peers`."""
    hello = Hello(grid.name_node(draw_node_id("k")), time.time_ns(), "", "", "", software=BRIEF)
    certificate = grid.record.certificate
    greeting = [Credential(certificate), hello] if certificate else [hello]
    messages = [*greeting, *question]
    found = call_peers(
        grid.curve,
        peers,
        messages,
        answers,
        ANSWER_S,
        is_one_enough,
        partial(_store, grid),
        Goodbye("stopped"),
        find_routes(grid).find_detour,
    )
    return list(found.values())
