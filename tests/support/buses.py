"""Real buses, with and without keys, and ways to pass messages between them."""

import time
from collections.abc import Callable
from typing import Any

import zmq

from zlb.core.endpoints import with_key
from zlb.core.ids import Address, Endpoint, NodeId
from zlb.core.message import Message
from zlb.drivers.bus.bus import Bus
from zlb.drivers.bus.link_guard import Keys
from zlb.drivers.curve import CurveKey, new_curve_key
from zlb.membership.signing_key import Key, is_signed
from zlb.protocols.membership.admission import Admission, GridRole, name_node, sign_payload
from zlb.wire.capabilities import CURRENT, Software
from zlb.wire.membership_messages import (
    Membership,
    SignedByGrid,
)
from zlb.wire.messages import Hello, Welcome

WITHIN_S = 20
LATER_S = 4_000_000_000


class Grid:
    """A grid's key, and machines that have one each."""

    def __init__(self) -> None:
        from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

        self.key = Key(Ed25519PrivateKey.generate())
        self._contexts: list[zmq.Context[Any]] = []

    def certify(
        self, name: str, role: GridRole, curve: CurveKey, expires_s: int = LATER_S, is_own: bool = False
    ) -> SignedByGrid:
        return sign_payload(Membership(name, role, curve.public, bytes(32), expires_s, is_own), self.key.sign)

    def machine(
        self,
        name: str,
        role: GridRole | None,
        listens: bool = False,
        curve: CurveKey | None = None,
        plain_listen: Endpoint | None = None,
        is_own: bool = False,
        **more: Any,
    ) -> Bus:
        """A node on a machine of its own, without a certificate if it has no role."""
        curve = curve or new_curve_key()
        certificate = None if role is None else self.certify(name, role, curve, is_own=is_own)
        rules = Admission(self.key.public, is_signed, certificate, **more)
        context = zmq.Context[Any]()
        self._contexts.append(context)
        listen = with_key("tcp://127.0.0.1:*", curve.public) if listens else plain_listen
        return Bus(name_node(name, curve.public, "p-1"), context, listen, None, keys=Keys(curve, rules))

    def close(self) -> None:
        for context in self._contexts:
            context.destroy(linger=0)


def run_until(
    found: Callable[[Bus, Address, Message], bool],
    *buses: Bus,
    meanwhile: Callable[[], object] = lambda: None,
    until: Callable[[], bool] = lambda: False,
) -> tuple[Address, Any]:
    """Have all of them receive until something is found, or something else is so."""
    by = time.monotonic() + WITHIN_S
    while time.monotonic() < by:
        meanwhile()
        if until():
            return NodeId(""), None
        for bus in buses:
            for readable, _ in bus.poller.poll(5):
                for src, message in bus.receive(readable):
                    if found(bus, src, message):
                        return src, message
    raise AssertionError(f"not within {WITHIN_S} s")


def hear(kind: type[Message], at: Bus, *others: Bus) -> tuple[Address, Any]:
    return run_until(lambda bus, _, message: bus is at and isinstance(message, kind), at, *others)


def connect(dialler: Bus, listener: Bus, software: Software = CURRENT) -> None:
    """Link the two as their nodes would."""
    assert listener.listen is not None
    dialler.send(listener.listen, Hello(dialler.me, 1, listener.listen, "", "", software=software))
    src, _ = hear(Hello, listener, dialler)
    listener.link(dialler.me, src, "")
    listener.send(src, Welcome(listener.me, 1, listener.listen, listener.listen, "", (), software=software))
    where, _ = hear(Welcome, dialler, listener)
    dialler.link(listener.me, where, "")
