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
