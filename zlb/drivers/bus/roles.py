"""Passes new certificates and revocations on to the neighbours of a bus, and ends the links that they invalidate."""

import time
from collections.abc import Callable

from zlb.core import limits
from zlb.core.ids import Address, NodeId
from zlb.core.message import Message
from zlb.core.timers import NEVER
from zlb.drivers.bus.link_guard import Guard, Keys
from zlb.wire.membership_messages import Credential, Revoked
from zlb.wire.messages import Goodbye


class RoleReview:
    """What the neighbours of a bus have been told about membership. Without `keys` it is never due."""

    def __init__(self, keys: Keys | None, guard: Guard, send: Callable[[Address, Message], None]) -> None:
        self._guard = guard
        self._send = send
        self.due_at = NEVER if keys is None else 0
        """The time in ns at which to call `on_tick`."""
        self._shown_certificate = None if keys is None else keys.rules.certificate
        self._shown_revocations = () if keys is None else keys.rules.revocations

    def on_tick(self, now: int, keys: Keys) -> list[tuple[NodeId, Goodbye]]:
        """Apply what other processes have learnt. Return a GOODBYE for each neighbour that has lost its role."""
        self.due_at = now + limits.ROLE_REVIEW_NS
        keys.refresh()
        return self._review(keys)

    def on_revoked(self, keys: Keys, message: Revoked) -> list[tuple[NodeId, Goodbye]]:
        """The same for a list that a neighbour has brought."""
        if not keys.rules.on_revoked(message.revocation):
            return []
        keys.on_revoked(message.revocation)
        return self._review(keys)

    def _review(self, keys: Keys) -> list[tuple[NodeId, Goodbye]]:
        if news := self._take_news(keys):
            keyed = [node for node, visitor in self._guard.linked.items() if visitor.key]
            for node in keyed:
                for message in news:
                    self._send(node, message)
        return [(node, Goodbye(why)) for node, why in self._guard.review(time.monotonic_ns())]

    def _take_news(self, keys: Keys) -> list[Message]:
        certificate = keys.rules.certificate
        revocations = keys.rules.revocations
        news: list[Message] = []
        if certificate is not None and certificate != self._shown_certificate:
            news.append(Credential(certificate))
        if revocations != self._shown_revocations:
            news += [Revoked(signed) for signed in revocations if signed not in self._shown_revocations]
            self._guard.review_soon()
        self._shown_certificate = certificate
        self._shown_revocations = revocations
        return news
