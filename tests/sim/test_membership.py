"""Peers that know one other peer each become one grid, and stay one."""

import pytest

from zlb.core.limits import PEERS_DIALLED_MAX, SECOND
from zlb.sim.scenarios.membership import MembershipSimulation

EACH_KNOWS_THE_NEXT = [[number + 1] for number in range(15)] + [[]]
ALL_KNOW_ONE = [[]] + [[0]] * 15
FEW = 6
"""Links that each peer aims for, so that a small grid is no full mesh."""


def count_links(grid):
    """Return the number of links of each peer."""
    return [len(grid.links_of(name)) for name in grid.names]


def find_parts(grid):
    """Return the connected components of the grid, the largest first."""
    left, parts = set(grid.names), []
    for first in grid.names:
        if first not in left:
            continue
        part, edge = {first}, [first]
        while edge:
            new = set(grid.links_of(edge.pop())) - part
            part |= new
            edge += new
        left -= part
        parts.append(part)
    return sorted(parts, key=len, reverse=True)


@pytest.mark.parametrize("known", [EACH_KNOWS_THE_NEXT, ALL_KNOW_ONE])
def test_up_to_16_peers_are_all_linked_with_each_other(known: list[list[int]]) -> None:
    grid = MembershipSimulation(known)
    grid.run(15)
    assert count_links(grid) == [15] * 16


def test_a_hundred_that_join_at_once_are_one_grid_and_nobody_dials_without_bound() -> None:
    grid = MembershipSimulation([[], *([0] for _ in range(99))])
    grid.run(3)
    assert len(find_parts(grid)) == 1
    first, *others = count_links(grid)
    assert first == 99, "all were told its address, and keep the link"
    assert min(others) >= 15 and max(others) <= 2 * PEERS_DIALLED_MAX and sum(others) / 99 < 25


def test_halves_that_could_not_reach_each_other_become_one_grid_again() -> None:
    grid = MembershipSimulation([[], *([number // 2] for number in range(1, 20))], FEW)
    grid.run(10)
    half = grid.names[::2]
    grid.separate(half)
    grid.run(30)
    assert {len(part) for part in find_parts(grid)} == {10}
    grid.separate(())
    grid.run(20)
    assert len(find_parts(grid)) == 1


def test_a_grid_survives_the_sudden_death_of_most_of_its_peers() -> None:
    grid = MembershipSimulation([[], *([0] for _ in range(39))], FEW)
    grid.run(10)
    for name in grid.names[:25]:  # also the one that all of them named
        machine = grid.world.machines[name]
        machine.returns = False
        grid.world.crash(machine)
    grid.run(30)
    assert len(find_parts(grid)[0]) == 15


def test_a_peer_that_slept_accuses_nobody_and_is_a_member_again() -> None:
    grid = MembershipSimulation([[], *([0] for _ in range(7))])
    grid.run(10.5)
    sleeper = grid.names[3]
    grid.world.machines[sleeper].paused_until = grid.world.now + 20 * SECOND
    grid.separate([sleeper])  # what is sent to a laptop that sleeps is lost
    grid.run(20.01)
    grid.separate(())
    assert set(grid.accusers) == {*grid.names} - {sleeper}
    grid.run(30)  # a neighbour that has just dialled it in vain for the second time waits up to 29 s
    assert count_links(grid) == [7] * 8 and grid.accusers[sleeper] == 0


def test_a_grid_that_has_grown_fast_sheds_its_surplus_links() -> None:
    grid = MembershipSimulation([[], *([0] for _ in range(29))], FEW)
    grid.run(80)
    _, *others = count_links(grid)
    assert sum(others) / len(others) <= FEW + 1.5 and len(find_parts(grid)) == 1
