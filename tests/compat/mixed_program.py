"""A user's program, run by one release against a peer of another: mixed_program.py ENDPOINT WORDS_FILE."""

import hashlib
import os
import sys
from dataclasses import dataclass

import numpy as np

import zlb


@dataclass
class Point:
    x: int


class ScriptError(Exception):
    pass


def fail_on_two(n):
    if n == 2:
        raise ScriptError(Point(n))
    return n


def fail_with_public_error():
    raise zlb.JobFailed("public")


@zlb.kernel
def has_length(word: bytes, length: int) -> bool:
    return len(word) == length


@zlb.kernel
def is_multiple(n: int, of: int) -> bool:
    return n % of == 0


def check_calls(grid):
    assert grid.submit(lambda: zlb.__file__).result() != zlb.__file__, "the peer runs the same code"
    assert grid.submit(pow, 2, exp=70).result() == 2**70
    assert list(grid.map(lambda a, b: a * b, range(300), range(300))) == [n * n for n in range(300)]
    assert grid.submit(lambda point: Point(point.x + 1), Point(1)).result() == Point(2)
    for array in (np.arange(5), np.arange(400_000)):  # inside a message, and in pieces
        assert np.array_equal(grid.submit(np.negative, array).result(), -array)

    error = grid.submit(fail_on_two, 2).exception()
    assert type(error) is ScriptError and error.args == (Point(2),), repr(error)
    try:
        list(grid.map(fail_on_two, range(4)))
    except ScriptError:
        pass
    else:
        raise AssertionError("map lost an exception")
    assert isinstance(grid.submit(os._exit, 1).exception(), zlb.WorkerLost)

    assert grid.submit(np.take, grid.put(array), grid.submit(abs, -5)).result() == 5

    # Pickles name the modules that define zlb's public classes.
    assert grid.submit(lambda hit: hit, zlb.Hit(1, b"a")).result() == zlb.Hit(1, b"a")
    error = grid.submit(fail_with_public_error).exception()
    assert type(error) is zlb.JobFailed, repr(error)

    [found] = grid.search("sha256", words=words, digest=hashlib.sha256(b"three").digest()).result()
    assert grid.submit(lambda hit: hit, found).result().word == "three"


def search_with_own_kernels(grid):
    assert [hit.n for hit in grid.search("is_root", range(1000), square=49, until="all").result()] == [7]
    assert [hit.n for hit in grid.search(has_length, words=words, length=5).result()] == [3]
    assert [hit.n for hit in grid.search(is_multiple, range(1, 100), of=40, until="all").result()] == [40, 80]


endpoint, words = sys.argv[1:]
with zlb.Grid(endpoint) as grid:
    check_calls(grid)
    search_with_own_kernels(grid)
    assert grid.map("count_words", ["to be", "or not to be"]).result() == [2, 4]
print("passed")
