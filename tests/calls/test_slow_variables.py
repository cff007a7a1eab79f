"""A module variable that takes seconds to compare is named. Reading one `Row` takes a second of a pretended clock."""

from functools import cache
from types import SimpleNamespace

import pytest

from zlb.calls.program.submitter import variable_changes
from zlb.calls.program.submitter.variable_changes import ITEMS_PER_LOOK, Comparison


@pytest.fixture
def events(monkeypatch):
    """The rows that were read, and the warnings, in order."""
    events = []
    monkeypatch.setattr(variable_changes, "time", SimpleNamespace(thread_time=lambda: events.count("row")))
    monkeypatch.setattr(variable_changes, "warn_once", lambda _, text: events.append(text))
    return events


class Row:
    def __init__(self, events, items=0):
        self._events, self._items = events, items

    def __reduce__(self):
        self._events.append("row")
        return list, ([0] * self._items,)


def compare(value):
    Comparison((__name__, "", "ROWS"), value, None, {}, is_recorded=True, is_unseeded=False)


def test_it_is_named_after_two_seconds_and_not_only_at_the_end(events):
    compare([Row(events, ITEMS_PER_LOOK) for _ in range(4)])
    assert events[:2] == ["row", "row"]
    assert f"comparing {__name__}.ROWS" in events[2] and "functools.cache" in events[2]


@pytest.mark.parametrize(("rows", "warnings"), [(1, 0), (2, 1)])
def test_a_variable_with_few_items_is_named_at_the_end_if_it_was_slow(events, rows, warnings):
    compare([Row(events) for _ in range(rows)])
    assert len(events) == rows + warnings


def test_what_a_cached_function_has_loaded_is_not_compared(events):
    load = cache(lambda: Row([]))
    load()._events = events
    compare(load)
    assert not events
