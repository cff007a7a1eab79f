"""Finds peers in the local network: each sends a UDP datagram to a multicast group now and then."""

import logging
import socket
import threading
import time
from collections.abc import Callable
from contextlib import suppress

from zlb.core.ids import Endpoint
from zlb.core.limits import BEACON_BYTES_MAX, BEACONS_HEARD_MAX
from zlb.drivers.dns import list_own_addresses
from zlb.drivers.system.sockets import POLLIN, Poller, share_multicast_port
from zlb.drivers.system.wakeup import Wakeup
from zlb.wire.beacon_text import read_beacon, write_beacon

log = logging.getLogger(__name__)

GROUP = "239.255.122.108"
"""An address in the range that stays within an organization (RFC 2365). With a time to live of 1, no router forwards
it."""
PORT = 7099
PERIOD_S = 2.0
"""The time between two beacons. Shorter: new peers are found sooner, and every machine of the network gets more
datagrams."""
LOOPBACK = "127.0.0.1"


class Beacon:
    """While entered, announces where a peer listens, and calls `on_heard` with where others of its grid listen.

    `grid` is the grid's public key. Without one (empty) beacons stay on this machine. `on_heard` is called from a
    thread of its own, once in `PERIOD_S` for each peer. Without an `endpoint` it only listens.
    """

    def __init__(
        self, endpoint: Endpoint | None, grid: bytes, on_heard: Callable[[Endpoint], None], port: int = PORT
    ) -> None:
        self._grid, self._on_heard, self._port = grid, on_heard, port
        self._datagram = write_beacon(grid, endpoint) if endpoint else b""
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._joined: set[str] = set()
        """Our addresses in the networks whose group we have joined."""
        self._wakeup = Wakeup()
        self._ended = False
        self._thread = threading.Thread(target=self._work, name="beacon", daemon=True)

    def __enter__(self) -> Beacon:
        share_multicast_port(self._socket)  # several peers on one machine
        self._socket.setblocking(False)
        try:
            self._socket.bind(("", self._port))
        except OSError as error:  # a peer works without it as well
            log.warning("no beacon: UDP port %d cannot be used: %s", self._port, error.strerror)
        else:
            self._thread.start()
        return self

    def __exit__(self, *error: object) -> None:
        self._ended = True
        self._wakeup.ring()
        if self._thread.ident is not None:
            self._thread.join()
        self._socket.close()
        self._wakeup.close()

    def _work(self) -> None:
        while not self._ended:
            self._send()
            self._listen(time.monotonic() + PERIOD_S)

    def _send(self) -> None:
        """Send to each network that this machine is in at the moment; laptops change networks."""
        own = [one for one in list_own_addresses() if "[" not in one] if self._grid else []
        for address in (LOOPBACK, *own):
            place = socket.inet_aton(address)
            with suppress(OSError):  # the network has just gone, or knows no multicast
                if address not in self._joined:
                    self._socket.setsockopt(
                        socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton(GROUP) + place
                    )
                    self._joined.add(address)
                self._socket.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, place)
                if self._datagram:
                    self._socket.sendto(self._datagram, (GROUP, self._port))

    def _listen(self, until: float) -> None:
        """Report each peer once that was heard until then. Of a flood only `BEACONS_HEARD_MAX` datagrams are read."""
        poller, reported = Poller(), set[Endpoint]()
        poller.register(self._wakeup.descriptor, POLLIN)
        poller.register(self._socket.fileno(), POLLIN)
        read = 0
        while not self._ended and (left_s := until - time.monotonic()) > 0:
            if not poller.poll(left_s * 1000) or self._ended:
                return
            try:
                datagram, (sender, _) = self._socket.recvfrom(BEACON_BYTES_MAX)
            except OSError:  # Windows reports oversized datagrams instead of truncating them
                datagram, sender = b"", ""
            found = read_beacon(datagram, self._grid, sender) if datagram != self._datagram else None
            if found is not None and found not in reported:
                reported.add(found)
                self._on_heard(found)
            read += 1
            if read == BEACONS_HEARD_MAX:
                poller.unregister(self._socket.fileno())
