"""Outlines notice the usual changes to a variable, without calling its methods."""

import sys
from collections import deque
from types import SimpleNamespace

import numpy as np
import pytest

from zlb.calls.program.common.outlines import is_change_lost, outline_variable


class Guarded(dict):
    items = __iter__ = __len__ = None


class Proxy:
    __dict__ = property(lambda _: 1 / 0)


@pytest.mark.parametrize(
    ("make", "change"),
    [
        (lambda: {"a": -1}, "value['a'] = -2"),
        (lambda: {"a": 1}, "value.clear()"),
        (lambda: {"a": ([],)}, "value['a'][0].append(value)"),
        (lambda: {"a"}, "value.add('b')"),
        (lambda: set(range(1000)), "value.add('b')"),
        (lambda: deque(range(1000)), "value.append(1)"),
        (lambda: SimpleNamespace(model=None), "value.model = object()"),
        (lambda: np.zeros((1000, 2)).T, "value += 1"),
        (list, "value.append(Proxy())"),
        (Guarded, "value['a'] = 1"),
    ],
)
def test_a_change_is_lost_only_if_the_replacement_lacks_it(make, change, monkeypatch):
    module = SimpleNamespace(value=make(), fresh=make(), Proxy=Proxy)
    monkeypatch.setitem(sys.modules, "outlined", module)
    original = outline_variable(("outlined", "", "value"))
    exec(change, vars(module))
    changed, fresh = (outline_variable(("outlined", "", name)) for name in ("value", "fresh"))
    assert fresh == original
    assert is_change_lost(original, changed, fresh)
    assert not is_change_lost(original, changed, changed)
    assert not is_change_lost(original, original, changed)
