"""Searches and Python calls on whichever system runs this."""

import hashlib
import importlib
import itertools
import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

import zlb
from zlb.cli.main import SECTIONS
from zlb.drivers.system.signals import interrupt

pytestmark = pytest.mark.slow
ENOUGH_S = 120


@pytest.fixture(scope="module")
def grid(tmp_path_factory: pytest.TempPathFactory) -> Iterator[zlb.Grid]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("ZLB_STATE_DIR", str(tmp_path_factory.mktemp("state")))
        with zlb.Grid(max_workers=1) as grid:
            yield grid


def test_every_command_loads() -> None:
    for commands in SECTIONS.values():
        for name, (module, _) in commands.items():
            assert getattr(importlib.import_module(f"zlb.cli.commands.{module}"), name).name == name


def test_a_search_takes_its_prefix_literally(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "zlb", "submit", "-d", "16", "--lowest", "--prefix", "~"]
    output = subprocess.check_output([*command, "--state-dir", tmp_path], timeout=ENOUGH_S)
    digests = ((n, hashlib.sha256(b"~%d" % n).hexdigest()) for n in itertools.count())
    assert output.decode() == next(f"{n}\t{digest}\n" for n, digest in digests if digest.endswith("0000"))


def test_a_loop_with_a_large_stack_frame_runs() -> None:
    """On Windows such code calls `__chkstk`, as the AVX-512 loops do."""
    from llvmlite import binding

    from zlb.kernels.targets.compile_cache import Loop
    from zlb.kernels.targets.native import VARIANTS, machine_for

    source = """define i64 @search(i64 %n) {
        %frame = alloca i64, i32 4096
        store volatile i64 %n, i64* %frame
        ret i64 %n
    }"""
    code = machine_for(VARIANTS["generic"]).emit_object(binding.parse_assembly(source))
    loop = Loop(code, VARIANTS["generic"])
    assert loop.call(7) == 7


def test_many_calls_and_large_values(grid: zlb.Grid) -> None:
    assert [future.result() for future in [grid.submit(abs, -n) for n in range(300)]] == list(range(300))
    data = bytes(range(256)) * 10_000
    assert list(grid.map(bytes.upper, [data, data[:999]])) == [data.upper(), data[:999].upper()]


def test_output_belongs_to_its_call(grid: zlb.Grid) -> None:
    for number, future in enumerate([grid.submit(print, "✓", number) for number in range(20)]):
        assert (future.result(), future.output) == (None, f"✓ {number}\n")


def test_a_crash_is_reported_and_the_grid_goes_on(grid: zlb.Grid) -> None:
    assert "exit status 3" in str(grid.submit(os._exit, 3).exception(ENOUGH_S))
    assert grid.submit(abs, -1).result(ENOUGH_S) == 1


def test_ctrl_c_ends_the_wait_and_cancel_ends_the_call(grid: zlb.Grid) -> None:
    future = grid.submit(exec, "while True: pass")
    with pytest.raises(KeyboardInterrupt):  # noqa: PT012
        threading.Timer(0.2, interrupt).start()
        future.result()
    assert future.cancel() and grid.submit(abs, -1).result(ENOUGH_S) == 1
