"""Starts of a node are told apart by a number that grows, whatever its clock says."""

from pathlib import Path

import pytest

from zlb.core.errors import ZlbError
from zlb.tracker import run_tracker as module
from zlb.tracker.run_tracker import next_incarnation


class Clock:
    now = 1000

    def time_ns(self) -> int:
        return self.now


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    monkeypatch.setattr(module, "time", clock)
    return clock


def test_it_is_the_clock_but_more_than_last_time(tmp_path: Path, clock: Clock) -> None:
    assert next_incarnation(tmp_path) == 1000
    clock.now = 10  # an hour back, say
    assert [next_incarnation(tmp_path) for _ in range(2)] == [1001, 1002]
    clock.now = 5000
    assert next_incarnation(tmp_path) == 5000


def test_a_damaged_file_counts_as_none(tmp_path: Path, clock: Clock) -> None:
    (tmp_path / "incarnation").write_text("?")
    assert [next_incarnation(tmp_path) for _ in range(2)] == [1000, 1001]


def test_what_cannot_be_kept_is_told(tmp_path: Path, clock: Clock) -> None:
    with pytest.raises(ZlbError, match="incarnation: No such file"):
        next_incarnation(tmp_path / "missing")
