"""Answers libzmq's question whether a connection may complete its handshake (ZAP, ZeroMQ RFC 27).

The answer names who is there, and libzmq attaches that name to each message of the connection as `User-Id`. It is the
only thing that belongs to a connection: a dialler chooses its routing id, and a DEALER reconnects without telling us.

* A listener with keys is asked about the dialler's CURVE key. The name is that key.
* A DEALER without keys can ask to be checked, too. The name then says whether we trust the listener's account.

If a DEALER's connection breaks before it has read our answer, libzmq gives that answer to the next connection, and
stays one answer behind from then on. So these names are numbered, and only a DEALER's latest one is valid.
"""

from __future__ import annotations

import itertools
import time
from collections.abc import Callable
from dataclasses import dataclass

import zmq

from zlb.core import endpoints
from zlb.core.ids import Endpoint
from zlb.core.limits import HANDSHAKES_PER_S_MAX
from zlb.drivers.system.sockets import name_remote_host

ZAP_ENDPOINT = "inproc://zeromq.zap.01"
KEYED_DOMAIN = b"zlb"
ACCEPTED, BUSY, REFUSED = b"200", b"300", b"400"
TRUSTED, UNTRUSTED = "trusted account", "other account"
"""How `User-Id` begins on connections without keys."""


@dataclass(slots=True)
class _Dialled:
    where: Endpoint
    was_trusted: bool = False
    name: str = ""
    """From the answer to its latest question."""


class Handshakes:
    """Poll `socket`, and call `answer`. Only one of these can be in use per ZeroMQ context.

    `on_refused` gets a counter's name, who is refused, and a line for the log.
    """

    def __init__(
        self,
        context: zmq.Context[zmq.Socket[bytes]],
        is_revoked: Callable[[bytes], bool],
        on_refused: Callable[[str, str, str], None],
    ) -> None:
        self._is_revoked, self._on_refused = is_revoked, on_refused
        self.socket = context.socket(zmq.ROUTER)
        self.socket.linger = 0
        self.socket.bind(ZAP_ENDPOINT)
        self._dialled: dict[bytes, _Dialled] = {}
        """By ZAP domain, which is all that tells the questions of our DEALERs apart."""
        self._numbers = itertools.count()
        self._count = self._second = 0

    def check_keys(self, listener: zmq.Socket[bytes]) -> None:
        """Be asked about each dialler of a CURVE server. Call this before binding it."""
        listener.zap_domain = KEYED_DOMAIN

    def check_account(self, dealer: zmq.Socket[bytes], where: Endpoint) -> None:
        """Be asked about each connection that `dealer` makes to a local endpoint. Call this before connecting it."""
        domain = dealer.zap_domain = b"account %d" % next(self._numbers)
        self._dialled[domain] = _Dialled(where)

    def forget(self, dealer: zmq.Socket[bytes]) -> None:
        self._dialled.pop(_read_domain(dealer), None)

    def is_latest(self, dealer: zmq.Socket[bytes], name: str) -> bool:
        """Return whether `name`, from a message that `dealer` has received, was meant for its current connection."""
        self.answer()  # A connection that took an old answer has not waited for its own.
        return self._dialled[_read_domain(dealer)].name == name

    def answer(self) -> None:
        """Answer the questions that are waiting, up to a bound."""
        for _ in range(HANDSHAKES_PER_S_MAX):
            try:
                question = self.socket.recv_multipart(zmq.DONTWAIT)
            except zmq.Again:
                return
            asker, empty, version, number, domain, address, _, _, *credentials = question
            if domain == KEYED_DOMAIN:
                status, name = self._judge_key(credentials[0], address.decode()), credentials[0].hex()
            else:
                status, name = self._judge_account(self._dialled.get(domain), address.decode())
            self.socket.send_multipart((asker, empty, version, number, status, b"", name.encode(), b""))

    def _judge_key(self, key: bytes, address: str) -> bytes:
        """Accept any key that is not revoked, at a limited rate. Its certificate comes later: see `probation`."""
        host, second = name_remote_host(address), int(time.monotonic())
        self._count = self._count + 1 if second == self._second else 1
        self._second = second
        if self._count > HANDSHAKES_PER_S_MAX:
            self._on_refused("handshakes", host, f"refused {host}: too many connections per second")
            return BUSY
        if self._is_revoked(key):
            self._on_refused("revoked", key.hex(), f"{host} was removed from the grid")
            return REFUSED
        return ACCEPTED

    def _judge_account(self, dialled: _Dialled | None, address: str) -> tuple[bytes, str]:
        if dialled is None:  # The DEALER is closed, and lingers.
            return BUSY, UNTRUSTED
        is_trusted = has_trusted_listener(dialled.where, address)
        dialled.name = f"{TRUSTED if is_trusted else UNTRUSTED} {next(self._numbers)}"
        if is_trusted:
            dialled.was_trusted = True
            return ACCEPTED, dialled.name
        if dialled.was_trusted:  # It must not get what was queued for the peer whose place it has taken.
            line = f"not reconnecting to {dialled.where}: its account is no longer known to be a trusted one"
            self._on_refused("account", dialled.where, line)
            return BUSY, UNTRUSTED
        return ACCEPTED, dialled.name


def is_trusted_name(user_id: str | None) -> bool:
    """Return whether a `User-Id` says that the kernel has confirmed a trusted account."""
    return user_id is not None and user_id.startswith(TRUSTED)


def has_trusted_listener(where: Endpoint, address: str = "") -> bool:
    """Return whether a trusted account listens at a resolved local endpoint. `address` is from a ZAP request."""
    from zlb.drivers.system import accounts

    parts = endpoints.parse(where)
    if parts.transport == "tcp":
        account = accounts.find_listener_account(parts.host, int(parts.port))
    elif address:  # For a Unix socket, libzmq appends the kernel's credentials: "HOST:UID:GID:PID".
        account = address.partition(":")[2].partition(":")[0]
    else:
        account = accounts.find_file_account(parts.address)
    return accounts.is_trusted_account(account)


def _read_domain(dealer: zmq.Socket[bytes]) -> bytes:
    return dealer.getsockopt_string(zmq.ZAP_DOMAIN).encode()
