"""Which values of a call are searched for outside paths."""

import operator
from functools import partial, wraps
from types import MethodType

import pytest

from zlb.calls.worker.call_values import list_call_values


def read(name, folder="/images", *, model="/model"):
    raise AssertionError("it must not run")


@pytest.mark.parametrize(
    ("function", "arguments", "values"),
    [
        (read, ["a"], {"a", "/images", "/model"}),
        (partial(read, "a", model="c"), ["b"], {"a", "b", "c"}),
        (MethodType(read, "a"), ["b"], {"a", "b", "/model"}),
        (wraps(read)(lambda *_: None), ["a"], {"a", "/images", "/model"}),
    ],
)
def test_defaults_count_unless_they_are_overridden(function, arguments, values):
    assert set(list_call_values(function, arguments, {})) == values


@pytest.mark.slow
def test_each_call_of_a_joblib_batch_counts():
    parallel = pytest.importorskip("joblib.parallel")
    batch = parallel.BatchedCalls([(len, ("a",), {}), (read, ("b",), {"folder": "c"})], (None, None))
    assert set(list_call_values(operator.call, [batch], {})) == {"a", "b", "c", "/model"}
