"""The picture of a job's range."""

from zlb.core.limits import MAP_CELLS
from zlb.protocols.search.coordinator.range_map import DONE, FLAG_BITS, LEASED, REDONE, RangeMap

NUMBERS = {"a": 1, "b": 2}
A, B = 1 << FLAG_BITS, 2 << FLAG_BITS


def test_spans_are_laid_end_to_end_and_redone_cells_change_owner():
    picture = RangeMap([(10, 12), (100, 103)])
    picture.add_done("a", [(10, 12), (100, 101)])
    picture.add_redone([(100, 101)])
    picture.add_done("b", [(100, 101)])
    cells = picture.draw([(10, 12), (100, 101)], [("b", (101, 102))], NUMBERS)
    assert cells == (A | DONE, A | DONE, B | DONE | REDONE, B | LEASED, 0)


def test_a_huge_job_zooms_out_and_the_majority_keeps_a_cell():
    picture = RangeMap([(0, 2**64)])
    size = picture.cell_size
    picture.add_done("a", [(0, size)])
    picture.add_done("b", [(size, 3 * size)])
    assert picture.draw([(0, 3 * size)], [], NUMBERS)[:4] == (A | DONE, B | DONE, B | DONE, 0)
    cells = picture.draw([(0, 3 * size)], [("a", (2**64 - 1, 2**64))], NUMBERS)
    assert cells == (B | DONE, *[0] * (MAP_CELLS - 2), A | LEASED)
