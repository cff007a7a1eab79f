"""A failure that the program never retrieves is logged: the first exception, and the count."""

import gc
import subprocess
import sys
import textwrap
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

import zlb
from zlb.calls import unread_failures


@pytest.fixture
def list_errors(caplog):
    """Returns what has been logged, as (message, text of the exception)."""
    gc.collect()
    unread_failures.report_counts()
    caplog.clear()

    def list_errors():
        gc.collect()
        return [
            (record.getMessage(), record.exc_info and str(record.exc_info[1]))
            for record in caplog.records
            if "calls run in threads" not in record.getMessage()
        ]

    return list_errors


@pytest.fixture
def grid():
    with ThreadPoolExecutor(1) as engine, zlb.Grid(engine=engine) as grid:
        yield grid


def check(number):
    if number % 2:
        raise ValueError(f"odd {number}")
    return number


def several(count):
    return f"{count} calls of check failed, and their exceptions were never retrieved. The first:"


ONE = "a call of check failed, and its exception was never retrieved:"


@pytest.mark.slow
@pytest.mark.parametrize("chunksize", [1, 4])
@pytest.mark.parametrize("has_checkpoint", [False, True])
def test_a_dropped_map_logs_its_first_failure_and_the_count(
    grid, list_errors, tmp_path, chunksize, has_checkpoint
):
    grid.map(check, range(10), chunksize=chunksize, checkpoint=tmp_path / "c.db" if has_checkpoint else None)
    grid.shutdown()
    assert list_errors() == [(several(5), "odd 1")]


def test_a_map_that_is_dropped_after_its_end_logs_too(grid, list_errors):
    results = grid.map(check, range(2))
    grid.shutdown()
    assert list_errors() == []
    del results
    assert list_errors() == [(ONE, "odd 1")]


@pytest.mark.slow
@pytest.mark.parametrize("chunksize", [1, 3, 8])
def test_only_the_unread_part_of_a_map_counts(grid, list_errors, chunksize):
    results = grid.map(check, range(8), chunksize=chunksize, return_exceptions=True)
    grid.shutdown()
    assert [type(next(results)) for _ in range(3)] == [int, ValueError, int]
    results.close()
    assert list_errors() == [(several(3), "odd 3")]


def test_a_map_that_has_raised_or_was_read_logs_nothing(grid, list_errors):
    raising = grid.map(check, range(8))
    returning = grid.map(check, range(8), return_exceptions=True, chunksize=3)
    grid.shutdown()
    with pytest.raises(ValueError, match="odd 1"):
        list(raising)
    assert len(list(returning)) == 8
    del raising, returning
    assert list_errors() == []


@pytest.mark.slow
def test_dropped_futures_log_the_first_at_once_and_the_count_at_shutdown(grid, list_errors):
    futures = [grid.submit(check, number) for number in range(10)]
    wait(futures)
    with pytest.raises(ValueError, match="odd 1"):
        futures[1].result()
    assert futures[3].exception() and list_errors() == []
    futures[5] = None
    assert list_errors() == [(ONE, "odd 5")]
    grid.submit(abs, 0).result()  # the runner has let go of the last call
    del futures
    gc.collect()
    grid.shutdown()
    total = "in all, 3 calls of check raised ValueError, and their exceptions were never retrieved"
    assert list_errors() == [(ONE, "odd 5"), (total, None)]


def test_a_failure_that_is_passed_on_counts_once(grid, list_errors):
    assert grid.submit(abs, grid.submit(check, 1)).exception()
    grid.shutdown()
    assert list_errors() == []


@pytest.mark.slow
def test_what_the_program_still_holds_is_logged_at_exit():
    source = """
        import os, zlb

        grid = zlb.Grid(1)
        results = grid.map(int, ["1", "x", "y"])
        futures = [grid.submit(float, text) for text in "ab"]
        grid.submit(abs, 1).result()
        if not os.fork():
            raise SystemExit
        os.wait()
    """
    command = [sys.executable, "-c", textwrap.dedent(source)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=True)
    assert done.stderr.count("2 calls of int failed") == 1
    assert "'x'" in done.stderr and "'y'" not in done.stderr
    assert done.stderr.count("a call of float failed") == 1
    assert done.stderr.count("in all, 2 calls of float raised ValueError") == 1
