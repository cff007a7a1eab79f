"""Chooses the port of a peer whose user has named none."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING

from zlb.cli.options import types
from zlb.core import endpoints
from zlb.core.errors import EndpointInUse
from zlb.core.ids import Endpoint

if TYPE_CHECKING:
    from zlb.peer.run_peer import PeerOptions

PORTS_TRIED = 64


def find_free_port(usual: Endpoint) -> Endpoint:
    """Return the usual endpoint, or one at the next port that is free if other peers run here."""
    import socket

    from zlb.drivers.system.sockets import allow_rebinding

    parts = endpoints.parse(usual)
    for port in range(int(parts.port), int(parts.port) + PORTS_TRIED):
        with socket.socket() as probe:
            # as a port of a peer that has just ended
            allow_rebinding(probe)
            try:
                probe.bind((parts.host.replace("*", ""), port))
            except OSError:
                continue
            return Endpoint(f"tcp://{parts.host}:{port}")
    return usual


def listen_at(options: PeerOptions, listen: Endpoint) -> PeerOptions:
    """Return the options for a port that we have chosen. Peers of one machine that know no others dial the first."""
    if listen != types.DEFAULT_PEER and not (options.grid or options.peers or options.trackers):
        return replace(options, listen=listen, peers=(Endpoint(types.DEFAULT_PEER),))
    return replace(options, listen=listen)


def run_at_free_port(options: PeerOptions, run: Callable[[PeerOptions], None]) -> None:
    """Run a peer at the port that we have chosen, or at a later one if a peer that starts with it binds that first."""
    is_saved = options.grid is not None and bool(options.grid.record.listen)  # other members dial that port
    for _ in range(0 if is_saved else PORTS_TRIED):
        try:
            return run(options)
        except EndpointInUse as error:
            if error.endpoint != options.listen:
                raise
        options = listen_at(options, find_free_port(options.listen))
    return run(options)
