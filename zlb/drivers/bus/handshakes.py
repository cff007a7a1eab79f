"""Answers libzmq's question whether a connection may complete its handshake (ZAP, ZeroMQ RFC 27).

The answer names who is there, and libzmq attaches that name to each message of the connection as `User-Id`. It is the
only thing that belongs to a connection: a dialler chooses its routing id, and a DEALER reconnects without telling us.

* A listener with keys is asked about the dialler's CURVE key. The name is that key.
* A socket without keys is asked about the account at the other end, whichever end has dialled. The name says whether
  we trust it. For a TCP listener that takes a further step: see `diallers`.
* Where the system cannot name accounts, both ends prove instead that they have one CURVE key, the *secret*.

If a DEALER's connection breaks before it has read our answer, libzmq gives that answer to the next connection, and
stays one answer behind from then on. So these names are numbered, and only a DEALER's latest one is valid.
"""

import itertools
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

import zmq

from zlb.core import endpoints
from zlb.core.ids import Endpoint
from zlb.core.limits import HANDSHAKES_PER_S_MAX
from zlb.drivers.bus.diallers import Diallers
from zlb.drivers.curve import CurveKey
from zlb.drivers.system import accounts
from zlb.drivers.system.sockets import name_remote_host

ZAP_ENDPOINT = "inproc://zeromq.zap.01"
KEYED_DOMAIN = b"zlb"
ACCEPTED, BUSY, REFUSED = b"200", b"300", b"400"
TRUSTED, UNTRUSTED, UNDECIDED = "trusted account", "other account", "some account"
"""How `User-Id` begins on connections without keys. For the last, `Diallers` decides."""

Socket = zmq.Socket[bytes]
_numbers = itertools.count()
"""For the whole process, because a closed socket may still ask the next bus that has its context."""


@dataclass(slots=True)
class _Dialled:
    """An endpoint that a DEALER or a SUB socket connects to."""

    socket: Socket
    where: Endpoint
    admits_others: bool
    was_trusted: bool = False
    name: str = ""
    """From the answer to its latest question; empty unless that has accepted the connection."""


class _Listener(NamedTuple):
    """A ROUTER or an XPUB socket without keys."""

    diallers: Diallers | None
    """For TCP."""
    keeps_others: bool
    """Whether other accounts stay connected, so that each message can be judged and answered."""


