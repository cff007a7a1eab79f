"""Masks and lists of ranges against `itertools.product`: in Python, compiled, on a GPU and in a browser."""

import logging
import math
import runpy
import subprocess
import sys
import time
from contextlib import closing

import numpy as np
import pytest

import zlb
from tests.modes.kernels import browsers, gpus
from tests.modes.kernels.candidates import KINDS, DrawnCandidates, draw_candidates
from tests.modes.kernels.player import count_python_calls, review_at_once
from tests.support.node_tab import NODE, NodeTab
from zlb.drivers.devices.kernel_search import DeviceKernelSearch
from zlb.kernels import KernelError, long_integers
from zlb.kernels.candidates import PARAMETER, read_candidates
from zlb.kernels.functions.browser.lent_kernel import LentKernel
from zlb.kernels.functions.plain_search import PlainSearch
from zlb.kernels.functions.twin import Twin
from zlb.search.candidate_params import add_mask, add_ranges

FLAG = np.zeros(1, np.uint8)
ROUNDS = 4
"""Wide integers need a few compilations."""
FIXED = {
    "ranges": DrawnCandidates("ranges", ranges=(range(-3, 4), range(5, 6), range(20, 1, -3), range(0, 8, 2))),
    "str": DrawnCandidates("str", tokens=("?1", "é", "?d", "?2", "?h", "-")),
    "bytes": DrawnCandidates("bytes", tokens=("\\xff", "?d", "?s", "\\x00")),
}
MORE = [draw_candidates(seed, KINDS[seed % 3], 10 ** (2 + seed % 2)) for seed in range(30)]
MORE.append(DrawnCandidates("str", tokens=("-",) * 40 + ("?d",) + ("é",) * 20 + ("?l",) + ("-",) * 9))
CASES = [*FIXED.values(), *(pytest.param(drawn, marks=pytest.mark.nightly) for drawn in MORE)]


def triple(a: int, b: int, c: int = 5, salt: str = "") -> int:
    return 100 // (a - b) + c


def text(word: str) -> bool:
    return int(word) > 0


def data(word: bytes, mask: int = 0) -> bool:
    return len(word) > mask


def load(drawn, folder):
    """Return a kernel whose result depends on the whole candidate, its parameters, and the digest for each index."""
    names = ", ".join(drawn.names)
    head = f"import zlb\n{drawn.mixer}@zlb.kernel\ndef puzzle({drawn.signature}, extra: int):\n"
    (folder / "drawn.py").write_text(
        f"{head}    mixed = mix({names})\n    return mixed % 3 and mixed + extra\n"
    )
    kernel = runpy.run_path(str(folder / "drawn.py"))["puzzle"]
    if drawn.ranges:
        params = add_ranges(kernel, {"extra": 9}, drawn.ranges)
    else:
        params = add_mask(kernel, {"extra": 9, "mask": drawn.mask})
    return kernel, params, [(mixed + 9).to_bytes(8) if mixed % 3 else None for mixed in drawn.mixed]


def require_compiled(search, digests):
    hits = [(n, digest) for n, digest in enumerate(digests) if digest]
    for _ in range(ROUNDS):
        found, calls = count_python_calls(lambda: search.search(0, len(digests), FLAG, len(digests) + 1))
        assert list(found.hits) == hits
    assert calls == 0


@pytest.mark.parametrize("drawn", [*FIXED.values(), *MORE])
def test_python_has_the_order_of_product(drawn, tmp_path):
    kernel, params, digests = load(drawn, tmp_path)
    candidates = read_candidates(params)
    indices = range(len(digests))
    assert list(map(candidates.list_arguments, range(candidates.size))) == drawn.arguments
    assert list(map(candidates.spell, indices)) == list(map(drawn.spell, indices))
    assert list(map(kernel.checker(params), range(2 * len(digests)))) == digests + [None] * len(digests)
    plain = PlainSearch(kernel.for_search(params), kernel.read(params), ["numba"])
    assert dict(plain.search(0, len(digests), FLAG, 10**6).hits) == {
        n: digests[n] for n in indices if digests[n]
    }


