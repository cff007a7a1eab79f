"""A peer's record of one client, by which it takes each attempt once and delivers each reply."""

from collections.abc import Iterable

from zlb.protocols.balancing.requests.unconfirmed import Unconfirmed
from zlb.wire.request_messages import RequestReply


class ClientSession:
    """What a peer remembers of a client, from its first question until their link is lost.

    A message may arrive twice, even after its reply was acknowledged. So the session keeps the numbers that it has
    seen until the client's `floor` has passed them. A later session has another `id`, and takes none of these attempts.
    """

    def __init__(self, session_id: int) -> None:
        self.id = session_id
        self.replies: Unconfirmed[RequestReply] = Unconfirmed()
        self.reply_bytes = 0
        """The size of `replies`."""
        self.backlog: dict[str, int] = {}
        """See `RequestsAsk`."""
        self._floor = 0
        self._seen: set[int] = set()

    def raise_floor(self, floor: int) -> None:
        if floor > self._floor:
            self._floor = floor
            self._seen = {number for number in self._seen if number >= floor}

    def admit(self, number: int) -> bool:
        """Return whether an attempt is new, and remember it."""
        if number < self._floor or number in self._seen:
            return False
        self._seen.add(number)
        return True

    def add_reply(self, now: int, reply: RequestReply) -> None:
        self.replies.add(now, reply)
        self.reply_bytes += len(reply.value)

    def on_acknowledged(self, numbers: Iterable[str]) -> None:
        for number in numbers:
            if reply := self.replies.confirm(number):
                self.reply_bytes -= len(reply.value)
