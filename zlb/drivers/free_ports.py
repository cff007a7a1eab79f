"""Finds a free port near a node's usual one."""

from zlb.core import endpoints
from zlb.core.ids import Endpoint

PORTS_TRIED = 64


def find_free_port(usual: Endpoint) -> Endpoint:
    """Return the usual endpoint, or one at the next port that is free if other nodes run here."""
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