@pytest.mark.slow
@pytest.mark.parametrize("drawn", CASES)
def test_compiled_code_has_the_order_of_product(drawn, tmp_path, monkeypatch):
    review_at_once(monkeypatch.setattr)
    kernel, params, digests = load(drawn, tmp_path)
    search = kernel.prepare(params)
    require_compiled(search, digests)
    with pytest.raises(KernelError, match="invalid range"):
        search.search(0, len(digests) + 1, FLAG, 1)


@pytest.mark.slow
@pytest.mark.parametrize("drawn", CASES[1:])
def test_a_gpu_has_the_order_of_product(drawn, device, tmp_path, monkeypatch):
    gpus.improve_at_once(monkeypatch.setattr)
    kernel, params, digests = load(drawn, tmp_path)
    require_compiled(gpus.PatientSearch(DeviceKernelSearch(kernel, params, device)), digests)


@pytest.mark.slow
@pytest.mark.skipif(NODE is None, reason="node is not installed")
@pytest.mark.parametrize("drawn", [CASES[0], *(pytest.param(one, marks=pytest.mark.nightly) for one in MORE)])
def test_a_browser_has_the_order_of_product(drawn, tmp_path):
    kernel, params, digests = load(drawn, tmp_path)
    with closing(NodeTab()) as tab:
        comparison = browsers.Comparison(LentKernel(kernel, params), tab, dict(enumerate(digests)))
        comparison.compare(0, len(digests))
    is_wide = any(abs(axis.start) > 2**62 for axis in drawn.ranges)
    assert is_wide or (comparison.obstacle, comparison.left) == ("", 0)


def last_two(a: int, b: int, c: int) -> int:
    return (a & 0xFFFF) << 32 | (b & 0xFFFF) << 16 | c & 0xFFFF | 1 << 48


@pytest.mark.slow
@pytest.mark.parametrize("lengths", [(2**21, 2**21, 2**21), (1_000_003, 999, 70_001), (3, 1, 43)])
def test_the_last_indices_of_a_large_product_are_exact(lengths):
    kernel, size = zlb.kernel(last_two), math.prod(lengths)
    ranges = [range(-length, 0) for length in lengths]
    found = kernel.prepare(add_ranges(kernel, {}, ranges)).search(size - 3, size, FLAG, 9)
    assert list(found.hits) == [(size + c, last_two(-1, -1, c).to_bytes(8)) for c in (-3, -2, -1)]


@pytest.mark.slow
def test_compiled_code_gets_valid_candidates_beyond_the_last_index():
    kernel, ranges = zlb.kernel(last_two), [range(5), range(3), range(3)]
    twin = Twin(kernel.prepare(add_ranges(kernel, {}, ranges))._choice.loop)
    valid = {last_two(a, b, c) for a in range(5) for b in range(3) for c in range(3)}
    assert set(twin.repeat(range(45, 300)).results.values()) == valid


@pytest.mark.slow
def test_a_parameter_may_have_a_range_in_one_search_and_a_value_in_the_next():
    kernel = zlb.kernel(triple)
    for given, ranges in ({}, [range(3, 4), range(1), range(7, 8)]), ({"b": 0, "c": 7}, [range(3, 4)]):
        found = kernel.prepare(add_ranges(kernel, given, ranges)).search(0, 1, FLAG, 9)
        assert list(found.hits) == [(0, (40).to_bytes(8))]


def ends_in_tilde(word: str) -> bool:
    return word.encode()[-1] > ord("9")


@pytest.mark.slow
def test_compiled_code_knows_the_characters_after_the_last_set():
    kernel = zlb.kernel(ends_in_tilde)
    require_compiled(kernel.prepare(add_mask(kernel, {"mask": "?d~"})), [(1).to_bytes(8)] * 10)


