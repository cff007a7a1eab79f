"""Variable difficulty: keeps a Stratum miner of any speed near one share per `SHARE_NS`."""

from decimal import ROUND_DOWN, Context

from zlb.core.limits import SECOND

SHARE_NS = 5 * SECOND
RETARGET_SHARES, RETARGET_NS = 16, 60 * SECOND
"""The rate is estimated after this many shares or this much time, whichever comes first."""
TOLERANCE = 2.0
"""A smaller deviation is usually chance."""
RISE_MAX = 256.0
DIFFICULTY_MIN, DIFFICULTY_MAX = 2.0**-16, 2.0**48
"""From a microcontroller to more than the whole network."""
EASING_MAX = 256
"""Following an easy network may multiply a miner's shares by this much, to about 50 per second."""
_THREE_DIGITS = Context(prec=3, rounding=ROUND_DOWN)


class Vardiff:
    """No job's difficulty is below `minimum`, even if blocks are then missed."""

    def __init__(self, now: int, difficulty: float, minimum: float = 0.0) -> None:
        self.difficulty, self._minimum = max(difficulty, minimum), minimum
        self.network_difficulty = DIFFICULTY_MAX
        self._floor = min(difficulty, DIFFICULTY_MIN)
        self._since, self._shares = now, 0.0

    @property
    def job_difficulty(self) -> float:
        """Lowered towards the network's, since a miner does not submit blocks that miss its difficulty.

        Not on regtest, where every second hash is a block.
        """
        if not DIFFICULTY_MIN <= self.network_difficulty < self.difficulty:
            return self.difficulty
        eased = _THREE_DIGITS.create_decimal(max(self.network_difficulty, self.difficulty / EASING_MAX))
        return max(float(eased), self._minimum)

    def add_share(self, difficulty: float) -> None:
        self._shares += difficulty / self.job_difficulty

    def set(self, now: int, difficulty: float) -> None:
        """Round to three digits, so that the miner parses exactly the number that its shares are checked with."""
        self.difficulty = max(
            float(f"{max(self._floor, min(difficulty, DIFFICULTY_MAX)):.3g}"), self._minimum
        )
        self._since, self._shares = now, 0.0

    def retarget(self, now: int) -> None:
        elapsed_ns = max(now - self._since, 1)
        if self._shares >= RETARGET_SHARES or elapsed_ns >= RETARGET_NS:
            shares = max(self._shares, 1) * self.job_difficulty / self.difficulty
            factor = min(shares * SHARE_NS / elapsed_ns, RISE_MAX)
            self.set(now, self.difficulty * (1 if 1 / TOLERANCE < factor < TOLERANCE else factor))
