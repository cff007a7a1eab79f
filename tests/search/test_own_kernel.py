"""Functions of one integer as kernels: exact where numba's integers would wrap, and found by their name."""

import json
import math
import threading
from types import ModuleType

import numpy as np
import pytest

import zlb
from zlb.kernels import KernelError, load_kernel, register_kernel

pytestmark = pytest.mark.slow

TOP = 2**63


@zlb.kernel
def busy(n: int, base: int, scale: float = 1.0, negate: bool = False) -> int:
    """Uses each kind of arithmetic."""
    total = n * base + (base << 3) - pow(base, 2)
    total += n + (n >> 64) + int(n**0.5)
    if negate:
        total = -total
    return total % 1_000_003 if total * scale % 7 < 1 else 0


@zlb.kernel
def complement(n: int) -> bool:
    """Uses an integer that numba takes for an unsigned one."""
    return (n ^ 0xFFFFFFFFFFFFFFFF) % 3 == 1


settings = ModuleType("settings")


@zlb.kernel
def multiple(n: int) -> bool:
    """Uses a value of another module."""
    return n % settings.divisor == 0


@zlb.kernel
def third(n: int) -> bool:
    """Hits multiples of 3, by a division whose result is no integer."""
    return n / 3 == n // 3


@zlb.kernel  # noqa: RET503
def halve(n: int):
    """Hits even integers. The others get to the end without a return."""
    if n % 2 == 0:
        return n


def test_searches_agree_with_python_though_numbers_outgrow_64_bits():
    flag = np.zeros(1, np.uint8)
    for params in ({"base": 3}, {"base": 2**40}, {"base": 5, "scale": 2.5, "negate": True}):
        search, check = busy.prepare(params), busy.checker(params)
        for start in (0, 2**24 - 20, 2**62 - 20, TOP - 40):
            expected = [(n, digest) for n in range(start, start + 40) if (digest := check(n)) is not None]
            found = search.search(start, start + 40, flag, 1000)
            assert (found.stopped_at, [tuple(hit) for hit in found.hits]) == (start + 40, expected)
            if expected:
                assert search.search(start, start + 40, flag, 1).stopped_at == expected[0][0] + 1
        flag[0] = 1
        assert search.search(5, 40, flag, 9) == (5, (), ())
        flag[0] = 0


@pytest.mark.parametrize(("function", "start"), [(complement, 0), (third, 2**62)])
def test_large_integers_mean_what_they_do_in_python(function, start):
    found = function.prepare({}).search(start, start + 9, np.zeros(1, np.uint8), 9)
    assert [hit.n for hit in found.hits] == [n for n in range(start, start + 9) if function(n)]


@zlb.kernel
def score(n: int, scale: float):
    return n % 4 * scale


@pytest.mark.parametrize("scale", [0.0, 1e-300, 0.4, 1.0, 2.5])
def test_any_positive_fraction_is_a_hit(scale):
    found = score.prepare({"scale": scale}).search(0, 9, np.zeros(1, np.uint8), 9)
    assert [hit.n for hit in found.hits] == [n for n in range(9) if score(n, scale)]
    assert all(score.checker({"scale": scale})(n) == digest for n, digest in found.hits)


def test_a_negative_fraction_is_refused():
    with pytest.raises(KernelError, match=r"returned -0\.1;"):
        score.prepare({"scale": -0.1}).search(0, 9, np.zeros(1, np.uint8), 9)


@pytest.mark.parametrize(("result", "error"), [(b"word", ValueError), (["word"], TypeError)])
def test_a_result_that_is_no_number_is_explained(result, error):
    with pytest.raises(error, match="return True, False or a number"):
        score.pack(result)


@zlb.kernel
def total(n: int, value: int = 1, result: int = 2, passed: int = 4):
    return n == value + result + passed


@zlb.kernel
def end(n: int, start: int = 3, count: int = 4):
    return n == start + count


@pytest.mark.parametrize("kernel", [total, end])
def test_parameters_may_have_the_names_of_the_loops_variables(kernel):
    assert [hit.n for hit in kernel.prepare({}).search(0, 9, np.zeros(1, np.uint8), 9).hits] == [7]


SIEVE = np.arange(10)


@zlb.kernel
def sieved(n: int):
    return SIEVE[n - 10] == 3


def test_an_index_beyond_an_array_raises_as_in_python():
    search, flag = sieved.prepare({}), np.zeros(1, np.uint8)
    assert [hit.n for hit in search.search(0, 20, flag, 9).hits] == [3, 13]
    with pytest.raises(IndexError):
        search.search(0, 21, flag, 9)


def test_a_value_of_another_module_may_change(monkeypatch, tmp_path):
    monkeypatch.setenv("ZLB_KERNEL_DIR", str(tmp_path))
    for divisor in (4, 2):
        monkeypatch.setattr(settings, "divisor", divisor, raising=False)
        found = multiple.prepare({}).search(1, 5, np.zeros(1, np.uint8), 9)
        assert [hit.n for hit in found.hits] == list(range(divisor, 5, divisor))


