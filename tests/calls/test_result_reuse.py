"""Results that become arguments stay on real peers, and give the answers of plain Python."""

import gc
import operator
import pickle
import time
from dataclasses import dataclass

import numpy as np
import pytest

import zlb
from tests.support.separate_peers import start_separate_peers
from tests.support.waiting import wait_until
from zlb.drivers.bus.bus import Bus
from zlb.wire.call_messages import BlobPiece, CallFrame, ReleaseResult
from zlb.wire.function_messages import DataPiece

pytestmark = pytest.mark.slow
SIZE = 400_000


class Link:
    uploaded = released = 0


@pytest.fixture(scope="module")
def grid(tmp_path_factory):
    with (
        start_separate_peers(tmp_path_factory.mktemp("machines"), 2) as peers,
        zlb.Grid(*peers.endpoints, state_dir=peers.state_dir) as grid,
    ):
        wait_until(lambda: grid.count_slots() == 2)
        yield grid


@pytest.fixture
def link(grid, monkeypatch):
    """Counts what this process sends, once the workers of both peers have imported this module."""
    link, send = Link(), Bus.send
    submit_on_both(grid, lambda: draw(0).size, lambda: draw(0).size)

    def count(self, to, message):
        if isinstance(message, BlobPiece | DataPiece):
            link.uploaded += len(message.data if isinstance(message, BlobPiece) else message.content)
        elif isinstance(message, CallFrame):
            link.released += sum(isinstance(item, ReleaseResult) for item in message.items)
        return send(self, to, message)

    monkeypatch.setattr(Bus, "send", count)
    return link


def submit_on_both(grid, *functions):
    """Return finished futures from different peers."""
    while True:
        futures = [grid.submit(lambda make=make: time.sleep(0.05) or make()) for make in functions]
        if len({future.exception() or future.where for future in futures}) == 2:
            return futures


def draw(seed):
    return np.random.default_rng(seed).random(SIZE // 8)


def make_sparse(index):
    array = np.zeros(SIZE, np.uint8)
    array[1 + index] = 1
    return array


def make_model(seed):
    @dataclass
    class Model:
        weights: object

    return Model(draw(seed))


MAKERS = {
    "array": draw,
    "transposed": lambda seed: draw(seed).reshape(100, -1).T,
    "sparse": make_sparse,
    "bytes": lambda seed: draw(seed).tobytes(),
    "sparse bytes": lambda seed: make_sparse(seed).tobytes(),
    "list": lambda seed: draw(seed).tolist(),
    "several parts": lambda seed: {
        "a": draw(seed)[1:],
        "b": draw(seed + 2),
        "text": "x" * SIZE,
        "seed": seed,
    },
    "local class": make_model,
}


def show(value):
    return pickle.dumps(getattr(value, "weights", value), 4)


@pytest.mark.sampled(3)
@pytest.mark.parametrize("kind", MAKERS)
def test_futures_are_not_uploaded(grid, link, kind):
    make = MAKERS[kind]
    first, second = submit_on_both(grid, lambda: make(0), lambda: make(1))
    both = grid.submit(lambda one, *, rest: (one, rest["in"][0]), first, rest={"in": [second]})
    assert list(map(show, both.result())) == [show(first.result()), show(second.result())]
    assert link.uploaded == 0


def test_a_map_over_futures_and_results_that_were_taken_are_not_uploaded(grid, link):
    futures = submit_on_both(grid, lambda: draw(3), lambda: draw(4))
    negated = list(grid.map(operator.neg, futures))
    assert np.array_equal(grid.submit(operator.add, *negated).result(), -draw(3) - draw(4))
    assert link.uploaded == 0


def test_a_dask_graph_uploads_no_chunk(grid, link):
    array = pytest.importorskip("dask.array")
    x = array.random.default_rng(0).random((400, 400), chunks=200)
    assert np.array_equal((x + x.T).compute(scheduler=grid), (x + x.T).compute(scheduler="sync"))
    assert link.uploaded == 0


def test_a_call_that_changes_its_argument_changes_only_its_own(grid, link):
    future = grid.submit(draw, 5)
    for _ in range(2):
        assert grid.submit(lambda array: array.__iadd__(1).sum(), future).result() == (draw(5) + 1).sum()
    assert np.array_equal(future.result(), draw(5)) and link.uploaded == 0


def test_a_call_sees_what_the_program_has_done_to_a_result(grid, link):
    array, items = grid.submit(draw, 6), grid.submit(MAKERS["list"], 6)
    array.result()[1] = -1  # which is not in the sample
    items.result()[:] = [1, 2]
    assert grid.submit(lambda array, items: (array[1], items), array, items).result() == (-1, [1, 2])
    items.result().append(iter(number for number in ()))
    with pytest.raises(TypeError, match="cannot send list to another process: item 2"):
        grid.submit(len, items).result()


def test_a_peer_keeps_a_result_while_the_program_has_its_future_or_its_array(grid, link):
    gc.collect()
    grid.submit(int).result()
    link.released = 0
    array, future = grid.submit(draw, 7).result(), grid.submit(bytes, SIZE)
    future.result()
    grid.submit(int).result()
    assert link.released == 0
    del array, future
    wait_until(lambda: link.released == 2)
