"""Users' kernels on a GPU: a real one, or else the stand-in driver, which runs their PTX on the CPU."""

import hashlib
import math
import re

import numpy as np
import pytest

import zlb
from tests.modes.kernels import gpus
from tests.modes.kernels.player import count_python_calls
from tests.modes.kernels.programs import draw_kernel
from tests.support.rankings import list_records
from tests.support.waiting import wait_until
from zlb.core.work import Bar, Searched
from zlb.drivers.devices.kernel_search import DeviceKernelSearch
from zlb.kernels.devices.description import WrongResult
from zlb.kernels.functions.compiler.threads import CHECKSUM_MARK
from zlb.kernels.functions.gpu.launches import KernelLoop, KernelOrder, KernelRun
from zlb.kernels.functions.gpu.ptx import compile_ptx
from zlb.kernels.functions.gpu.search import GpuChoice
from zlb.kernels.targets.gpus import make_nvidia_target

pytestmark = pytest.mark.slow
TARGET = make_nvidia_target(86)
TABLE = np.array([3, -70000, 2**40, 11], np.int64)


def search(device, function, integers, hits_max=10**6):
    """Return the hits, and how many integers Python has computed."""
    searcher = gpus.PatientSearch(DeviceKernelSearch(zlb.kernel(function), {}, device))
    found, calls = count_python_calls(
        lambda: searcher.search(integers.start, integers.stop, None, hits_max), function.__name__
    )
    return [(hit.n, int.from_bytes(hit.digest)) for hit in found.hits], calls


def loop_plainly(function, integers):
    return [(n, int(result)) for n in integers if (result := function(n))]


def translate(function, n=0):
    return GpuChoice(zlb.kernel(function), (), TARGET, None).find_loop(n)[0].translation


def hex_tests(n):
    text = hashlib.md5(f"salt{n:012}!".encode()).hexdigest()
    return text.startswith("0e") + 2 * text.endswith("a7") + 4 * (text[3:6] == "f0c") + 8 * (text[:2] == "0G")


def mixed_hex_tests(n):
    text = hashlib.md5(f"{n:012}".encode()).hexdigest()
    return (
        (text[0] + text[0] == "12")
        + 2 * (text[0] + "x" == "1y")
        + 4 * (text[1] + "x" + text[1] == "ax" + "a")
    )


def sha_zeros(n):
    return hashlib.sha256(b"abc" + str(n).encode()).hexdigest().startswith("00")


def row_ends(n):
    return n % 1024 in (0, 1023) and n >> 10


def remainder(n):
    return int((1.0 + n % 5) % 0.1 * 2**60) if n % 100 == 0 else 0


def rare_sine(n):
    return n % 500 == 0 and math.sin(n) > 0


def long_list(n):
    items = [n] * (5000 if n % 300 == 0 else 3)
    items.append(int(TABLE[n % 4]) % 1000)
    items.pop(1)
    return sum(items) % 97 == 0


def never_ends_at_700(n):
    while n == 700 or n > 10**6:
        n += n % 2
    return n % 300 == 0


def slow_from_20000(n):
    total = n
    for _ in range(min(10 * n, 600_000) if n >= 20_000 else n % 2):
        total = total * 3 % 1024
    return total == 5


@pytest.mark.parametrize(
    ("function", "integers"),
    [
        (hex_tests, range(10**9 - 3001, 10**9 + 30_007)),
        (mixed_hex_tests, range(5000)),
        (sha_zeros, range(10**12 + 999, 10**12 + 40_001)),
        (row_ends, range(2**63 - 100_001, 2**63)),
    ],
)
def test_compiled_kernels_have_pythons_hits_across_rows_and_lengths(device, function, integers):
    assert search(device, function, integers) == (loop_plainly(function, integers), 0)


@pytest.mark.parametrize(
    ("function", "left"), [(remainder, range(1, 31)), (rare_sine, [6]), (long_list, [10])]
)
def test_python_computes_what_a_gpu_cannot_do_exactly(device, function, left):
    hits, calls = search(device, function, range(3000))
    assert hits == loop_plainly(function, range(3000)) and calls in left


@pytest.mark.parametrize("start", range(1021, 1029))
def test_no_integer_below_the_range_is_reported(device, start):
    def is_low(n):
        return n < 1030

    assert search(device, is_low, range(start, 3000))[0] == loop_plainly(is_low, range(start, 3000))


def test_a_ranked_run_reports_only_results_above_its_floor(device):
    searcher = DeviceKernelSearch(zlb.kernel(lambda n: n * 7919 % 100_003), {}, device)

    def run():
        return searcher.search(0, 50_000, bytearray(1), 4096, Bar(100_000, keeps_all=True))

    wait_until(lambda: isinstance(run(), Searched))
    found = run()
    records = list_records(lambda n: n * 7919 % 100_003, range(50_000), highest=100_000)
    assert (found.stopped_at, found.hits.numbers) == (50_000, records) and records


def test_an_endless_integer_behind_the_wanted_hits_blocks_nothing(device):
    assert search(device, never_ends_at_700, range(10**5), hits_max=3) == ([(0, 1), (300, 1), (600, 1)], 0)


