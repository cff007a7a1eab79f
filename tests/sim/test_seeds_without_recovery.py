"""Seeds without faults that need recovery are not rare. For them `grid.run` demands that nothing is leased twice, which
is how it sees broken promises that recovery would mend.
"""

from tests.sim_harness.fault_mixes import (
    draw_faults,
    need_no_recovery,
)


def test_seeds_that_need_no_recovery_are_not_rare() -> None:
    assert sum(need_no_recovery(draw_faults(seed)) for seed in range(300)) > 40
