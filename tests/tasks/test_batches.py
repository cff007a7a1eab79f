"""What a worker makes of a batch. Real peers are in `test_requests.py`."""

from functools import wraps

import numpy as np
import pytest

import zlb
from zlb.calls import named_tasks
from zlb.calls.named_tasks import TaskKernel, pack_columns
from zlb.calls.packing.task_values import read_result
from zlb.calls.task_batches import check_defaults
from zlb.core.work import Ending
from zlb.tasks.requests import payloads
from zlb.tasks.requests.payloads import answer_batch, pack_arguments


@zlb.task(batch=8)
def make_zeros(sizes):
    return [bytes(size) if size >= 0 else ValueError("negative") for size in sizes]


def ask(size):
    return pack_arguments("make_zeros", [size], {})


def test_results_beyond_the_limit_of_a_batch_fail_singly(monkeypatch):
    monkeypatch.setattr(payloads, "REQUEST_BATCH_BYTES_MAX", 2_500)
    answers = answer_batch("make_zeros", make_zeros, [ask(1_000), ask(1_000), ask(1_000), ask(1)])
    assert [ending is Ending.RETURNED for ending, _ in answers] == [True, True, False, True]
    assert b"lower its batch=" in answers[2][1]


@pytest.mark.parametrize("value", [b"\x91" * 5_000 + b"\x01", b"\xa1\xff"], ids=["deep", "bad text"])
def test_unreadable_arguments_fail_only_their_request(value):
    answers = answer_batch("make_zeros", make_zeros, [ask(1), b"\x92\x91" + value + b"\x80", ask(2)])
    assert [ending for ending, _ in answers] == [Ending.RETURNED, Ending.RAISED, Ending.RETURNED]


def test_named_calls_pass_lists_of_one(monkeypatch):
    monkeypatch.setattr(named_tasks, "load_task", lambda name: make_zeros)
    search = TaskKernel("make_zeros").prepare(pack_columns([[2, -1]], {}))
    results = [read_result(hit.digest) for hit in search.search(0, 2, (0,), 2).hits]
    assert results == [(bytes(2), ""), (None, "ValueError: negative")]


@pytest.mark.parametrize(
    ("function", "name"),
    [
        (lambda texts, lang=None, upper=False: [], "upper"),
        (wraps(lambda texts, top=3: [])(lambda *args: []), "top"),
        (lambda texts, *, lang="en": [], "lang"),
        (lambda xs, scale=np.ones(2): [], "scale"),  # noqa: B008 - it has no truth value
    ],
)
def test_a_default_other_than_none_is_refused(function, name):
    function.__name__ = "refused"
    with pytest.raises(TypeError, match=f"Declare {name}=None,"):
        zlb.task(batch=2)(function)


def test_none_is_a_valid_default():
    check_defaults(lambda texts, lang=None, *more, key=None, **rest: [])
    check_defaults(wraps(max)(lambda *args: []))
