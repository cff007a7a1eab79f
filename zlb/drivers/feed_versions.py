"""Lets a call read its own program's feeds, and at least what was published there when it was submitted.

A value and a call reach a worker by different routes, and the call is often first. Making `publish` or `submit` wait
for all followers would let a slow one stall the program. So a batch names the versions of its program's feeds, and
`Feed.latest` waits if the worker's is older. All incarnations of one program have the same mark, so a call can tell
a reopened feed from another program's.

They travel as a trailer behind the pickle of the arguments, where `pickle` and earlier releases ignore them. It has
only a checksum of each name, and no value, because a feed may be private.
"""

import os
import struct
from zlib import crc32

from zlb.core.ids import PROGRAM_MARKS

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


def hash_offer(feed: str) -> int:
    """Return the key of a second entry, which says that the feed listens on the network."""
    return hash_name(f"{feed}\0offered")


class FeedVersions:
    """The versions that this process knows to exist, by `hash_name`."""

    def __init__(self) -> None:
        self.published: dict[int, Stamp] = {}
        """The versions of the feeds that it publishes. `feeds/feed.py` enters them."""
        self.expected: dict[int, Stamp] = {}
        """In a worker: of those that its program publishes."""
        self._mark = int.from_bytes(os.urandom(4))

    @property
    def own_mark(self) -> int:
        """This program's mark. A fork is another program.

        `feeds/publishing.py` makes each incarnation equal to it modulo `PROGRAM_MARKS`, which `is_foreign` tests.
        """
        return self._mark + os.getpid()

    def is_foreign(self, name: int, incarnation: int) -> bool:
        """Return whether a call's program publishes the name, and this publisher is not the program."""
        expected = self.expected.get(name)
        return expected is not None and (incarnation - expected[0]) % PROGRAM_MARKS != 0

    def is_outdated(self, name: int, stamp: Stamp) -> bool:
        """Return whether this is a value of a call's program, which had already published a later one."""
        return stamp < self.expected.get(name, stamp) and not self.is_foreign(name, stamp[0])

    def pack_trailer(self) -> bytes:
        """Return what a batch that is submitted now carries; empty without feeds."""
        if not self.published and not self.expected:
            return b""
        known = self.expected | self.published
        entries = b"".join(ENTRY.pack(name, *stamp) for name, stamp in known.items())
        return entries + LENGTH.pack(len(entries)) + TRAILER_MARK

    def take_trailer(self, tail: bytes) -> bytes:
        """Expect the versions in `tail`, and return it without them."""
        if not tail.endswith(TRAILER_MARK):
            self.expected = {}
            return tail
        end = len(tail) - len(TRAILER_MARK) - LENGTH.size
        [length] = LENGTH.unpack_from(tail, end)
        start = end - length
        expected = {}
        for name, incarnation, version in ENTRY.iter_unpack(tail[start:end]):
            expected[name] = incarnation, version
            # The threads of an engine's worker may still run a batch that was submitted later.
            if self.is_outdated(name, expected[name]):
                expected[name] = self.expected.get(name, expected[name])
        self.expected = expected
        return tail[:start]


feed_versions = FeedVersions()