class Handshakes:
    """Poll `socket`, and call `answer`. Only one of these can be in use per ZeroMQ context.

    `on_refused` gets a counter's name, who is refused, and a line for the log. It fills `Guard.refused`.
    """

    def __init__(
        self,
        context: zmq.Context[Socket],
        is_revoked: Callable[[bytes], bool],
        on_refused: Callable[[str, str, str], None],
        refused: dict[Socket, str],
        secret: CurveKey | None,
    ) -> None:
        self._is_revoked, self._on_refused, self._secret = is_revoked, on_refused, secret
        self.socket = context.socket(zmq.ROUTER)
        self.socket.linger = 0
        self.socket.bind(ZAP_ENDPOINT)
        self._refused = refused
        self._dialled: dict[bytes, _Dialled] = {}
        self._listeners: dict[bytes, _Listener] = {}
        """These two are by ZAP domain, which is all that tells the questions of our sockets apart."""
        self._count = self._second = 0

    def close(self) -> None:
        """Leave the context to the next user at once, which closing alone would not."""
        if not self.socket.closed:
            self.socket.unbind(ZAP_ENDPOINT)
            self.socket.close()

    def check_keys(self, listener: zmq.Socket[bytes]) -> None:
        """Be asked about each dialler of a CURVE server. Call this before binding it."""
        listener.zap_domain = KEYED_DOMAIN

    def check_diallers(self, listener: Socket, endpoint: Endpoint, keeps_others: bool) -> Diallers | None:
        """Be asked about each dialler of a listener without keys. Call this before binding it."""
        diallers = None
        if self._secret is not None:
            listener.curve_server = 1
            listener.curve_secretkey = self._secret.secret
        elif endpoint.startswith("tcp://"):
            diallers = Diallers(listener)
        domain = listener.zap_domain = b"listener %d" % next(_numbers)
        self._listeners[domain] = _Listener(diallers, keeps_others)
        return diallers

    def check_account(self, socket: Socket, where: Endpoint, admits_others: bool) -> bytes:
        """Be asked about each connection of the next `connect`, which is to a local endpoint. Return its domain."""
        domain = socket.zap_domain = b"account %d" % next(_numbers)
        self._dialled[domain] = _Dialled(socket, where, admits_others)
        return domain

    def forget(self, domain: bytes) -> None:
        if dialled := self._dialled.pop(domain, None):
            self._refused.pop(dialled.socket, None)

    def is_unapproved(self, dealer: Socket) -> bool:
        """Return whether the messages in a DEALER's queue might go to an account that may not have them."""
        dialled = self._dialled.get(read_domain(dealer))
        return dialled is not None and not dialled.name

    def is_latest(self, dealer: zmq.Socket[bytes], name: str) -> bool:
        """Return whether `name`, from a message that `dealer` has received, was meant for its current connection."""
        self.answer()  # A connection that took an old answer has not waited for its own.
        return self._dialled[read_domain(dealer)].name == name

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
            elif domain in self._listeners:
                status, name = self._judge_dialler(self._listeners[domain], address.decode(), credentials)
            else:
                status, name = self._judge_listener(self._dialled.get(domain), address.decode())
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

    def _judge_dialler(
        self, listener: _Listener, address: str, credentials: list[bytes]
    ) -> tuple[bytes, str]:
        if self._secret is not None:
            return (ACCEPTED, TRUSTED) if credentials == [self._secret.public] else (REFUSED, UNTRUSTED)
        number = next(_numbers)
        if listener.diallers is not None:
            for connection, account in listener.diallers.look_up(number):
                if account == accounts.UNKNOWN or not listener.keeps_others:
                    connection.shut_down()
            return ACCEPTED, f"{UNDECIDED} {number}"
        if accounts.is_trusted_account(_read_unix_account(address)):
            return ACCEPTED, TRUSTED
        return ACCEPTED if listener.keeps_others else REFUSED, UNTRUSTED

    def _judge_listener(self, dialled: _Dialled | None, address: str) -> tuple[bytes, str]:
        if dialled is None:  # The DEALER is closed, and lingers.
            return BUSY, UNTRUSTED
        account = _find_listener_account(dialled.where, address)
        is_trusted = accounts.is_trusted_account(account)
        # Another account must not get what was queued for the peer whose place it has taken.
        is_admitted = dialled.admits_others and not dialled.was_trusted and account != accounts.UNKNOWN
        if is_trusted or is_admitted:
            dialled.was_trusted = is_trusted
            dialled.name = f"{TRUSTED if is_trusted else UNTRUSTED} {next(_numbers)}"
            return ACCEPTED, dialled.name
        dialled.name = ""
        if dialled.socket.type == zmq.DEALER:
            self._refused[dialled.socket] = account and _explain_refusal(account)
        return REFUSED, UNTRUSTED


def _explain_refusal(account: str) -> str:
    return (
        f"it runs under another account ({accounts.name_account(account)}): each of you must name the other "
        f"in {accounts.TRUSTED_VARIABLE}, or put both in a grid (zlb grid create)"
    )


def is_trusted_name(user_id: str | None) -> bool:
    """Return whether a `User-Id` says that the kernel has confirmed a trusted account."""
    return user_id is not None and user_id.startswith(TRUSTED)


def has_trusted_listener(where: Endpoint) -> bool:
    """Return whether a trusted account listens at a resolved local endpoint."""
    return accounts.is_trusted_account(_find_listener_account(where, ""))


def _find_listener_account(where: Endpoint, address: str) -> str:
    """`address` is from a ZAP request, or empty."""
    parts = endpoints.parse(where)
    if parts.transport == "tcp":
        return accounts.find_listener_account(parts.host, int(parts.port))
    return _read_unix_account(address) if address else accounts.find_file_account(parts.address)


def _read_unix_account(address: str) -> str:
    """For a Unix socket, libzmq appends the kernel's credentials: "HOST:UID:GID:PID"."""
    return address.partition(":")[2].partition(":")[0]


def read_domain(socket: Socket) -> bytes:
    return socket.getsockopt_string(zmq.ZAP_DOMAIN).encode()
