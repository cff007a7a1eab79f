"""Input files that `BulkData` serves from disk.

A file of any size is cut into segments, each of which is fetched like any other data. The name of a segment is a secret
that the submitter has drawn for the file, followed by its number. So only the peers of that run can ask for it, or find
out that it exists. Segments have no manifest, because the whole file is hashed when it has arrived.
"""

from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field

from zlb.core import limits
from zlb.core.ids import NodeId
from zlb.wire.call_messages import TOKEN_BYTES


@dataclass(slots=True)
class Spread:
    """What the source of some data knows about its copies."""

    askers: OrderedDict[NodeId, None] = field(default_factory=OrderedDict)
    """They fetch it, or have it by now."""
    unsent: set[int] = field(default_factory=set)
    """Pieces that none of the askers has."""


@dataclass(slots=True, eq=False)
class SharedFile:
    """A file that is here, or is arriving."""

    secret: bytes
    size: int
    read: Callable[[int, int], bytes]
    """Takes an offset and a length. It returns less if the file is gone."""
    written: int = 0
    """How many segments, from the first, `read` has."""
    early: dict[int, list[bytes]] = field(default_factory=dict)
    """The pieces of later segments, which wait for their turn to be written."""
    spreads: dict[int, Spread] = field(default_factory=dict)
    """At the source, by segment."""
    list_holders: Callable[[], list[NodeId]] = list
    """At the source: the peers that have all of it."""

    @property
    def segments(self) -> int:
        return -(-self.size // limits.FILE_SEGMENT_BYTES)

    def name_segment(self, segment: int) -> bytes:
        return self.secret + segment.to_bytes(limits.DIGEST_BYTES - TOKEN_BYTES)

    def measure_segment(self, segment: int) -> int:
        return min(limits.FILE_SEGMENT_BYTES, self.size - segment * limits.FILE_SEGMENT_BYTES)

    def measure_piece(self, segment: int, piece: int) -> int:
        return min(limits.FILE_PIECE_BYTES, self.measure_segment(segment) - piece * limits.FILE_PIECE_BYTES)

    def count_pieces(self, segment: int) -> int:
        return -(-self.measure_segment(segment) // limits.FILE_PIECE_BYTES)

    def count_held(self, segment: int) -> int:
        """Return the number of a segment's pieces; 0 if it is not here."""
        is_here = segment < self.written or segment in self.early
        return self.count_pieces(segment) if is_here else 0

    def read_piece(self, segment: int, piece: int) -> bytes:
        if piece >= self.count_held(segment):
            return b""
        if segment in self.early:
            return self.early[segment][piece]
        offset = segment * limits.FILE_SEGMENT_BYTES + piece * limits.FILE_PIECE_BYTES
        return self.read(offset, self.measure_piece(segment, piece))


def split_segment_name(name: bytes) -> tuple[bytes, int]:
    """Return the file's secret and the segment's number."""
    return name[:TOKEN_BYTES], int.from_bytes(name[TOKEN_BYTES:])
