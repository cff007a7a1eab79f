"""Large inputs and results of tasks. They are known by their hash, and fetched in pieces from several neighbours.

```
 fetch ──DATA_ASK(name)──────────────► source          who has the data, or sent a task that needs it
   ▲ ◄──DATA_HELD(manifest, others)──────┘             the hash of each piece, and who else has asked for it
   ├────DATA_HELD(pieces)────────► others ─────┐       "I have these": now, and with each piece that comes
   └────DATA_REQUEST ► ◄ DATA_PIECE────────────┘       random pieces, four at a time from each
```
"""

from __future__ import annotations

import hashlib
import random
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field

from zlb.core import limits
from zlb.core.effects import Effect
from zlb.core.events import DataFetched
from zlb.core.ids import NodeId
from zlb.core.limits import SECOND
from zlb.core.message import Message
from zlb.core.node import Core
from zlb.core.timers import NEVER
from zlb.wire.function_messages import DataAsk, DataHeld, DataPiece, DataRequest, name_data

AHEAD = 4
"""Pieces asked for at a time of each holder: 2 MiB fill a link of 1 Gbit/s over 16 ms."""
REPEAT_NS = 1 * SECOND
"""A holder that is silent for this long is asked again. The wait doubles while it stays silent."""
PATIENCE = 4
"""The wait on a slow link, as a multiple of the last gap between two pieces."""
KEEP_NS = 60 * SECOND
"""Data that nobody has used for this long is dropped: an idle machine gets its memory back."""


@dataclass(slots=True)
class _Kept:
    """Data that is here. `askers` fetch it, or have it by now."""

    used_at: int
    manifest: bytes
    data: bytes
    askers: OrderedDict[NodeId, None] = field(default_factory=OrderedDict)


@dataclass(slots=True)
class _Holder:
    """A neighbour that has `pieces`, and was asked for those in `asked`."""

    pieces: set[int]
    repeat_at: int
    heard_at: int
    wait_ns: int = REPEAT_NS
    asked: set[int] = field(default_factory=set)


@dataclass(slots=True)
class _Fetch:
    """Data that is being fetched. Its manifest comes first, from `source`."""

    source: NodeId
    holders: dict[NodeId, _Holder]
    manifest: bytes = b""
    missing: set[int] = field(default_factory=set)
    pieces: dict[int, bytes] = field(default_factory=dict)
    from_others: int = 0
    """Bytes that did not come from `source`."""

    @property
    def can_be_completed(self) -> bool:
        """Whether the known holders have all missing pieces."""
        return bool(self.manifest) and self.missing <= set().union(
            *(one.pieces for one in self.holders.values())
        )


