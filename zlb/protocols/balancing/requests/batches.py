"""Sorts the requests that wait at a peer into batches, and estimates how long those will take.

For a task without `batch`, each request is a batch of its own.
"""

from collections import OrderedDict
from dataclasses import dataclass, field
from typing import Annotated

import msgspec

from zlb.protocols.balancing.held_work import BatchKind, HeldRequest
from zlb.wire.request_messages import SentRequest

_Limited = msgspec.Meta(max_length=256)
_read_outline = msgspec.msgpack.Decoder(
    tuple[Annotated[list[msgspec.Raw], _Limited], Annotated[dict[str, msgspec.Raw], _Limited]]
).decode
"""Splits packed arguments into the positional ones and the keywords, without decoding their values."""


def find_kind(sent: SentRequest, size: int) -> BatchKind:
    """Return the kind of a request whose task takes batches of up to `size`."""
    if size == 1:
        return BatchKind(sent.task)
    try:
        positional, keywords = _read_outline(sent.params)
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        return BatchKind(sent.task)  # it runs alone, and the worker reports what is wrong with it
    if not (positional or keywords):  # the function could not tell how many results to return
        return BatchKind(sent.task)
    return BatchKind(sent.task, size, sent.timeout_ns, (len(positional), *sorted(keywords)), sent.feeds)


@dataclass(slots=True)
class _Group:
    """The waiting requests of one kind, oldest first."""

    requests: OrderedDict[str, HeldRequest] = field(default_factory=OrderedDict)
    run_ns: int = 0
    """The estimate for one batch that the latest request has brought."""
    cost_ns: int = 0
    """The estimate for all its batches."""


class WaitingBatches:
    """An index of the waiting requests by kind."""

    def __init__(self) -> None:
        self._groups: dict[BatchKind, _Group] = {}
        self.cost_ns = 0
        """How long one slot would need for all of them. To be read only."""

    def __bool__(self) -> bool:
        return bool(self._groups)

    def add(self, held: HeldRequest) -> None:
        group = self._groups.get(held.kind)
        if group is None:
            group = self._groups[held.kind] = _Group()
        group.requests[held.id] = held
        group.run_ns = held.run_ns
        self._update_cost(group, held.kind.size)

    def remove(self, held: HeldRequest) -> None:
        group = self._groups[held.kind]
        del group.requests[held.id]
        if group.requests:
            self._update_cost(group, held.kind.size)
        else:
            self.cost_ns -= self._groups.pop(held.kind).cost_ns

    def _update_cost(self, group: _Group, size: int) -> None:
        batches = -(-len(group.requests) // size)
        self.cost_ns += batches * group.run_ns - group.cost_ns
        group.cost_ns = batches * group.run_ns

    def find_oldest(self, kind: BatchKind) -> HeldRequest | None:
        group = self._groups.get(kind)
        return None if group is None else next(iter(group.requests.values()))
