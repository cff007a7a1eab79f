"""Identifies retries of large messages that are not repeated byte for byte, so that the bulk lane can drop them."""

from collections.abc import Callable, Hashable
from typing import Any

from zlb.core.message import Message
from zlb.wire.balancing_messages import TasksDone
from zlb.wire.feed_messages import FeedValue
from zlb.wire.messages import TaskTransfer
from zlb.wire.raft_messages import AppendEntries, InstallSnapshot
from zlb.wire.request_messages import RequestsDone, RequestsSent
from zlb.wire.tracker_messages import Roster, TrackerReply

_KEYS: dict[type[Message], Callable[[Any], Hashable]] = {
    AppendEntries: lambda append: (append.term, append.previous_index, bool(append.entries)),
    InstallSnapshot: lambda install: (install.term, install.last_index, install.offset),
    RequestsDone: lambda done: tuple(reply.number for reply in done.replies),
    RequestsSent: lambda sent: tuple(request.number for request in sent.requests),
    TaskTransfer: lambda transfer: (transfer.job, transfer.sequence),
    TasksDone: lambda done: tuple(result.task for result in done.results),
    TrackerReply: lambda answer: tuple((reply.number, reply.outcome) for reply in answer.replies),
    # Receivers poll for these two, and get the newest version once the one in transit has arrived.
    FeedValue: lambda value: value.feed,
    Roster: lambda roster: roster.history,
}


def find_retry_key(message: Message) -> tuple[type[Message], Hashable] | None:
    """Return a key that a message shares with its retries; None if only an identical message is a retry."""
    key = _KEYS.get(type(message))
    return None if key is None else (type(message), key(message))