class TaskData(Core):
    """Keeps data by the hash of its content until `keep_ns` after its last use, and fetches what is missing.

    If there is more than `bytes_max`, what was not used for longest goes first. `is_linked` tells neighbours.
    """

    def __init__(
        self,
        rng: random.Random,
        is_linked: Callable[[NodeId], bool],
        keep_ns: int = KEEP_NS,
        bytes_max: int = limits.TASK_DATA_BYTES_MAX,
    ) -> None:
        super().__init__()
        self._rng, self._is_linked = rng, is_linked
        self._keep_ns, self._bytes_max, self._bytes = keep_ns, bytes_max, 0
        self._kept: OrderedDict[bytes, _Kept] = OrderedDict()
        """Least recently used first."""
        self._fetches: dict[bytes, _Fetch] = {}

    @property
    def is_fetching(self) -> bool:
        return bool(self._fetches)

    def deadline(self) -> int:
        """Return the time in ns at which to repeat a request, or to drop data."""
        due_at = next((kept.used_at + self._keep_ns for kept in self._kept.values()), NEVER)
        for fetch in self._fetches.values():
            due_at = min(due_at, *(holder.repeat_at for holder in fetch.holders.values()))
        return due_at

    def keep(self, now: int, manifest: bytes, data: bytes) -> None:
        """Make `data` available to others."""
        name = name_data(manifest)
        if self.find(now, name) is None:
            self._kept[name] = _Kept(now, manifest, data)
            self._bytes += len(data)
            while self._bytes > self._bytes_max and len(self._kept) > 1:
                self.drop(next(iter(self._kept)))

    def drop(self, name: bytes) -> None:
        """Forget data that nobody will ask for."""
        if name in self._kept:
            self._bytes -= len(self._kept.pop(name).data)

    def find(self, now: int, name: bytes) -> bytes | None:
        """Return data that is here, and note its use; None if it is not."""
        kept = self._kept.get(name)
        if kept is None:
            return None
        kept.used_at = now
        self._kept.move_to_end(name)
        return kept.data

    def fetch(self, now: int, name: bytes, source: NodeId) -> list[Effect]:
        """Fetch data from `source`, unless it is here. `DataFetched` says when it is."""
        if name not in self._kept and name not in self._fetches:
            self._fetches[name] = _Fetch(source, {source: _Holder(set(), now + REPEAT_NS, now)})
            self._send(source, DataAsk(name))
        return self.flush()

    def on_tick(self, now: int) -> list[Effect]:
        """Repeat requests, and drop data that nobody uses."""
        while self._kept:
            name, kept = next(iter(self._kept.items()))
            if now < kept.used_at + self._keep_ns:
                break
            self.drop(name)
        for name, fetch in list(self._fetches.items()):
            for node, holder in list(fetch.holders.items()):
                if now >= holder.repeat_at and node == fetch.source:
                    self._ask_again(now, name, fetch, holder)
                elif now >= holder.repeat_at:
                    self._replace_holder(now, name, node)
        return self.flush()

    def on_lost(self, now: int, node: NodeId) -> list[Effect]:
        """Give up data that only `node` had."""
        for name in list(self._fetches):
            self._replace_holder(now, name, node)
        return self.flush()

    def on_message(self, now: int, src: NodeId, message: Message) -> list[Effect] | None:
        """Handle a message about data. Return None for others."""
        match message:
            case DataAsk(name):
                self._tell_manifest(now, src, name)
            case DataRequest(name, piece):
                self._send(src, DataPiece(name, piece, self._read_piece(now, name, piece)))
            case DataHeld():
                self._on_held(now, src, message)
            case DataPiece(name, piece, content) if name in self._fetches:
                self._on_piece(now, src, name, piece, content)
            case DataPiece():
                pass  # it came a second time
            case _:
                return None
        return self.flush()

    def _read_piece(self, now: int, name: bytes, piece: int) -> bytes:
        """Return a piece, also of data that is still being fetched; empty if it is not here."""
        if name in self._fetches:
            return self._fetches[name].pieces.get(piece, b"")
        data = self.find(now, name) or b""
        return data[piece * limits.FILE_PIECE_BYTES : (piece + 1) * limits.FILE_PIECE_BYTES]

    def _tell_manifest(self, now: int, src: NodeId, name: bytes) -> None:
        """Send the manifest of data, and the names of others that fetch it."""
        if self.find(now, name) is None:
            self._send(src, DataHeld(name, ()))
            return
        kept = self._kept[name]
        others = tuple(node for node in kept.askers if node != src)
        kept.askers[src] = None
        kept.askers.move_to_end(src)
        if len(kept.askers) > limits.DATA_HOLDERS_TOLD_MAX:
            kept.askers.popitem(last=False)
        self._send(src, DataHeld(name, (), kept.manifest, others))

    def _on_held(self, now: int, src: NodeId, message: DataHeld) -> None:
        """Note which pieces `src` has. If it was asked as the source, it has all or none."""
        name, fetch = message.name, self._fetches.get(message.name)
        if fetch is None:
            count = _count_pieces(self._kept[name].manifest) if name in self._kept else 0
            if len(message.pieces) < count:  # it still fetches the data, and may have ours
                self._send(src, DataHeld(name, tuple(range(count))))
        elif src == fetch.source:
            if not fetch.manifest:
                self._begin(now, name, fetch, message)
        elif fetch.manifest:
            if src not in fetch.holders:
                if len(fetch.holders) > limits.DATA_HOLDERS_MAX:
                    return
                fetch.holders[src] = _Holder(set(), NEVER, now)
                self._send(src, DataHeld(name, tuple(fetch.pieces)))
            fetch.holders[src].pieces |= fetch.missing.intersection(message.pieces)
            self._ask_for_pieces(now, name, fetch)

    def _begin(self, now: int, name: bytes, fetch: _Fetch, message: DataHeld) -> None:
        """Begin to fetch pieces, as the manifest has come from the source. Tell the others that fetch the same."""
        count = _count_pieces(message.manifest)
        if name_data(message.manifest) != name or not 0 < count <= -(
            -self._bytes_max // limits.FILE_PIECE_BYTES
        ):
            self._end(name, is_here=False)
            return
        fetch.manifest = message.manifest
        fetch.missing = set(range(count))
        fetch.holders[fetch.source].pieces = set(range(count))
        others = [NodeId(node) for node in message.others if self._is_linked(NodeId(node))]
        for node in self._rng.sample(others, min(len(others), limits.DATA_HOLDERS_MAX)):
            self._send(node, DataHeld(name, ()))
        self._ask_for_pieces(now, name, fetch)

    def _on_piece(self, now: int, src: NodeId, name: bytes, piece: int, content: bytes) -> None:
        fetch = self._fetches[name]
        if holder := fetch.holders.get(src):
            holder.asked.discard(piece)
            holder.wait_ns, holder.heard_at = max(REPEAT_NS, PATIENCE * (now - holder.heard_at)), now
            holder.repeat_at = now + holder.wait_ns if holder.asked else NEVER
        if piece not in fetch.missing:
            return
        digest = fetch.manifest[piece * limits.DIGEST_BYTES : (piece + 1) * limits.DIGEST_BYTES]
        if hashlib.sha256(content).digest() != digest:  # it has dropped the data, or lies
            self._replace_holder(now, name, src)
            return
        fetch.missing.discard(piece)
        fetch.pieces[piece] = content
        fetch.from_others += len(content) * (src != fetch.source)
        for node, other in fetch.holders.items():
            if node != fetch.source and piece not in other.pieces:
                self._send(node, DataHeld(name, (piece,)))
        if fetch.missing:
            self._ask_for_pieces(now, name, fetch)
            return
        self.keep(now, fetch.manifest, b"".join(fetch.pieces[number] for number in range(len(fetch.pieces))))
        self._end(name, is_here=True)

    def _ask_for_pieces(self, now: int, name: bytes, fetch: _Fetch) -> None:
        """Request each missing piece from a holder; from the source only those that nobody else has."""
        holders = fetch.holders
        free = fetch.missing.difference(*(holder.asked for holder in holders.values()))
        elsewhere = set().union(*(one.pieces for node, one in holders.items() if node != fetch.source))
        for node, holder in sorted(holders.items(), key=lambda item: item[0] == fetch.source):
            # the source serves all of us: ask it for little
            is_shared = node == fetch.source and len(holders) > 1
            choice = sorted(free & holder.pieces)
            self._rng.shuffle(choice)
            if is_shared:
                choice.sort(key=elsewhere.__contains__)
            chosen = choice[: max(0, (1 if is_shared else AHEAD) - len(holder.asked))]
            for piece in chosen:
                self._send(node, DataRequest(name, piece))
            if chosen:
                free.difference_update(chosen)
                holder.heard_at = holder.heard_at if holder.asked else now
                holder.asked.update(chosen)
                holder.repeat_at = now + holder.wait_ns

    def _ask_again(self, now: int, name: bytes, fetch: _Fetch, source: _Holder) -> None:
        """Repeat requests to the silent source."""
        source.wait_ns *= 2
        source.repeat_at = now + source.wait_ns
        if not fetch.manifest:
            self._send(fetch.source, DataAsk(name))
        for piece in sorted(source.asked):
            self._send(fetch.source, DataRequest(name, piece))

    def _replace_holder(self, now: int, name: bytes, node: NodeId) -> None:
        """Request from others what `node` was to send, or give up if they do not have it."""
        fetch = self._fetches[name]
        if fetch.holders.pop(node, None) is None:
            return
        if fetch.can_be_completed:
            self._ask_for_pieces(now, name, fetch)
        else:
            self._end(name, is_here=False)

    def _end(self, name: bytes, is_here: bool) -> None:
        fetch = self._fetches.pop(name)
        size = sum(map(len, fetch.pieces.values()))
        self._emit(DataFetched(name, is_here, size, fetch.from_others))


def _count_pieces(manifest: bytes) -> int:
    return len(manifest) // limits.DIGEST_BYTES
