"""Lets a call read at least what its program had published when it was submitted.

A value and a call reach a worker by different routes, and the call is often first. Making `publish` or `submit` wait
for all followers would let a slow one stall the program. So a batch names the versions of its program's feeds, and
`Feed.latest` waits if the worker's is older.

They travel as a trailer behind the pickle of the arguments, where `pickle` and earlier releases ignore them. It has
only a checksum of each name, and no value, because a feed may be private.
"""

from __future__ import annotations

import struct
from zlib import crc32

Stamp = tuple[int, int]
"""The incarnation of a publisher, and a version of its feed."""
ENTRY = struct.Struct("<IQQ")
"""The `hash_name` of a feed, and its stamp."""
LENGTH = struct.Struct("<I")
"""The bytes of all entries, which it follows."""
TRAILER_MARK = b"zlb-feeds"
"""The end of a trailer. A pickle ends with a full stop."""


def hash_name(feed: str) -> int:
    return crc32(feed.encode(errors="replace"))


class FeedVersions:
    """The versions that this process knows to exist, by `hash_name`."""

    def __init__(self) -> None:
        self.published: dict[int, Stamp] = {}
        """Of the feeds that it publishes."""
        self.expected: dict[int, Stamp] = {}
        """In a worker: of those that its program publishes."""

    def pack_trailer(self) -> bytes:
        """Return what a batch that is submitted now carries; empty without feeds."""
        if not self.published and not self.expected:
            return b""
        known = self.expected | self.published
        entries = b"".join(ENTRY.pack(name, *stamp) for name, stamp in known.items())
        return entries + LENGTH.pack(len(entries)) + TRAILER_MARK

    def take_trailer(self, tail: bytes) -> bytes:
        """Expect the versions in `tail`, which ends with `TRAILER_MARK`, and return it without them."""
        end = len(tail) - len(TRAILER_MARK) - LENGTH.size
        [length] = LENGTH.unpack_from(tail, end)
        start = end - length
        # The threads of an engine's worker may still run a batch that was submitted later.
        self.expected = {
            name: max((incarnation, version), self.expected.get(name, (0, 0)))
            for name, incarnation, version in ENTRY.iter_unpack(tail[start:end])
        }
        return tail[:start]


feed_versions = FeedVersions()
