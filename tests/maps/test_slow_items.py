"""How far an ordered map goes on while the result that is wanted next is missing."""

from unittest.mock import Mock

import pytest

from zlb.calls.client.map_delivery import MapDelivery
from zlb.maps import map_buffer
from zlb.maps.input_reader import MapInput


def count_calls(items, buffersize=None, result=b"", slow=0):
    """Return how many calls start if nobody takes results, and call number `slow` never ends."""
    sizer = map_buffer.BatchSizer(1, is_alone=False)
    buffer = map_buffer.MapBuffer(
        MapInput((items,), "f", None), Mock(), buffersize, True, Mock(), Mock(), sizer
    )
    started = 0
    buffer.read(0, None)
    while rows := buffer.take(slots=2):
        started += 1
        if rows.first != slow:
            buffer.deliver(rows.first, MapDelivery(1, result))
        buffer.read(0, None)
    return started


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(map_buffer, "MAP_READ_AHEAD", 8)
    monkeypatch.setattr(map_buffer, "memory_here", lambda: 200_000 / map_buffer.RESULTS_SHARE)


def test_the_other_calls_overtake_a_slow_one():
    assert count_calls(range(100)) == 100


def test_they_stop_when_their_results_fill_the_memory():
    assert count_calls(range(100), result=bytes(10_000)) < 30
    assert count_calls(range(1000)) < 250


def test_a_buffersize_an_endless_input_or_a_slow_consumer_still_limit_the_calls():
    assert count_calls(range(100), buffersize=8) == 8
    assert count_calls(n for n in range(100)) == 8
    assert count_calls(range(100), slow=None) == 8
