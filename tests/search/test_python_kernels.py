"""A kernel that Python must compute runs in worker processes, also in a search on this machine."""

import decimal
import logging
import os
import subprocess
import sys
import threading
import time
from pathlib import Path
from unittest.mock import Mock

import pytest

import zlb
from tests.support.processes import ENOUGH_S

pytestmark = pytest.mark.slow

HERE = os.getpid()


def make_visitor(folder: Path, first: int = 0):
    """Return a kernel that notes its process for each integer from `first` on, and whose hits are every tenth."""

    @zlb.kernel
    def visits(n: int) -> bool:
        if n < first:
            return False
        (folder / str(os.getpid())).touch()
        time.sleep(0.002)
        return n % 10 == 0

    return visits


def list_warnings(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]


@pytest.mark.parametrize("first", [0, 10**6])
def test_python_runs_in_a_process_for_each_slot_after_one_warning(tmp_path, caplog, first) -> None:
    with zlb.Grid(2) as grid:
        job = grid.search(make_visitor(tmp_path, first), range(first + 3000), until="all")
    assert [hit.n for hit in job.result()] == list(range(first, first + 3000, 10))
    assert len({path.name for path in tmp_path.iterdir()} - {str(HERE)}) == 2
    warnings = list_warnings(caplog)
    assert warnings and len(set(warnings)) == len(warnings)
    assert all("test_python_kernels.py, line" in text for text in warnings)


def test_a_search_starts_workers_after_its_grid_has_closed_them(tmp_path) -> None:
    with zlb.Grid(2) as grid:
        assert grid.submit(abs, -1).result() == 1
        job = grid.search(make_visitor(tmp_path, 10**9), range(10**9 + 1000), until="all")
    assert len(job.result(ENOUGH_S)) == 100


def test_a_kernel_that_cannot_be_pickled_stays_in_threads(caplog) -> None:
    lock = threading.Lock()

    @zlb.kernel
    def locks(n: int) -> bool:
        with lock:
            return n % 100 == 0

    with zlb.Grid(2) as grid:
        assert len(grid.search(locks, range(1000), until="all").result()) == 10
    (warning,) = (text for text in list_warnings(caplog) if "on one core" in text)
    assert "variable lock of a function, which is a lock" in warning


@pytest.mark.parametrize("error", [OSError(12, "Cannot allocate memory"), MemoryError()])
def test_a_kernel_whose_pickle_has_no_room_stays_in_threads(tmp_path, caplog, monkeypatch, error) -> None:
    monkeypatch.setattr("zlb.sent.kernel_calls.pack_spec", Mock(side_effect=error))
    with zlb.Grid(2) as grid:
        assert len(grid.search(make_visitor(tmp_path), range(500), until="all").result()) == 50
    assert sum("on one core" in text and "memory" in text for text in list_warnings(caplog)) == 1


def test_a_kernel_with_a_large_table_is_not_copied_for_each_slot(tmp_path, caplog, monkeypatch) -> None:
    monkeypatch.setattr("zlb.search.kernel_runs.COPIES_BYTES_MAX", 1_500_000)
    table = bytes(1_000_000)

    @zlb.kernel
    def looks_up(n: int) -> bool:
        (tmp_path / str(os.getpid())).touch()
        return n % 10 == table[n]

    with zlb.Grid(2) as grid:
        assert len(grid.search(looks_up, range(1000), until="all").result()) == 100
    assert [path.name for path in tmp_path.iterdir()] == [str(HERE)]
    assert sum("on one core" in text and "a copy of its" in text for text in list_warnings(caplog)) == 1


def test_a_kernel_that_fails_only_in_workers_stays_in_threads(caplog) -> None:
    here = HERE

    @zlb.kernel
    def stays(n: int) -> bool:
        if os.getpid() != here:
            raise RuntimeError("elsewhere")
        return n % 100 == 0

    with zlb.Grid(2) as grid:
        assert len(grid.search(stays, range(1000), until="all").result()) == 10
    assert sum("on one core" in text and "elsewhere" in text for text in list_warnings(caplog)) == 1


def test_an_exception_in_a_worker_names_its_line_and_integer(caplog) -> None:
    @zlb.kernel
    def raises(n: int) -> bool:
        return os.getpid() // (n - 900) == 0.5

    with zlb.Grid(2) as grid, pytest.raises(zlb.JobFailed, match=r"line \d+, with n = 900") as failure:
        grid.search(raises, range(1000), until="all").result()
    assert "banned" not in str(failure.value)
    assert not any("on one core" in text for text in list_warnings(caplog))


@pytest.mark.parametrize("slots", [1, 2])
def test_a_kernel_has_the_decimal_context_as_it_was_at_the_start(slots) -> None:
    @zlb.kernel
    def digits(n: int) -> int:
        time.sleep(0.002)
        return len(str(decimal.Decimal(1) / 3))

    with zlb.Grid(slots) as grid, decimal.localcontext(prec=77) as context:
        context.clear_flags()
        job = grid.search(digits, range(200), until="all")
        context.prec = 5
        assert [hit.digest[-1] for hit in job.result(ENOUGH_S)] == [79] * 200
    assert not context.flags[decimal.Inexact]


WITHOUT_COMPILER = """
import sys
sys.modules.update(numpy=None, llvmlite=None, numba=None)
import zlb
from zlb.calls.sent_kernel import SentKernel

sent = SentKernel(zlb.kernel(lambda n, step=1: n % step == 0 and 9 // (n - 30) ** 2 + 1), {"step": 10}, False)
for stop, hits_max in (25, 9), (25, 2):
    stopped_at, hits, _, warnings = sent(1, stop, hits_max, ())
    print(stopped_at, [n for n, _ in hits], "lacks numpy" in warnings[0])
print(sent(25, 40, 9, ()))
"""


def test_a_worker_without_the_compilers_packages_computes_in_python() -> None:
    """So it is on a peer with another minor version of Python."""
    lines = subprocess.check_output([sys.executable, "-c", WITHOUT_COMPILER], text=True).splitlines()
    assert lines[:2] == ["25 [10, 20] True", "21 [10, 20] True"]
    assert "ZeroDivisionError" in lines[2] and "with n = 30" in lines[2]
