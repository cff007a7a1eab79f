"""When a fetch stops waiting for other peers, and takes from its source a piece that the source has sent before.

The source is often a laptop on a home uplink, so each piece should leave it once. But it may as well be a server, and
the other holders slow, stuck or out of reach. No fixed timeout suits both: at 1 Mbit/s a piece takes four seconds. So
each piece that arrives buys a multiple of the time that the source takes for one, and the source is asked only while
that time has run out. A fetch thus takes a bounded multiple of what the source alone would need.
"""

from zlb.core.limits import MS, SECOND

GRACE_NS = 3 * SECOND
"""The time that a fetch starts with, and can save up. Linking through a distant relay takes half of it."""
SLOWDOWN_MAX = 4
"""How many times as long as the source the others may take."""
PIECE_NS_MIN = 25 * MS
"""The source counts as no faster than this, so holders that deliver 40 Mbit/s are always good enough."""


class SourcePatience:
    def __init__(self, now: int) -> None:
        self.ends_at = now + GRACE_NS
        self._source_ns = self._source_pieces = 0

    def renew(self, now: int) -> None:
        """Begin again after a time with nothing to fetch."""
        self.ends_at = max(self.ends_at, now + GRACE_NS)

    def on_source_piece(self, now: int, waited_ns: int, was_unsent: bool) -> None:
        """A piece that was sent before buys no time, except the first: it has only measured the source."""
        self._source_ns += waited_ns
        self._source_pieces += 1
        if was_unsent or self._source_pieces == 1:
            self.extend(now)

    def extend(self, now: int) -> None:
        piece_ns = max(PIECE_NS_MIN, self._source_ns // max(1, self._source_pieces))
        self.ends_at = min(max(self.ends_at, now), now + GRACE_NS) + SLOWDOWN_MAX * piece_ns