@pytest.mark.parametrize("first", [20_000, 10**6])
def test_a_device_passes_its_proof_with_integers_that_spend_their_budget(device, first):
    integers = range(first, first + 16)
    assert search(device, slow_from_20000, integers)[0] == loop_plainly(slow_from_20000, integers)


def test_a_thread_reports_an_overflow_instead_of_running_for_long():
    ptx = compile_ptx(translate(slow_from_20000).threads, TARGET)
    assert re.search(r"atom\.\S*add\.u64\s+\S+, \S+, 4096;", ptx)


def test_a_long_loop_of_constant_length_spends_its_budget():
    def long_loop(n):
        for _ in range(10**9):
            n = n * 3 % 1024
        return n

    assert KernelLoop(translate(long_loop), TARGET, 64).twin.compute(1) < 0


def test_each_thread_of_a_launch_has_an_arena():
    translation = translate(long_list)
    loop = KernelLoop(translation, TARGET, 64)
    threads, *_ = KernelOrder(loop, range(1, 257), loop.choose_columns(256), 1).make_arguments(0)
    assert threads == 65 and loop.program.scratch_bytes >= threads * translation.threads.arena_bytes > 0


def test_an_exception_is_pythons(device):
    with pytest.raises(ZeroDivisionError) as raised:
        search(device, lambda n: 1000 // (n - 5000) == 77, range(10**4))
    assert raised.value.__notes__[0].endswith("with n = 5000")


def test_a_kernel_that_python_computes_is_declined_with_its_line(device):
    outcome = DeviceKernelSearch(zlb.kernel(lambda n: math.sin(n) > 0.5), {}, device).search(
        0, 0, bytearray(1), 1
    )
    assert re.fullmatch(
        r"test_function_gpus.py, line \d+: zlb cannot compile math.sin .* for a GPU", outcome.obstacle
    )


def test_an_overflow_is_widened(device, monkeypatch):
    gpus.improve_at_once(monkeypatch.setattr)

    def cubes(n):
        return n**3 % 1009 == 1

    integers = range(2**40, 2**40 + 50_000)
    hits, calls = search(device, cubes, integers)
    assert hits == loop_plainly(cubes, integers) and 0 < calls < len(integers) / 2


def test_the_first_rounds_of_a_hash_leave_the_loop_and_both_pipes_work():
    ptx = compile_ptx(translate(sha_zeros, 10**12).threads, TARGET)
    before, _, loop = ptx.partition('.pragma "nounroll"')
    assert before.count("shf.") > 10 and "mad.lo.u32" not in before
    assert 400 < loop.count("mad.lo.u32") < 600 and loop.count("shf.") < 500


@pytest.fixture(scope="module")
def order():
    """A launch with 4 columns. The sampled thread has 1004 to 1007."""
    loop = KernelLoop(translate(lambda n: n % 5 == 0), TARGET, 64)
    return KernelOrder(loop, range(1001, 1014), 4, sampled=1006)


class TestChecks:
    """The test plays the device."""

    def read(self, order, records, checksum_error=0, is_proof=False):
        checksum = order.loop.twin.repeat(range(1004, 1008)).checksum + checksum_error
        run = KernelRun(order.loop, 1001, 1014, 10)
        (run.check if is_proof else run.read_result)(order, [*records, CHECKSUM_MARK | checksum % 2**32])
        return run.found.integers

    def test_right_records_count(self, order):
        assert self.read(order, [1005, 1010]) == (1005, 1010)
        assert order.make_arguments(0).scalars == [1001, 1014, 1000, 4, 1, 0]

    @pytest.mark.parametrize(
        "records", [[1010], [1005, 1011], [1005, 1010, 1010], [1000, 1005], [1005, 1015]]
    )
    def test_wrong_records_are_noticed(self, order, records):
        with pytest.raises(WrongResult):
            self.read(order, records)

    def test_a_run_ends_right_after_the_last_wanted_hit(self, order):
        checksum = CHECKSUM_MARK | order.loop.twin.repeat(order.sample).checksum % 2**32
        assert KernelRun(order.loop, 1001, 1014, 1).read_result(order, [1005, 1010, checksum]) == 1006

    def test_a_wrong_checksum_is_noticed_although_the_hits_are_right(self, order):
        assert order.loop.twin.repeat(range(1004, 1008)).checksum
        with pytest.raises(WrongResult, match="between 1004 and 1007"):
            self.read(order, [1005, 1010], checksum_error=1)

    def test_a_proof_notices_a_lost_hit_outside_the_sample(self, order):
        with pytest.raises(WrongResult, match="between 1001 and 1013"):
            self.read(order, [1005], is_proof=True)


@pytest.mark.parametrize("seed", [1, 5, 9, 12])
def test_generated_kernels_agree_with_python(device, monkeypatch, seed):
    gpus.improve_at_once(monkeypatch.setattr)
    assert gpus.play(draw_kernel(seed), device)["fault"] == ""


@pytest.mark.nightly
@pytest.mark.parametrize("first", range(100, 400, 10))
def test_more_generated_kernels_agree_with_python(device, monkeypatch, first):
    for seed in range(first, first + 10):
        test_generated_kernels_agree_with_python(device, monkeypatch, seed)
