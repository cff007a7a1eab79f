"""Draws when volunteers' machines are available, with the distributions that were measured for SETI@home."""

import math
import random
from collections.abc import Iterator
from dataclasses import dataclass

HOUR_NS = 3_600_000_000_000
SHORTEST_NS = 1_000_000
"""The shortest stay or absence: if a shorter one is drawn, it takes a millisecond."""


@dataclass(frozen=True, slots=True)
class Churn:
    """Random stays and absences of a machine. Stays are Weibull, absences lognormal; all in hours, times `scale`.

    The defaults were fitted to traces of SETI@home (Javadi, Kondo, Vincent and Anderson 2011); the simulator ComBoS
    uses them, too. Stays have a mean of 10.35 h and a median of 1.17 h, absences 11.0 h and 0.56 h.
    """

    up_shape: float = 0.393
    up_scale_h: float = 2.964
    down_mu: float = -0.586
    down_sigma: float = 2.444
    scale: float = 1.0
    """A factor for all times. It does not change the availability."""

    def up_ns(self, rng: random.Random) -> int:
        """Draw how long a machine stays."""
        return max(SHORTEST_NS, self._ns(rng.weibullvariate(self.up_scale_h, self.up_shape)))

    def down_ns(self, rng: random.Random) -> int:
        """Draw how long a machine is away."""
        return max(SHORTEST_NS, self._ns(rng.lognormvariate(self.down_mu, self.down_sigma)))

    @property
    def availability(self) -> float:
        """The share of machines that are there at any time: mean stay over mean stay plus mean absence."""
        up_h = self.up_scale_h * math.gamma(1 + 1 / self.up_shape)
        down_h = math.exp(self.down_mu + self.down_sigma**2 / 2)
        return up_h / (up_h + down_h)

    def stays(self, rng: random.Random, fresh: bool = False) -> Iterator[tuple[int, int]]:
        """Yield the begin and the end of each stay of one machine, in ns, without end.

        At time 0 the machine may be in the middle of a stay or an absence; if `fresh`, it has just come. As a random
        time is more often in a long stay or absence than in a short one, the first is drawn with its length as the
        weight.
        """
        at, to = 0, -1
        if fresh:
            to = self.up_ns(rng)
        elif rng.random() < self.availability:
            longer = rng.gammavariate(1 + 1 / self.up_shape, 1.0) ** (1 / self.up_shape)
            to = self._ns(rng.random() * longer * self.up_scale_h)
        else:
            longer = rng.lognormvariate(self.down_mu + self.down_sigma**2, self.down_sigma)
            at = self._ns(rng.random() * longer)
        while True:
            to = max(at + SHORTEST_NS, to) if to >= 0 else at + self.up_ns(rng)
            yield at, to
            at, to = to + self.down_ns(rng), -1

    def _ns(self, hours: float) -> int:
        return int(hours * self.scale * HOUR_NS)


SETI = Churn()
IN_MINUTES = Churn(scale=1 / 60)
"""The same, but with a minute for each hour, so that many machines come and go within a short simulation."""
