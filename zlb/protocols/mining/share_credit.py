"""Decides what a Stratum share is worth when the hardware may have a minimum difficulty.

A share of difficulty D stands for D * 2^32 hashes only if the miner reports every hash that meets D. Many ASICs cannot:
a Bitaxe's chip reports nothing below 256, whatever it is told. Credited at a lower difficulty, it would get a fraction
of its due. So a job has two difficulties. The miner is told the lower one, so that it misses no block, and only shares
that meet the higher one earn credit, at that value.

Any credit difficulty at or above the hardware's minimum gives the right credit on average, provided that it is fixed
before the job is hashed. A miner therefore gains nothing by a false suggestion or by withholding easy shares.
"""

import math
from collections import deque

CHANCE_MAX = 1e-4
"""How unlikely the absence of easy shares must be. A wrong conclusion only adds variance, and fades."""
SHARES_CONSIDERED = 64


class CreditFloor:
    def __init__(self) -> None:
        self.suggested = 0.0
        """By the miner. It counts until an easier share disproves it. `MinerSession` sets it."""
        self._easiest = math.inf
        """Of all shares so far. The hardware's minimum cannot be higher."""
        self._asked: deque[float] = deque(maxlen=SHARES_CONSIDERED)
        self._has_minimum = False

    @property
    def difficulty(self) -> float:
        return self._easiest if self._has_minimum else min(self.suggested, self._easiest)

    def add_share(self, asked: float, achieved: float) -> None:
        """Without a minimum, a share for difficulty `asked` also meets a higher D with probability asked / D."""
        self._easiest = min(self._easiest, achieved)
        self._asked.append(asked)
        chance = math.prod(min(1.0, difficulty / self._easiest) for difficulty in self._asked)
        self._has_minimum |= chance < CHANCE_MAX