def test_a_grid_searches_with_a_function(state_dir):
    with zlb.Grid(1, state_dir=state_dir) as grid:
        assert [hit.n for hit in grid.search(halve, range(1, 9), until="all").result(60)] == [2, 4, 6, 8]
        assert halve(4) == 4 and load_kernel("halve") is halve


@pytest.mark.parametrize(
    ("params", "why"),
    [
        ({}, "busy needs the parameter base"),
        ({"base": 1.5}, "base of busy must be an integer of 64 bits"),
        ({"base": np.int64(1)}, r"not int64: .* convert it with \.item\(\)"),
        ({"base": True}, "base of busy must be an integer"),
        ({"base": TOP}, "base of busy must be an integer of 64 bits.*a global"),
        ({"base": 1, "bas": 1}, "busy has no parameter 'bas': its parameters are base, scale, negate"),
    ],
)
def test_wrong_parameters_are_named(params, why):
    for ask in (busy.checker, busy.prepare, busy.tests_per_hit):
        with pytest.raises(KernelError, match=why):
            ask(params)


def test_what_cannot_be_a_kernel_is_refused():
    with pytest.raises(KernelError, match="from 0 to 2"):
        busy.validate({"base": 1}, [(0, TOP + 1)])
    with pytest.raises(TypeError, match="parameter key of kernel bare needs a type"):
        zlb.kernel(lambda_named("bare"))
    with pytest.raises(TypeError, match="kernel <lambda> needs parameters like"):
        zlb.kernel(lambda n, *, key=1: key)
    with pytest.raises(KernelError, match="sha256 is already installed"):
        register_kernel(zlb.kernel(lambda_named("sha256", "n")))
    assert busy.tests_per_hit({"base": 1}) == math.inf


def lambda_named(name, arguments="n, key"):
    """A function whose source nobody has."""
    made = {}
    exec(f"def {name}({arguments}): return n", made)
    return made[name]


class Limits:
    top = 10**9


def test_searches_in_a_loop_each_have_the_globals_of_their_start(state_dir, monkeypatch):
    @zlb.kernel
    def watched(n: int) -> bool:
        return n < Limits.top and n % divisor == 1

    with zlb.Grid(1, state_dir=state_dir) as grid:
        jobs = []
        for divisor in 7, 8:
            monkeypatch.setattr(Limits, "top", 2 * divisor)
            jobs.append(grid.search(watched, range(100), until="all"))
        assert [[hit.n for hit in job.result(60)] for job in jobs] == [[1, 8], [1, 9]]


def test_a_change_without_a_copy_fails_the_search_and_saves_no_progress(state_dir, tmp_path):
    rules, may_go_on = {"rest": 1}, threading.Event()

    @zlb.kernel
    def watched(n: int) -> bool:
        return may_go_on.wait(60) and n % 7 == rules["rest"]

    with zlb.Grid(1, state_dir=state_dir) as grid:
        job = grid.search(watched, range(100), until="all", checkpoint=tmp_path / "saved")
        rules["rest"] = 2
        may_go_on.set()
        with pytest.raises(zlb.JobFailed, match="changed during the search"):
            job.result(60)
    saved = json.loads((tmp_path / "saved").read_text())
    assert saved["done"] == saved["hits"] == []


@pytest.mark.parametrize(
    ("option", "value"), [("name", "alice"), ("name", ""), ("timeout", 9), ("until", "first")]
)
def test_an_option_that_is_also_a_parameter_is_refused(state_dir, option, value):
    kernel = zlb.kernel(eval(f"lambda n, {option}={value!r}: n"))
    with zlb.Grid(1, state_dir=state_dir) as grid, pytest.raises(TypeError, match=f"{option}= is an option"):
        grid.search(kernel, range(9), **{option: value})


def test_an_exception_while_a_hit_is_confirmed_fails_the_search(state_dir, tmp_path):
    mark = tmp_path / "seen"

    @zlb.kernel
    def moody(n: int) -> bool:
        if n == 77:
            is_first = not mark.exists()
            mark.touch()
            return 1 // is_first
        return False

    with zlb.Grid(1, state_dir=state_dir) as grid, pytest.raises(zlb.JobFailed) as raised:
        grid.search(moody, range(100), until="all").result(60)
    assert raised.match(
        r"ZeroDivisionError.*test_own_kernel.py, line \d+, with n = 77\) while a hit was confirmed"
    )


def test_a_parameter_with_the_name_of_an_option_may_keep_its_default(state_dir):
    @zlb.kernel
    def late(n: int, timeout: int = 3) -> bool:
        return n == timeout

    with zlb.Grid(1, state_dir=state_dir) as grid:
        assert [hit.n for hit in grid.search(late, range(9)).result(60)] == [3]


def test_a_parameter_that_is_called_detach_stays_the_kernels() -> None:
    @zlb.kernel
    def shadows(n: int, detach: bool = True) -> bool:
        return n == (3 if detach else 4)

    with zlb.Grid(1) as grid:
        assert [grid.search(shadows, range(9), detach=value).result()[0].n for value in (True, False)] == [
            3,
            4,
        ]
        with pytest.raises(ValueError, match="needs a tracker"):
            grid.search("md5", range(9), difficulty=1, detach=True)
