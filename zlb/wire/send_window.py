"""Sizes the window of a bulk lane from measured bandwidth and delay.

Whatever is in flight beyond bandwidth x delay sits in a queue, ahead of the next control message. The window therefore
aims at a full link plus `BULK_QUEUE_NS` of queue. Each acknowledgement gives a bandwidth sample: the bytes that were in
flight when its fragment was sent, divided by that fragment's round trip.
"""

from zlb.core import limits
from zlb.core.limits import BULK_QUEUE_NS, BULK_WINDOW_BYTES_MAX, BULK_WINDOW_BYTES_MIN, MS, SECOND

FRAGMENTS_PER_WINDOW = 4
FRAGMENT_BYTES_MIN = 1024
DELAY_GAIN = 1.25
"""Headroom over the base round trip, so that the window also grows on links with a long delay."""
BASE_RTT_NS_MAX = SECOND
"""A longer round trip is a queue, even over a satellite."""
BASE_RTT_AGE_NS = 10 * SECOND
NEAR_WINDOW_BYTES, BYTES_PER_NS_MAX = FRAGMENTS_PER_WINDOW * limits.BULK_DATA_BYTES_MAX, 1
"""Bound the window of a short, fast link, where a longer queue only costs page faults and cache misses."""
DISTANT_NS = 10 * MS
GROWTH_NEAR, GROWTH_DISTANT = 4, 8
"""Greatest growth per round trip. A traffic shaper's burst allowance looks like a fast link, hence the bound."""


class SendWindow:
    """`size` is the number of unacknowledged bytes at which the sender pauses."""

    def __init__(self, rivals: int = 0) -> None:
        """`rivals` is the number of busy lanes that may share the uplink."""
        self.size = max(limits.BULK_WINDOW_BYTES_FIRST // (1 + rivals) ** 2, BULK_WINDOW_BYTES_MIN)
        self._base_rtt_ns = BASE_RTT_NS_MAX
        self._base_rtt_at = 0
        self._has_queued = False

    @property
    def fragment_bytes(self) -> int:
        """The greatest length of the next fragment."""
        return max(self.size // FRAGMENTS_PER_WINDOW, FRAGMENT_BYTES_MIN)

    def on_ack(self, now: int, rtt_ns: int, in_flight: int) -> None:
        """Take a sample from a fragment that brought the unacknowledged bytes to `in_flight` when it was sent."""
        # A delay that persists with the smallest window is not ours: the route has changed, or others fill the queue.
        is_outdated = self.size == BULK_WINDOW_BYTES_MIN and now - self._base_rtt_at > BASE_RTT_AGE_NS
        if rtt_ns <= self._base_rtt_ns or (is_outdated and in_flight < 2 * self.size):
            self._base_rtt_ns, self._base_rtt_at = min(rtt_ns, BASE_RTT_NS_MAX), now
        queued_ns = rtt_ns - self._base_rtt_ns
        target = in_flight * (DELAY_GAIN * self._base_rtt_ns + BULK_QUEUE_NS) / max(rtt_ns, 1)
        self._has_queued |= queued_ns > BULK_QUEUE_NS
        if not self._has_queued:
            # At first, windows leave in bursts, whose spread reveals the bandwidth sooner.
            target = max(target, in_flight * BULK_QUEUE_NS / max(queued_ns, 1))
        if target > self.size:
            growth = GROWTH_DISTANT if self._base_rtt_ns > DISTANT_NS else GROWTH_NEAR
            ceiling = min(NEAR_WINDOW_BYTES + self._base_rtt_ns * BYTES_PER_NS_MAX, BULK_WINDOW_BYTES_MAX)
            self.size = min(max(self.size, min(int(target), growth * in_flight)), ceiling)
        elif queued_ns > BULK_QUEUE_NS:
            # Without a queue, a low sample only means that there was little to send.
            self.size = max(int(target), BULK_WINDOW_BYTES_MIN)