@pytest.mark.slow
def test_a_sweep_over_a_parameter_shares_its_code():
    kernel = zlb.kernel(triple)
    searches = [kernel.prepare(add_ranges(kernel, {"c": c}, [range(3, 4), range(1)])) for c in (1, 2)]
    assert [search._choice._plan.variables for search in searches] == [(), (0,)]


def test_a_worker_with_only_the_standard_library_can_read_a_mask():
    check = f"zlb.kernel(f).checker({{{PARAMETER!r}: 'str:?d?d'}})"
    program = f"import sys, zlb\ndef f(word: str): return int(word)\nprint({check}(42)[-1], 'msgspec' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "42 False\n"


def test_an_exception_names_the_arguments():
    kernel = zlb.kernel(triple)
    with pytest.raises(ZeroDivisionError, match=r"with a = -2, b = -2$"):
        kernel.checker(add_ranges(kernel, {}, [range(-3, 0)] * 2))(4)
    kernel = zlb.kernel(text)
    with pytest.raises(ValueError, match=r"with word = '1b'$"):
        kernel.checker(add_mask(kernel, {"mask": "?d?l"}))(27)


def test_a_long_computation_is_named_by_its_arguments(monkeypatch, caplog):
    def waits(a: int, b: int) -> None:
        deadline = time.monotonic() + 60
        while not caplog.records and time.monotonic() < deadline:
            time.sleep(0.01)

    monkeypatch.setattr(long_integers, "LONG_S", 0)
    monkeypatch.setattr(long_integers, "TICK_S", 0.01)
    kernel = zlb.kernel(waits)
    with caplog.at_level(logging.WARNING):
        kernel.prepare(add_ranges(kernel, {}, [range(4, 5), range(-1, 0)])).search(0, 1, FLAG, 1)
    assert "has not returned for a = 4, b = -1 after" in caplog.text


@pytest.mark.parametrize(
    ("function", "description", "more", "reason"),
    [
        (triple, "ranges:0:2:1", {}, "needs the parameter b"),
        (triple, "ranges:0:2:1,0:2:1", {"b": 1}, "b of triple gets both a range and a value"),
        (triple, "ranges:" + ",".join(["0:2:1"] * 4), {}, "salt of triple gets a range, so it must be int"),
        (last_two, "ranges:" + ",".join(["0:2:1"] * 4), {}, "last_two has 3 for 4 ranges"),
        (triple, "ranges:0:2:1,2:2:1", {}, "is empty"),
        (triple, f"ranges:0:2:1,0:{2**62 + 1}:1", {}, r"more than 2\*\*63"),
        (triple, f"ranges:0:2:1,{-(2**64) - 1}:0:{2**63}", {}, r"from -2\*\*64"),
        (triple, "ranges:0:2:0,0:2:1", {}, "neither a mask nor ranges"),
        (triple, "lists:0:2:1,0:2:1", {}, "neither a mask nor ranges"),
        (last_two, None, {"zlb.candidates.2": ""}, "has no parameter 'zlb.candidates.2'"),
        (triple, 5, {}, "must be text"),
        (triple, "str:?d", {}, "must be str"),
        (text, "bytes:?d", {}, "must be bytes"),
        (text, "ranges:0:2:1", {}, "must be int"),
        (text, "str:?b", {}, "annotate the word as bytes"),
        (text, "str:?d?xff", {}, "annotate the word as bytes"),
        (text, "str:" + "?a" * 10, {}, r"more than 2\*\*63"),
        (text, "str:?d", {}, "must lie within 0:10"),
        (text, None, {}, "give it a mask, not a range"),
        (data, None, {"mask": 1}, "rename that parameter"),
    ],
)
def test_candidates_that_do_not_suit_the_kernel_are_refused(function, description, more, reason):
    params = more if description is None else more | {PARAMETER: description}
    with pytest.raises(KernelError, match=reason):
        zlb.kernel(function).validate(params, [(0, 11 if function is text else 1)])
