"""Kernels loop over global sets, and store in global lists."""

import pytest

from tests.kernels import text_kernels
from tests.kernels.text_kernels import check_compiled, play

pytestmark = pytest.mark.slow
compiled = text_kernels.compiled


def test_a_loop_over_a_set_has_the_order_of_this_process():
    body = """
    total = next(iter(SPARSE)) + (n in SPARSE)
    for (at, word), number in zip(enumerate(ODD), SPARSE):
        total = total * 7 + at * int(word) + number
    for word in KNOWN:
        if int(word) > n * n:
            return total + int(word)
    """
    check_compiled(body, vectors="scalar", outside="SPARSE = frozenset({64, 3, 1025, 8, 17})")


def test_a_set_has_no_indices():
    assert (
        play("return SPARSE[0] if n else len(list(reversed(SPARSE)))", count=2, outside="SPARSE = {1, 2}")[
            "left"
        ]
        == 0
    )


LISTS = """
ROW, GRID = [7, "text", 0, None], [[1, 2], [3, 4]]
def reset_state():
    ROW[:], GRID[1][:] = [7, "text", 0, None], [3, 4]
def read_state():
    return repr((ROW, GRID))
"""


@pytest.mark.parametrize(
    "body",
    [
        "ROW[-2] = n\nreturn fold(json.dumps({'row': ROW}).encode()) + len(ROW)",
        "GRID[1][0] = n\nreturn GRID[n % 2][n % 4 // 2] + sum(map(sum, GRID))",
        "row, total = GRID[1], 0\nrow[1] = 5\nfor one in row:\n    row[1] = n + one\n    total += one\nreturn total",
    ],
    ids=["spelled", "within a table", "during a loop"],
)
def test_a_private_item_of_a_list_is_compiled(body):
    check_compiled(body, count=9, vectors="scalar", outside=LISTS)


@pytest.mark.parametrize(
    "body",
    [
        "ROW[0] = n\nreturn n",
        "GRID[1][n % 2] = n\nreturn GRID[1][n % 2]",
        "ROW[0] = n\nROW.reverse()\nreturn ROW[3]",
    ],
    ids=["output", "varying index", "method"],
)
def test_python_performs_other_changes_of_a_list(body):
    assert play(body, count=9, vectors="scalar", outside=LISTS)["left"] == 9
