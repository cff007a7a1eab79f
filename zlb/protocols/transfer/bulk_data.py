"""Bulk data: large arguments and results. They are known by their hash, and fetched in pieces from several neighbours.

```
 fetch ──DATA_ASK(name)──────────────► source          who has the data, or sent a call that needs it
   ▲ ◄──DATA_HELD(manifest, others)──────┘             the hash of each piece, and who else has asked for it
   ├────DATA_HELD(pieces)────────► others ─────┐       "I have these": now, and with each piece that comes
   └────DATA_REQUEST ► ◄ DATA_PIECE────────────┘       random pieces, four at a time from each
```

Left to itself, a fetch takes whatever the source can send, and nine peers would get a third of their pieces from it. A
fetch that *relieves* its source asks it only for pieces that it has sent to nobody. It dials the suppliers that the
source names, gets the rest from them, and returns to the source when its `SourcePatience` ends.

The segments of input files travel in the same way, but are kept on disk: see `shared_files.py`.
"""

import hashlib
import random
from collections import OrderedDict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from zlb.core import limits
from zlb.core.effects import Effect
from zlb.core.events import DataFetched
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import SECOND
from zlb.core.message import Message
from zlb.core.node import Core
from zlb.core.timers import NEVER
from zlb.protocols.transfer.shared_files import SharedFile, Spread, split_segment_name
from zlb.protocols.transfer.source_patience import SourcePatience
from zlb.wire.function_messages import (
    ANY_PIECE,
    DataAsk,
    DataHeld,
    DataPiece,
    DataRequest,
    Supplier,
    name_data,
)

AHEAD = 4
"""Pieces asked for at a time of each holder: 2 MiB fill a link of 1 Gbit/s over 16 ms."""
REPEAT_NS = 1 * SECOND
"""A holder that is silent for this long is asked again. The wait doubles while it stays silent."""
PATIENCE = 4
"""The wait on a slow link, as a multiple of the last gap between two pieces."""
KEEP_NS = 60 * SECOND
"""Data that nobody has used for this long is dropped: an idle machine gets its memory back."""
SUPPLIERS = 3
"""Earlier fetchers that a source names for dialling. Each may cost a relay circuit."""


@dataclass(slots=True)
class _Kept:
    """Data that is here."""

    used_at: int
    manifest: bytes
    data: bytes | memoryview
    maker: NodeId | None
    """A peer that had all of it from the start."""
    spread: Spread = field(default_factory=Spread)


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
    spares_source: bool
    file: SharedFile | None = None
    segment: int = 0
    """Of `file`, if it is part of one. Then it has no manifest."""
    has_begun: bool = False
    """Whether the source has answered."""
    manifest: bytes = b""
    missing: set[int] = field(default_factory=set)
    pieces: dict[int, bytes] = field(default_factory=dict)
    from_others: int = 0
    """Bytes that did not come from `source`."""
    patience: SourcePatience | None = None
    """Set if it relieves its source. The other fields are used only then."""
    is_forsaken: bool = False
    """Whether nobody is left to wait for."""
    wake_at: int = NEVER
    unsent_asked: int | None = 0
    """Unanswered requests for `ANY_PIECE`; None once the source has sent every piece to somebody."""
    expected: list[NodeId] = field(default_factory=list)
    """Suppliers that have not answered yet."""
    dialled: list[Endpoint] = field(default_factory=list)

    @property
    def can_be_completed(self) -> bool:
        """Whether the known holders have all missing pieces."""
        return self.has_begun and self.missing <= set().union(*(one.pieces for one in self.holders.values()))

    def count_asked(self, node: NodeId) -> int:
        return len(self.holders[node].asked) + (node == self.source and self.unsent_asked or 0)

    def stop_waiting_if_alone(self) -> None:
        self.is_forsaken = not self.expected and len(self.holders) == 1

    def accepts(self, piece: int, content: bytes) -> bool:
        if self.file:
            return len(content) == self.file.measure_piece(self.segment, piece)
        digest = self.manifest[piece * limits.DIGEST_BYTES : (piece + 1) * limits.DIGEST_BYTES]
        return hashlib.sha256(content).digest() == digest


