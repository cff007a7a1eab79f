"""Decides which value a replicated feed server pushes: that of its own source, or one from another server.

Each server numbers the readings of its source by the clock, so that all servers agree without talking, and sinks take
only higher numbers, so that failover repeats nothing. That alone leaves sinks with a stale value in two cases:

* One server's source fails. So heartbeats say what each server holds, and the others forward what it lacks.
* The numbers go down: after a restart with a longer `--every` or an older file, or when the clock is set back. So if
  a higher number keeps out our reading although no live source supports it, we start the next incarnation.

Sinks report what they hold too, because after a restart of all servers only they remember the old numbers.
"""

from zlib import crc32

from zlb.core.ids import NodeId
from zlb.protocols.feeds.pull_source import INCARNATION_LEAD_MAX, Update
from zlb.wire.feed_messages import Holding


class CurrentValue:
    """`patience` is how many of our heartbeats another server may take to show that its source has a value.

    It is no duration, because a server that was suspended for a while has had no chance to hear from the others.
    """

    def __init__(self, patience: int) -> None:
        self.newest = Update()
        self.is_failing = False
        """Whether our source has failed since its last reading. `PushServerNode.on_source_health` sets it."""
        self._patience = patience
        self._checksum = 0
        """Of `newest`."""
        self._reading: Update | None = None
        self._reading_checksum = 0
        self._is_outnumbered = False
        """Whether our last reading had a lower number than what we or a sink held, and nothing newer has come since."""
        self._others: dict[NodeId, Holding] = {}
        """What each live server holds."""
        self._claim = Holding(0, 0, None)
        """An update that a sink holds and we may lack; of several, the first by `_rank_claim`."""
        self._doubted: Holding | None = None
        self._doubted_beats = 0
        """An update that keeps out the current value, and for how many heartbeats it has done so."""

    def describe(self) -> Holding:
        """Return what our heartbeat says."""
        return Holding(*self.newest.stamp, self._checksum, self._source)

    def on_reading(self, reading: Update) -> bool:
        """Take in a value of our own source. Return whether it is `newest` now."""
        former, self._reading, self.is_failing = self._reading, reading, False
        self._reading_checksum = crc32(reading.value)
        has_changed = former is None or former.value != reading.value
        if has_changed and self.newest.version and reading.value == self.newest.value:
            return False  # our source has caught up with another server's, whose value we have pushed
        update = _renumber(reading, self.newest)
        is_taken = self._take(update)
        self._is_outnumbered = update.stamp < self._find_rival().stamp
        return is_taken

    def on_forwarded(self, update: Update) -> bool:
        """Take in the newest update of another server. Return whether `newest` has changed."""
        if self._reading is not None and not self.is_failing and self._reading.value != update.value:
            update = max(update, _renumber(self._reading, update), key=lambda one: one.stamp)
        return self._take(update)

    def on_server(self, node: NodeId, holding: Holding) -> None:
        self._others[node] = holding

    def on_server_lost(self, node: NodeId) -> None:
        self._others.pop(node, None)

    def on_sink(self, holding: Holding) -> None:
        """Note what a sink holds."""
        is_ahead = holding.stamp > self.newest.stamp
        differs = holding.checksum not in (None, self._checksum) and not self._is_supported(holding)
        # Without a bound, one sink could use up all incarnations.
        bound = INCARNATION_LEAD_MAX + (self._reading or self.newest).published_ns
        if (is_ahead or differs) and holding.incarnation < bound:
            self._claim = max(holding, self._claim, key=self._rank_claim)

    def correct(self) -> bool:
        """At each heartbeat: start the next incarnation, and return true, if a stale update has prevailed too long."""
        rival, current = self._find_rival(), self._find_current()
        is_stale = (self._is_outnumbered and not self.is_failing) or not self._is_supported(rival)
        if current is None or not is_stale:
            self._doubted = None
            return False
        self._doubted_beats = self._doubted_beats + 1 if rival == self._doubted else 0
        self._doubted = rival
        if self._doubted_beats < self._patience:
            return False
        return self._take(current._replace(incarnation=rival.incarnation + 1))

    @property
    def _source(self) -> int | None:
        return None if self._reading is None or self.is_failing else self._reading_checksum

    def _take(self, update: Update) -> bool:
        if update.stamp <= self.newest.stamp:
            return False
        self.newest, self._checksum, self._is_outnumbered = update, crc32(update.value), False
        return True

    def _find_current(self) -> Update | None:
        """Return the value of our source; if that fails, the one that we have from another live source."""
        if self._source is not None:
            return self._reading
        return self.newest if self.newest.version and self._is_supported(self.describe()) else None

    def _find_rival(self) -> Holding:
        """Return the update that our reading has to outnumber to reach all sinks."""
        claim, held = self._claim, Holding(*self.newest.stamp, self._checksum)
        is_variant = claim.stamp == held.stamp and claim.checksum is not None
        return claim if claim.stamp > held.stamp or is_variant else held

    def _rank_claim(self, claim: Holding) -> tuple[bool, tuple[int, int]]:
        """A sink that is stuck with a stale value matters more than one that only has a higher number."""
        return claim.stamp >= self.newest.stamp and not self._is_supported(claim), claim.stamp

    def _is_supported(self, holding: Holding) -> bool:
        """Return whether that value may be the current one of a live source."""
        sources = {self._source, *(other.source for other in self._others.values())}
        return holding.checksum is not None and holding.checksum in sources


def _renumber(reading: Update, known: Update) -> Update:
    """Move a reading into the incarnation of an update that was read before it."""
    if reading.published_ns > known.published_ns and reading.incarnation < known.incarnation:
        return reading._replace(incarnation=known.incarnation)
    return reading
