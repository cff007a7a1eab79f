"""Models the one thread that runs a node's protocol code, so that a node with too many neighbours falls behind.

Messages wait in one queue. Timers do not wait, as the reactor looks at them between messages, but their time delays
the queue. A constant per step keeps a run deterministic, but hides code whose cost grows with the grid. To find such
code, give the world a stopwatch: each step then costs what it took in this process.
"""

from dataclasses import dataclass

RECEIVE_NS = 100_000
"""The driver's CPU time to wake up, and to decrypt, decode and authorise a message."""
SEND_NS = 40_000
"""The driver's CPU time to encode, encrypt and send a message to one receiver."""
STEP_NS = 80_000
"""The CPU time of the protocol code for one message, tick or finished run."""
GREETING_NS = 400_000
"""With keys: the further CPU time for a HELLO or WELCOME, with its certificate and its part of the exchange."""
CONNECT_NS = 1_500_000
"""With keys: the CPU time at each end of a new connection, for the socket and the CURVE handshake."""
COLD_SHARE, COLD_NS_MAX = 10, 500_000
"""Work after a pause finds the CPU's caches cold: it takes longer by a tenth of the pause, up to this time.

`bench/scale.py` prints a real hub's CPU time beside the one that these constants give.
"""


@dataclass(slots=True)
class ProtocolThread:
    """Accounts for the CPU time of one machine's protocol thread."""

    cost_factor: float = 1.0
    """Multiplies all costs."""
    has_keys: bool = False
    """Whether handshakes cost more than other messages."""
    busy_ns: int = 0
    """All CPU time so far."""
    free_at: int = 0
    """When the queue will be empty."""

    def enqueue(self, now: int, handshake_ns: int = 0) -> int:
        """Queue a message that has arrived. Return the time at which its node gets it."""
        starts_at = max(now, self.free_at)
        self._occupy(now, RECEIVE_NS + handshake_ns)
        return starts_at

    def add_step(self, now: int, sent: int, measured_ns: int | None) -> None:
        """Account for a step that sent so many messages."""
        self._occupy(now, (STEP_NS if measured_ns is None else measured_ns) + sent * SEND_NS)

    def _occupy(self, now: int, cost_ns: int) -> None:
        cost_ns += min(max(0, now - self.free_at) // COLD_SHARE, COLD_NS_MAX)
        cost_ns = int(cost_ns * self.cost_factor)
        self.busy_ns += cost_ns
        self.free_at = max(now, self.free_at) + cost_ns