class BulkData(Core):
    """Keeps data by the hash of its content until `keep_ns` after its last use, and fetches what is missing.

    If there is more than `bytes_max`, what was not used for longest goes first. `is_linked` tells neighbours.
    Peers have `dial`, which gets all endpoints that are needed at present. Submitters have `locate`, which returns
    `Supplier.endpoints` for a neighbour.
    """

    def __init__(
        self,
        rng: random.Random,
        is_linked: Callable[[NodeId], bool],
        keep_ns: int = KEEP_NS,
        bytes_max: int = limits.DATA_BYTES_MAX,
        dial: Callable[[int, list[Endpoint]], list[Effect]] = lambda now, endpoints: [],
        locate: Callable[[NodeId], tuple[str, ...]] = lambda node: (),
    ) -> None:
        super().__init__()
        self._rng, self._is_linked, self._dial, self._locate = rng, is_linked, dial, locate
        self._keep_ns, self._bytes_max, self._bytes = keep_ns, bytes_max, 0
        self._kept: OrderedDict[bytes, _Kept] = OrderedDict()
        """Least recently used first."""
        self.files: dict[bytes, SharedFile] = {}
        """By secret. Their owners add and remove them."""
        self._fetches: dict[bytes, _Fetch] = {}
        self._unreachable: dict[NodeId, int] = {}
        """Suppliers that could not be dialled, and until when no fetch waits for them."""

    @property
    def is_fetching(self) -> bool:
        return bool(self._fetches)

    def deadline(self) -> int:
        """Return the time in ns at which to repeat a request, or to drop data."""
        due_at = next(iter(self._kept.values())).used_at + self._keep_ns if self._kept else NEVER
        for fetch in self._fetches.values():
            due_at = min(due_at, fetch.wake_at, *(holder.repeat_at for holder in fetch.holders.values()))
        return due_at

    def keep(self, now: int, manifest: bytes, data: bytes | memoryview, maker: NodeId | None = None) -> None:
        """Make `data` available to others. They are sent to `maker` for it."""
        name = name_data(manifest)
        if self.find(now, name) is None:
            self._kept[name] = _Kept(now, manifest, data, maker)
            self._bytes += len(data)
            while self._bytes > self._bytes_max and len(self._kept) > 1:
                self.drop(next(iter(self._kept)))

    def drop(self, name: bytes) -> None:
        """Forget data that nobody will ask for."""
        if name in self._kept:
            self._bytes -= len(self._kept.pop(name).data)

    def find(self, now: int, name: bytes) -> bytes | memoryview | None:
        """Return data that is here, and note its use; None if it is not."""
        kept = self._kept.get(name)
        if kept is None:
            return None
        kept.used_at = now
        self._kept.move_to_end(name)
        return kept.data

    def fetch(self, now: int, name: bytes, source: NodeId, spares_source: bool = False) -> list[Effect]:
        """Fetch data from `source`, unless it is here. `DataFetched` says when it is."""
        if name not in self._kept and name not in self._fetches:
            self._fetches[name] = _Fetch(
                source, {source: _Holder(set(), now + REPEAT_NS, now)}, spares_source
            )
            self._send(source, DataAsk(name))
        return self.flush()

    def fetch_segment(
        self, now: int, file: SharedFile, segment: int, source: NodeId, patience: SourcePatience
    ) -> list[Effect]:
        """Fetch a segment into `file.early`, sparing the source. `DataFetched` says when it is there."""
        name = file.name_segment(segment)
        holders = {source: _Holder(set(), now + REPEAT_NS, now)}
        self._fetches[name] = _Fetch(source, holders, True, file, segment, patience=patience)
        self._send(source, DataAsk(name))
        return self.flush()

    def count_segment_bytes(self) -> int:
        """Return the size of the segments that are being fetched."""
        return sum(
            fetch.file.measure_segment(fetch.segment) for fetch in self._fetches.values() if fetch.file
        )

    def cancel(self, now: int, names: Iterable[bytes]) -> list[Effect]:
        """End these fetches without `DataFetched`."""
        ended = [self._fetches.pop(name) for name in names if name in self._fetches]
        for fetch in ended:
            self._after_end(now, fetch)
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
                if now >= holder.repeat_at and (node == fetch.source or fetch.spares_source):
                    self._ask_again(now, name, fetch, node)
                elif now >= holder.repeat_at:
                    self._replace_holder(now, name, node)
            if now >= fetch.wake_at:
                self._ask_for_pieces(now, name, fetch)
        return self.flush()

    def on_linked(self, node: NodeId) -> list[Effect]:
        """Greet a supplier that was dialled."""
        self._unreachable.pop(node, None)
        for name, fetch in self._fetches.items():
            if node in fetch.expected:
                self._send(node, DataHeld(name, tuple(fetch.pieces)))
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
                if spread := self._find_spread(name):
                    piece = min(spread.unsent, default=piece) if piece == ANY_PIECE else piece
                    spread.unsent.discard(piece)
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

    def _find_segment(self, name: bytes) -> tuple[SharedFile | None, int]:
        secret, segment = split_segment_name(name)
        return self.files.get(secret), segment

    def _find_spread(self, name: bytes) -> Spread | None:
        if name in self._kept:
            return self._kept[name].spread
        file, segment = self._find_segment(name)
        return file.spreads.get(segment) if file else None

    def _count_held(self, name: bytes) -> int:
        """Return the number of pieces of data that is here; 0 if it is not."""
        if name in self._kept:
            return _count_pieces(self._kept[name].manifest)
        file, segment = self._find_segment(name)
        return file.count_held(segment) if file else 0

    def _read_piece(self, now: int, name: bytes, piece: int) -> bytes:
        """Return a piece, also of data that is still being fetched; empty if it is not here."""
        if name in self._fetches:
            return self._fetches[name].pieces.get(piece, b"")
        file, segment = self._find_segment(name)
        if file:
            return file.read_piece(segment, piece)
        data = self.find(now, name) or b""
        return bytes(data[piece * limits.FILE_PIECE_BYTES : (piece + 1) * limits.FILE_PIECE_BYTES])

    def _tell_manifest(self, now: int, src: NodeId, name: bytes) -> None:
        """Send the manifest of data, and the names of others that fetch it."""
        count = self._count_held(name)
        file, segment = self._find_segment(name)
        if not count:
            self._send(src, DataHeld(name, ()))
        elif file:
            holders = file.list_holders()
            maker = self._rng.choice(holders) if holders else None
            _, suppliers = self._add_asker(src, file.spreads.setdefault(segment, Spread()), count, maker)
            self._send(src, DataHeld(name, tuple(range(count)), suppliers=suppliers))
        else:
            self.find(now, name)
            kept = self._kept[name]
            others, suppliers = self._add_asker(src, kept.spread, count, kept.maker)
            self._send(src, DataHeld(name, (), kept.manifest, others, suppliers))

    def _add_asker(
        self, src: NodeId, spread: Spread, count: int, maker: NodeId | None
    ) -> tuple[tuple[NodeId, ...], tuple[Supplier, ...]]:
        """Return the earlier askers, and the suppliers for this one."""
        others = tuple(node for node in spread.askers if node != src)
        spread.askers[src] = None
        spread.askers.move_to_end(src)
        if len(spread.askers) > limits.DATA_HOLDERS_TOLD_MAX:
            spread.askers.popitem(last=False)
        linked = [node for node in others if self._is_linked(node)]
        chosen = self._rng.sample(linked, min(len(linked), SUPPLIERS))
        if maker is not None and maker not in (src, *chosen) and self._is_linked(maker):
            chosen.append(maker)
        if not chosen:
            spread.unsent = set(range(count))
        return others, tuple(Supplier(node, self._locate(node)) for node in chosen)

    def _on_held(self, now: int, src: NodeId, message: DataHeld) -> None:
        """Note which pieces `src` has. If it was asked as the source, it has all or none."""
        name, fetch = message.name, self._fetches.get(message.name)
        if fetch is None:
            count = self._count_held(name)
            if len(message.pieces) < count:  # it still fetches the data, and may have ours
                self._send(src, DataHeld(name, tuple(range(count))))
            elif not (count or message.pieces):
                self._send(src, DataPiece(name, ANY_PIECE, b""))
        elif src == fetch.source:
            if not fetch.has_begun:
                self._begin(now, name, fetch, message)
        elif fetch.has_begun or fetch.spares_source:
            if src not in fetch.holders:
                # Later fetchers that relieve the source depend on us, so more of them are let in.
                if len(fetch.holders) > (
                    limits.DATA_HOLDERS_TOLD_MAX if fetch.spares_source else limits.DATA_HOLDERS_MAX
                ):
                    return
                fetch.expected = [node for node in fetch.expected if node != src]
                fetch.holders[src] = _Holder(set(), NEVER, now)
                self._send(src, DataHeld(name, tuple(fetch.pieces)))
            fetch.holders[src].pieces.update(piece for piece in message.pieces if piece < ANY_PIECE)
            if fetch.has_begun:
                self._ask_for_pieces(now, name, fetch)

    def _begin(self, now: int, name: bytes, fetch: _Fetch, message: DataHeld) -> None:
        """Begin to fetch pieces, as the manifest has come from the source. Tell the others that fetch the same."""
        if fetch.file:
            count = fetch.file.count_pieces(fetch.segment)
            is_valid = len(message.pieces) == count
        else:
            count = _count_pieces(message.manifest)
            count_max = -(-self._bytes_max // limits.FILE_PIECE_BYTES)
            is_valid = name_data(message.manifest) == name and 0 < count <= count_max
        if not is_valid:
            self._end(now, name, is_here=False)
            return
        fetch.has_begun = True
        fetch.manifest = message.manifest
        fetch.missing = set(range(count))
        fetch.holders[fetch.source].pieces = set(range(count))
        if fetch.spares_source:
            self._greet_suppliers(now, name, fetch, message.suppliers)
        else:
            others = [NodeId(node) for node in message.others if self._is_linked(NodeId(node))]
            for node in self._rng.sample(others, min(len(others), limits.DATA_HOLDERS_MAX)):
                self._send(node, DataHeld(name, ()))
        self._ask_for_pieces(now, name, fetch)

    def _greet_suppliers(self, now: int, name: bytes, fetch: _Fetch, suppliers: tuple[Supplier, ...]) -> None:
        fetch.patience = fetch.patience or SourcePatience(now)
        for supplier in suppliers:
            node = NodeId(supplier.node)
            if node in fetch.holders:  # it has greeted us first
                continue
            if self._is_linked(node):
                self._send(node, DataHeld(name, ()))
            else:
                fetch.dialled += map(Endpoint, supplier.endpoints)
            if self._is_linked(node) or now >= self._unreachable.get(node, now):
                fetch.expected.append(node)
        if suppliers:
            fetch.stop_waiting_if_alone()
        if fetch.dialled:
            self._update_dialled(now)

    def _update_dialled(self, now: int) -> None:
        self._out += self._dial(now, [where for fetch in self._fetches.values() for where in fetch.dialled])

    def _on_piece(self, now: int, src: NodeId, name: bytes, piece: int, content: bytes) -> None:
        fetch = self._fetches[name]
        if not fetch.has_begun:  # the answer to a fetch that was cancelled
            return
        if piece == ANY_PIECE and src != fetch.source:
            self._replace_holder(now, name, src)
            return
        if holder := fetch.holders.get(src):
            is_unsent = src == fetch.source and piece not in holder.asked
            if piece == ANY_PIECE:
                fetch.unsent_asked = None
            elif is_unsent and fetch.unsent_asked:
                fetch.unsent_asked -= 1
            if fetch.patience and piece in fetch.missing:
                if src == fetch.source:
                    fetch.patience.on_source_piece(now, now - holder.heard_at, is_unsent)
                else:
                    fetch.patience.extend(now)
                    fetch.is_forsaken = False
            holder.asked.discard(piece)
            holder.wait_ns, holder.heard_at = max(REPEAT_NS, PATIENCE * (now - holder.heard_at)), now
            holder.repeat_at = now + holder.wait_ns if fetch.count_asked(src) else NEVER
        if piece not in fetch.missing:
            if fetch.patience:
                self._ask_for_pieces(now, name, fetch)
            return
        if not fetch.accepts(piece, content):  # it has dropped the data, or lies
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
        pieces = [fetch.pieces[number] for number in range(len(fetch.pieces))]
        if fetch.file:
            fetch.file.early[fetch.segment] = pieces
        else:
            self.keep(now, fetch.manifest, b"".join(pieces))
        self._end(now, name, is_here=True)

    def _ask_for_pieces(self, now: int, name: bytes, fetch: _Fetch) -> None:
        """Request each missing piece from a holder; from the source only those that nobody else has."""
        holders, fetch.wake_at = fetch.holders, NEVER
        free = fetch.missing.difference(*(holder.asked for holder in holders.values()))
        elsewhere = set().union(*(one.pieces for node, one in holders.items() if node != fetch.source))
        for node, holder in sorted(holders.items(), key=lambda item: item[0] == fetch.source):
            # the source serves all of us: ask it for little
            is_shared = node == fetch.source and len(holders) + len(fetch.expected) > 1
            ahead = AHEAD
            if is_shared:
                ahead = 1
            elif fetch.file and node == fetch.source:  # so that segments arrive one after another
                ahead = len(fetch.missing)
            room = ahead - fetch.count_asked(node)
            if node == fetch.source and fetch.patience:
                if fetch.unsent_asked is not None:
                    self._request(now, name, fetch, node, [ANY_PIECE] * (room + is_shared))
                    continue
                if self._waits_for_others(now, name, fetch, fetch.patience):
                    continue
                free = fetch.missing - holder.asked  # also what others are slow to send
            choice = sorted(free & holder.pieces)
            self._rng.shuffle(choice)
            if is_shared:
                choice.sort(key=elsewhere.__contains__)
            self._request(now, name, fetch, node, choice[: max(0, room)])
            free -= holder.asked

    def _waits_for_others(self, now: int, name: bytes, fetch: _Fetch, patience: SourcePatience) -> bool:
        """Of the segments whose common patience has ended, only the first returns to the source."""
        if fetch.is_forsaken:
            return False
        if now < patience.ends_at:
            fetch.wake_at = patience.ends_at
            return True
        self._unreachable = {node: until for node, until in self._unreachable.items() if now < until}
        self._unreachable |= dict.fromkeys(fetch.expected, now + KEEP_NS)
        return self._find_first(patience) != name

    def _find_first(self, patience: SourcePatience) -> bytes:
        return next((name for name, fetch in self._fetches.items() if fetch.patience is patience), b"")

    def _request(self, now: int, name: bytes, fetch: _Fetch, node: NodeId, pieces: list[int]) -> None:
        holder = fetch.holders[node]
        for piece in pieces:
            self._send(node, DataRequest(name, piece))
            holder.heard_at = holder.heard_at if fetch.count_asked(node) else now
            holder.repeat_at = now + holder.wait_ns
            if piece == ANY_PIECE:
                fetch.unsent_asked = (fetch.unsent_asked or 0) + 1
            else:
                holder.asked.add(piece)

    def _ask_again(self, now: int, name: bytes, fetch: _Fetch, node: NodeId) -> None:
        """Repeat requests to a silent holder."""
        holder = fetch.holders[node]
        holder.wait_ns *= 2
        holder.repeat_at = now + holder.wait_ns
        if not fetch.has_begun:
            self._send(node, DataAsk(name))
        elif node == fetch.source and fetch.unsent_asked:
            self._send(node, DataRequest(name, ANY_PIECE))
        for piece in sorted(holder.asked):
            self._send(node, DataRequest(name, piece))

    def _replace_holder(self, now: int, name: bytes, node: NodeId) -> None:
        """Request from others what `node` was to send, or give up if they do not have it."""
        fetch = self._fetches[name]
        if fetch.holders.pop(node, None) is None and node not in fetch.expected:
            return
        fetch.expected = [other for other in fetch.expected if other != node]
        if fetch.can_be_completed:
            fetch.stop_waiting_if_alone()
            self._ask_for_pieces(now, name, fetch)
        elif fetch.source not in fetch.holders:
            self._end(now, name, is_here=False)

    def _end(self, now: int, name: bytes, is_here: bool) -> None:
        fetch = self._fetches.pop(name)
        self._after_end(now, fetch)
        size = sum(map(len, fetch.pieces.values()))
        self._emit(DataFetched(name, is_here, size, fetch.from_others))

    def _after_end(self, now: int, fetch: _Fetch) -> None:
        if fetch.dialled:
            self._update_dialled(now)
        if fetch.patience and (first := self._find_first(fetch.patience)) and self._fetches[first].has_begun:
            self._ask_for_pieces(now, first, self._fetches[first])


def _count_pieces(manifest: bytes) -> int:
    return len(manifest) // limits.DIGEST_BYTES
