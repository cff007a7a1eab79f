"""Tries whether other machines accept connections, for `zlb doctor`: no machine can find that out about itself."""

import select
import socket
import time
from typing import NamedTuple

from zlb.core.limits import PORT_PROBES_MAX
from zlb.drivers.system.sockets import CONNECTING

PATIENCE_S = 3.0
"""A port that has neither accepted nor refused a connection by then is behind a firewall."""


class _Probe(NamedTuple):
    connection: socket.socket
    began_s: float


class PortProbe:
    """Connects to ports in the background: callers ask again for the result."""

    def __init__(self) -> None:
        self._probes: dict[tuple[str, int], _Probe] = {}

    def accepts_connections(self, host: str, port: int) -> bool | None:
        """Return whether `host`, an address, accepts connections at `port`; None if that is not known yet."""
        probe = self._probes.pop((host, port), None)
        if probe is None:
            connection = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_STREAM)
            connection.setblocking(False)
            probe = _Probe(connection, time.monotonic())
            failure = connection.connect_ex((host, port))
        else:
            is_decided = any(select.select((), (probe.connection,), (probe.connection,), 0))
            failure = probe.connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            failure = failure or (0 if is_decided else CONNECTING)
        if failure == CONNECTING and time.monotonic() - probe.began_s < PATIENCE_S:
            self._probes[host, port] = probe
            if len(self._probes) > PORT_PROBES_MAX:
                self._probes.pop(next(iter(self._probes))).connection.close()
            return None
        probe.connection.close()
        return not failure

    def close(self) -> None:
        """Close all connections that are being tried."""
        for probe in self._probes.values():
            probe.connection.close()
        self._probes.clear()
