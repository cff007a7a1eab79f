"""Checks that this machine's peer is alive, for the health check of a container: `zlb doctor --probe`.

It opens no bus, because a bus may first ask other machines for revocations or a renewal. A probe that waited for them
would make an orchestrator restart healthy peers whenever the grid is unreachable.
"""

import time
from collections.abc import Iterator
from pathlib import Path

import zmq

from zlb.core import endpoints
from zlb.core.ids import Endpoint
from zlb.drivers.curve import find_local_secret, use_keys
from zlb.drivers.random_names import draw_node_id
from zlb.drivers.running_nodes import RunningNode, list_with_named
from zlb.membership.grid_membership import find_grid
from zlb.membership.keyed_call import REFUSED, call_peers
from zlb.membership.machine_checks import Finding
from zlb.protocols.membership.distance import make_probe
from zlb.wire import codec
from zlb.wire.membership_messages import Credential
from zlb.wire.messages import ErrorReply, Welcome

ANSWER_S = 5
"""A peer answers from its event loop, which runs no user code, so this is ample even on a busy machine."""


def list_own_peers(state_dir: Path) -> list[RunningNode]:
    nodes = list_with_named(state_dir)
    return [node for node in nodes if node.kind == "peer"]


def probe_peers(state_dir: Path) -> Iterator[Finding]:
    """Yield a finding for each peer of the state directory on this machine, or a problem if there is no peer."""
    peers = list_own_peers(state_dir)
    if not peers:
        yield Finding("peer", "none runs on this machine", "start one with zlb-peer", is_problem=True)
    for peer in peers:
        if not peer.endpoint:
            yield Finding("peer", f"process {peer.pid} is still starting", is_problem=True)
        elif _answers(peer.endpoint, state_dir):
            yield Finding("peer", f"process {peer.pid} answers at {endpoints.shown(peer.endpoint)}")
        else:
            text = f"process {peer.pid} has not answered within {ANSWER_S} s"
            yield Finding("peer", text, "restart it", is_problem=True)


def _answers(peer: Endpoint, state_dir: Path) -> bool:
    """An error counts as an answer: a peer whose membership has expired is alive, and a restart would not help it."""
    grid = find_grid(state_dir) if endpoints.parse(peer).key else None
    if grid is None:
        return _answers_without_keys(peer, state_dir)
    probe = make_probe(grid.name_node(draw_node_id("u")), time.time_ns(), time.monotonic_ns())
    certificate = grid.record.certificate
    question = [Credential(certificate), probe] if certificate else [probe]
    answers = call_peers(grid.curve, [peer], question, (Welcome, ErrorReply), ANSWER_S)
    return answers.get(peer, REFUSED) is not REFUSED


def _answers_without_keys(peer: Endpoint, state_dir: Path) -> bool:
    probe = make_probe(draw_node_id("u"), time.time_ns(), time.monotonic_ns())
    with zmq.Context() as context, context.socket(zmq.DEALER) as socket:
        socket.linger = 0
        socket.ipv6 = "[" in peer
        if secret := find_local_secret(state_dir):
            use_keys(socket, secret, secret.public)
        socket.connect(endpoints.shown(peer))
        socket.send(codec.encode(probe))
        return bool(socket.poll(1_000 * ANSWER_S))
