"""A search kernel of your own: integers that take many steps to reach 1, each step n/2 if n is even, else 3n + 1."""

import zlb
from zlb.drivers.temporary_state import temporary_state


@zlb.kernel
def long_orbit(n: int, steps: int) -> int:
    """Hits are the integers for which this is not 0."""
    count = 0
    while n > 1:
        n, count = (3 * n + 1 if n & 1 else n >> 1), count + 1
    return count if count >= steps else 0


with temporary_state(), zlb.Grid() as grid:  # without temporary_state(), it uses your grid
    for hit in grid.search(long_orbit, range(10**6), steps=500, until="all").result():
        print(hit.n, int.from_bytes(hit.digest), sep="\t")
