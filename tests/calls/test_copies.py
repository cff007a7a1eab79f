"""Where a copy of a value would differ from the original, calls get plain Python's answer, or they fail."""

import mmap
import multiprocessing
import pickle
import random
import sys
from types import SimpleNamespace

import numpy as np
import pytest

import zlb
from zlb.calls.exchange.pickling import dump_by_name
from zlb.calls.packing.pickled_calls import pack_function

MISSING = object()


@pytest.fixture(autouse=True)
def start_afresh(monkeypatch, tmp_path):
    monkeypatch.setattr("zlb.workspace.warned._warned", set())
    monkeypatch.chdir(tmp_path)


class Diverged(Exception):
    def __init__(self, step):
        super().__init__(f"bad {step}")


def test_a_sentinel_is_copied_where_its_variable_holds_something_else(monkeypatch):
    packed = dump_by_name(MISSING)
    assert pickle.loads(packed) is MISSING
    monkeypatch.setitem(globals(), "MISSING", None)
    assert type(pickle.loads(packed)) is object
    monkeypatch.delitem(sys.modules, __name__)
    assert type(pickle.loads(packed)) is object


def test_an_exception_keeps_its_message_without_cloudpickle():
    assert str(pickle.loads(dump_by_name([Diverged(1)]))[0]) == "bad 1"


@pytest.mark.parametrize(
    ("expression", "warns"),
    [
        ("globals().get(x)", True),
        ("x in globals()", True),
        ("[name for name in globals()]", True),
        ("hasattr(sys.modules[__name__], x)", True),
        ("x.__subclasses__()", True),
        ("globals().update(x)", False),
        ("x in sys.modules", False),
    ],
)
def test_a_function_that_searches_its_script_causes_a_warning(expression, warns, caplog):
    pack_function(eval(f"lambda x: {expression}", {"__name__": "__main__", "sys": sys}))
    assert ("gets only the globals" in caplog.text) == warns


@pytest.fixture(scope="module")
def grid():
    with zlb.Grid(2) as grid:
        yield grid


def fill(array):
    array[0] = 1


@pytest.mark.slow
@pytest.mark.parametrize(
    "send",
    [
        lambda grid, array: grid.submit(lambda box: fill(box["out"][0]), {"out": [array[::2]]}),
        lambda grid, array: grid.submit(lambda box: fill(box.out), SimpleNamespace(out=np.asarray(array))),
        lambda grid, array: grid.submit(lambda: fill(array)),
    ],
    ids=["container", "view in an object", "closure"],
)
@pytest.mark.parametrize(
    "allocate",
    [
        lambda: np.memmap("out", mode="w+", shape=3),
        lambda: np.frombuffer(multiprocessing.RawArray("d", 3)),
        lambda: np.frombuffer(mmap.mmap(-1, 24)),
    ],
    ids=["memmap", "RawArray", "mmap"],
)
def test_a_write_to_shared_memory_fails_instead_of_being_lost(grid, send, allocate):
    array = allocate()
    with pytest.raises(ValueError, match=r"(?s)read-only.*return the values"):
        send(grid, array).result()
    assert send(grid, array.copy()).result() is None
    array[:] = 2
    assert grid.submit(np.sum, array).result() == 6


GENERATORS = [random.Random, np.random.default_rng, np.random.RandomState]
SHARING = {
    "global of a map": lambda grid, rng: list(grid.map(lambda _: rng.random(), range(2))),
    "global of calls": lambda grid, rng: [grid.submit(lambda: +rng.random()).result() for _ in range(2)],
    "items": lambda grid, rng: list(grid.map(lambda one: one.random(), [rng] * 2, chunksize=1)),
    "arguments": lambda grid, rng: [
        grid.submit(lambda box: box.rng.random(), box=SimpleNamespace(rng=rng)).result() for _ in range(2)
    ],
}


@pytest.mark.slow
@pytest.mark.parametrize("make", GENERATORS)
@pytest.mark.parametrize("way", SHARING)
def test_calls_that_would_draw_the_same_numbers_fail(grid, make, way):
    with pytest.raises(zlb.JobFailed, match=r"same random numbers.*own seed"):
        SHARING[way](grid, make(0))


@pytest.mark.slow
def test_workers_that_would_draw_the_same_numbers_from_a_shared_object_fail():
    with zlb.Grid(1, max_tasks_per_child=2) as grid:
        handle = grid.put((random.Random(1), bytes(1 << 20)))
        loop = random.Random(1)
        for _ in range(2):
            assert grid.submit(lambda pair: pair[0].random(), handle).result() == loop.random()
        with pytest.raises(zlb.JobFailed, match="same random numbers"):
            grid.submit(lambda pair: pair[0].random(), handle).result()


@pytest.mark.slow
@pytest.mark.parametrize("make", GENERATORS)
def test_generators_that_are_used_as_in_a_loop_give_its_numbers(grid, make):
    def draw(one):
        return one.random()

    rng = make(0)
    assert list(grid.map(lambda n: rng and n, range(3))) == [0, 1, 2]
    assert [grid.submit(draw, make(0)).result() for _ in range(3)] == [make(0).random()] * 3
    for _ in range(2):
        assert grid.submit(draw, rng).result() == rng.random()


class Walk:
    def advance(self, rng):
        return rng.random()


@pytest.mark.slow
@pytest.mark.parametrize(
    "draw",
    [
        lambda rng, args: args.seed + rng.random(),
        lambda rng, _: Walk().advance(rng),
        lambda rng, _: random.Random().seed(1) or rng.random(),
    ],
    ids=["attribute", "own method", "other generator"],
)
def test_only_seeding_the_generator_itself_counts(grid, draw):
    rng = random.Random(0)
    with pytest.raises(zlb.JobFailed, match="same random numbers"):
        list(grid.map(lambda args: draw(rng, args), [SimpleNamespace(seed=1)] * 2))


@pytest.mark.slow
def test_calls_may_set_the_state_of_a_shared_numpy_generator(grid):
    def assign(number):
        rng.bit_generator.state = np.random.PCG64(number).state
        return rng.random()

    rng = np.random.default_rng(0)
    assert list(grid.map(assign, range(3))) == [np.random.default_rng(number).random() for number in range(3)]
    assert (
        len(set(grid.map(lambda number: rng.bit_generator.advance(9 * number) and rng.random(), range(3))))
        == 3
    )


def seed_with(rng, number):
    rng.seed(number)


@pytest.mark.slow
@pytest.mark.parametrize("make", [random.Random, np.random.RandomState])
def test_calls_may_seed_a_shared_generator_also_in_another_function(grid, make):
    rng = make(0)
    wanted = [make(number).random() for number in range(4)]
    assert list(grid.map(lambda number: seed_with(rng, number) or rng.random(), range(4))) == wanted
    assert list(grid.map(lambda one, n: one.seed(n) or one.random(), [rng] * 4, range(4))) == wanted
