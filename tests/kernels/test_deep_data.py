"""A kernel's data may be deeper than Python's stack."""

import sys

import pytest

import zlb
from zlb.kernels.copies.variable_digests import VariableDigests


class Link:
    def __init__(self, number, following):
        self.number, self.following = number, following


def make_chain(last):
    chain = Link(last, None)
    for number in range(10 * sys.getrecursionlimit()):
        chain = Link(number, [{"next": chain}])
    return chain


def test_a_digest_reaches_the_end_of_a_long_chain():
    digests = [VariableDigests(lambda name: name == __name__).digest(make_chain(last)) for last in (1, 1, 2)]
    assert digests[0] == digests[1] != digests[2]


@pytest.mark.slow
def test_a_kernel_that_holds_a_long_chain_is_searched():
    chain = make_chain(0)

    @zlb.kernel
    def divides(n):
        return chain.number % (n + 1) == 0

    with zlb.Grid(1) as grid:
        hits = grid.search(divides, range(100), until="all").result()
    assert [hit.n for hit in hits] == [n for n in range(100) if divides(n)]
