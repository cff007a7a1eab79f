"""Remembers a server's last answers, so that it performs a repeated mutation only once."""

from collections import OrderedDict
from dataclasses import dataclass, field

from zlb.core.limits import FILE_CLIENTS_MAX, FILE_REQUESTS_PER_CLIENT_MAX
from zlb.wire.file_messages import FileReply

MUTATIONS_KEPT = 4 * FILE_REQUESTS_PER_CLIENT_MAX
"""Answers kept of a client, whose requests in flight are never further apart (`protocols.files.calls`)."""


class RecentReplies:
    """The last answers to mutations of each client (a duplicate request cache; Juszczak 1989).

    It ends with the process. Mutations name the start of the server they are for, so that one which was answered
    before a restart is not done again after it.
    """

    def __init__(self) -> None:
        self._clients: OrderedDict[str, _Answered] = OrderedDict()

    def begin(self, client: str, sequence: int) -> bool:
        """Note that a mutation has begun. Return false if it had begun before, or may have."""
        known = self._clients.setdefault(client, _Answered())
        self._clients.move_to_end(client)
        if sequence in known.replies or sequence <= known.forgotten:
            return False
        known.replies[sequence] = None
        if len(known.replies) > MUTATIONS_KEPT:
            known.forgotten = min(known.replies)
            del known.replies[known.forgotten]
        if len(self._clients) > FILE_CLIENTS_MAX:
            self._clients.popitem(last=False)
        return True

    def end(self, client: str, reply: FileReply) -> None:
        """Keep the answer."""
        known = self._clients.get(client)
        if known is not None and reply.sequence in known.replies:
            known.replies[reply.sequence] = reply

    def find(self, client: str, sequence: int) -> FileReply | None:
        """Return the answer that was given, if it is known."""
        known = self._clients.get(client)
        return None if known is None else known.replies.get(sequence)


@dataclass(slots=True)
class _Answered:
    replies: dict[int, FileReply | None] = field(default_factory=dict)
    """By sequence; None while it is being performed."""
    forgotten: int = 0
    """Mutations up to this one were answered long ago."""
