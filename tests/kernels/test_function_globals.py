"""Kernels loop over global sets, fill their own, and store in global lists."""

import pytest

from tests.kernels import text_kernels
from tests.kernels.text_kernels import check_compiled, draw, list_hits, play
from tests.modes.kernels import player
from zlb.kernels.function_kernel import prepare_promptly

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
    check_compiled(body, vectors="scalar")


def test_a_set_has_no_indices():
    assert play("return SPARSE[0] if n else len(list(reversed(SPARSE)))", count=2)["left"] == 0


@pytest.mark.parametrize(
    "body",
    [
        "ROW[-2] = n\nreturn fold((json.dumps({'row': ROW}) + '{2}'.format(*ROW)).encode()) + len(ROW)",
        "GRID[1][0] = n\nreturn GRID[n % 2][n % 4 // 2] + sum(map(sum, GRID))",
        "row, total = GRID[1], 0\nrow[1] = 5\nfor one in row:\n    row[1] = n + one\n    total += one\nreturn total",
    ],
    ids=["spelled", "within a table", "during a loop"],
)
def test_a_private_item_of_a_list_is_compiled(body):
    check_compiled(body, count=9, vectors="scalar")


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
    assert play(body, count=9, vectors="scalar")["left"] == 9


def test_a_job_undoes_the_stores_in_a_list(tmp_path):
    body = "ROW[2] = n\nif str(ROW[2]) == '77':\n    print(n)\n    ROW[3] = n\n    return True"
    puzzle = player.load_puzzle(draw(body), tmp_path)
    list_hits(puzzle.prepare({}), 0, 1)  # fills the cache
    assert list_hits(prepare_promptly(puzzle, {}), 0, 100) == [77]
    assert puzzle.function.__globals__["ROW"] == [7, "id", 0, None]


@pytest.mark.parametrize(
    "body",
    [
        "seen = {n}\nalias = seen\nwhile (n := n * 7 % 300) not in seen:\n    alias.add(n)\nreturn len(seen)",
        "first = {str(n * k % 13) for k in range(9)}\ncopy = set(first)\n"
        "copy.add('1')\nreturn len(first) + 20 * len(copy)",
        "seen = set()\nif n % 3:\n    seen.add(n % 5)\nreturn bool(seen) + 2 * (seen <= {1, 2})",
    ],
    ids=["alias", "copy", "operator"],
)
def test_sets_that_change_are_compiled(body):
    check_compiled(body, count=20, vectors="scalar")


@pytest.mark.parametrize(
    "body",
    [
        "ODD.add('1')",
        "seen = set()\nseen.add([n])",
        "seen = {n + 200, 5}\nn = next(iter(seen))",
        "{n + 200}.members",
    ],
    ids=["global", "unhashable", "order", "attribute"],
)
def test_python_keeps_its_rules_for_sets(body):
    play(f"{body}\nreturn n + 1", count=3, vectors="scalar")
