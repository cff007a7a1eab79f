"""The host's side of a device, with a stand-in that hashes with hashlib and may misbehave."""

import hashlib
import random
from concurrent.futures import Future
from types import SimpleNamespace

import pytest

from zlb.kernels import KernelError, load_kernel
from zlb.kernels.devices import launches, programs
from zlb.kernels.devices.description import DeviceError, WrongResult
from zlb.kernels.devices.launches import Pipeline
from zlb.kernels.hashes.gpu import search
from zlb.kernels.hashes.gpu.range_run import RangeRun
from zlb.kernels.hashes.gpu.search import DeviceSearch
from zlb.kernels.interface import Pattern
from zlb.kernels.targets.gpus import OPENCL

START = 10**9
SAMPLES = (Pattern(63, 5),)


def md5(n):
    return hashlib.md5(b"%d" % n).digest()


def word(n):
    return int.from_bytes(md5(n)[12:], "little")


class FakeLaunch:
    def __init__(self, device, offsets, ends_at, duration_s):
        self.duration_s = duration_s if device.has_timer else None
        self.device = device
        self.offsets = offsets
        self.ends_at = ends_at

    @property
    def is_done(self):
        return self.device.now >= self.ends_at

    def take_offsets(self):
        self.device.in_flight -= 1
        return self.offsets if len(self.offsets) <= self.device.records_max else None


class FakeDevice:
    """Searches MD5 of decimal numbers at `rate`. It is also the pipeline's clock."""

    items_wanted = 64
    has_timer = True
    wait_s = 0.0
    """How long other programs have the device before each launch."""

    def __init__(self):
        self.rate = 1e6
        self.records_max = 4095
        self.falsify = lambda offsets: offsets
        self.now = self.busy_until = self.idle_s = 0.0
        self.in_flight = self.most_in_flight = self.sleeps = 0
        self.counts = []
        self.compiled = []

    def perf_counter(self):
        self.now += 1e-6
        return self.now

    thread_time = perf_counter

    def sleep(self, seconds):
        self.sleeps += 1
        self.now += seconds

    def compile(self, program):
        self.compiled.append(program)

    def launch(self, code, loop, arguments):
        first_row, first_line, first_place, end_line, end_place, _, _, _, _, *tests = arguments.scalars
        start = (first_row * loop.shape.span + first_line) * loop.shape.width + first_place
        count = (end_line - first_line) * loop.shape.width + end_place - first_place
        offsets = self.falsify(self.search(start, count, tests, loop.shape.rejects_early))
        self.counts.append(count)
        self.idle_s += max(0.0, self.now - self.busy_until)
        self.busy_until = max(self.now, self.busy_until) + self.wait_s + count / self.rate
        self.in_flight += 1
        self.most_in_flight = max(self.most_in_flight, self.in_flight)
        return FakeLaunch(self, offsets, self.busy_until, count / self.rate)

    def search(self, start, count, tests, rejects_early):
        patterns = (
            [(2**32 - 1, tests[3]), (2**32 - 1, tests[7])]
            if rejects_early
            else list(zip(tests[::2], tests[1::2], strict=True))
        )
        words = enumerate(map(word, range(start, start + count)))
        return [at for at, tested in words if any(tested & mask == value for mask, value in patterns)]


class NoThreads:
    """Compiles at once, in place of the pool."""

    def __init__(self, *_):
        pass

    def submit(self, function, argument):
        future = Future()
        future.set_result(function(argument))
        return future


def plan(size, is_compiled=True):
    return SimpleNamespace(find_size=lambda loop: size, request=lambda loop: is_compiled)


@pytest.fixture
def device(monkeypatch):
    fake = FakeDevice()
    monkeypatch.setattr(launches, "time", fake)
    monkeypatch.setattr(programs, "ThreadPoolExecutor", NoThreads)
    monkeypatch.setattr(launches, "BLOCKS_MIN", 500)
    monkeypatch.setattr(search, "PROOF_COUNT", 50)
    # A canary at the very end of a range is so short that a fault shows as another.
    monkeypatch.setattr(search, "random", SimpleNamespace(Random=lambda: random.Random(1)))
    monkeypatch.setattr(search, "choose_loop", lambda loops, size: loops[0])  # another would be proven anew
    return fake


def make_search(**params):
    return DeviceSearch(load_kernel("md5").puzzle(params or {"difficulty": 8}), OPENCL)


def list_hits(stop, start=START):
    return [n for n in range(start, stop) if md5(n).endswith(b"\0")]


def test_a_full_buffer_loses_no_hit_or_sample(device):
    device.records_max = 12
    found = Pipeline(device).finish(RangeRun(make_search(), START, START + 6000, 4096, SAMPLES)).found
    assert [hit.n for hit in found.hits] == list_hits(START + 6000)
    assert found.samples == (tuple(n for n in range(START, START + 6000) if word(n) & 63 == 5),)
    assert sum(device.counts) > 7000, "nothing was searched again"


def test_a_search_ends_right_after_the_last_wanted_hit(device):
    found = Pipeline(device).finish(RangeRun(make_search(), START, START + 10**6, 3, SAMPLES)).found
    hits = list_hits(START + 3000)[:3]
    assert ([hit.n for hit in found.hits], found.stopped_at) == (hits, hits[-1] + 1)
    assert max(found.samples[0]) < found.stopped_at


def test_short_numbers_need_no_loop(device):
    found = Pipeline(device).finish(RangeRun(make_search(), 90_000, 100_000, 4096)).found
    assert [hit.n for hit in found.hits] == list_hits(100_000, 90_000)
    assert device.counts == []


def test_the_next_lengths_are_compiled_before_the_first_launch(device):
    device.items_wanted = 2**20  # a large GPU
    feeder = Pipeline(device)
    prepared = make_search()
    feeder.runs.append(RangeRun(prepared, 0, 2**20, 4096))
    feeder.advance()
    orders = [prepared.make_order(range(10**power, 2**64), (), plan(100)) for power in range(5, 11)]
    assert device.compiled == [order.loop.program for order in orders]
    assert device.counts == []


def test_a_fast_device_compiles_further_ahead(device):
    device.items_wanted = 1
    run = RangeRun(make_search(), START - 10**6, START - 10**6 + 3000, 4096)
    Pipeline(device).finish(run)
    assert len(device.compiled) == 2


def test_the_parent_hears_of_a_compilation_after_all_other_progress(device):
    events = []
    prepared = DeviceSearch(
        load_kernel("md5").puzzle({"difficulty": 8}), OPENCL, lambda: events.append("progress")
    )
    launch = device.launch
    device.launch = lambda *arguments: events.append("launch") or launch(*arguments)
    Pipeline(device, lambda: events.append("compile")).finish(RangeRun(prepared, START, START + 9, 1))
    assert events[events.index("launch") - 1] == "compile"


def test_a_range_that_does_not_fit_is_refused():
    with pytest.raises(KernelError, match="must lie between"):
        RangeRun(make_search(difficulty=8, encoding="dec:3"), 0, 1001, 1)


def test_a_stopped_run_reports_only_what_was_checked(device):
    feeder = Pipeline(device)
    run = RangeRun(make_search(), START, START + 10**6, 4096)
    feeder.runs.append(run)
    while run.done == START:
        feeder.advance()
        device.sleep(feeder.poll_s)
    run.is_stopped = True
    assert feeder.advance() == [run]
    assert START < run.found.stopped_at < run.launched
    assert [hit.n for hit in run.found.hits] == list_hits(run.found.stopped_at)


def test_a_hang_is_noticed_although_every_run_is_stopped_early(device):
    feeder = Pipeline(device)
    prepared = make_search()
    feeder.finish(RangeRun(prepared, START, START + 9, 1))
    device.rate = 1e-9
    for _ in range(launches.HANG_S):
        feeder.runs.append(run := RangeRun(prepared, START, START + 9, 1))
        feeder.advance()
        device.sleep(1)
        run.is_stopped = True
    with pytest.raises(DeviceError, match="stopped responding"):
        feeder.advance()


@pytest.mark.slow
def test_two_short_launches_keep_the_device_busy_across_runs_without_spinning(device):
    device.rate = 100_000
    feeder = Pipeline(device)
    prepared = make_search()
    runs = [RangeRun(prepared, at, at + 10_000, 4096) for at in range(START, START + 100_000, 10_000)]
    feeder.runs += runs
    while feeder.is_busy:
        feeder.advance()
        device.sleep(feeder.poll_s)
    assert device.most_in_flight == 2
    assert 0.02 < max(device.counts) / device.rate < 0.1
    assert device.idle_s < 0.01
    assert device.sleeps < 300
    assert sum(run.busy_s for run in runs) == pytest.approx(1.0, rel=0.02)


@pytest.mark.slow
def test_launches_keep_their_size_while_they_wait_for_other_programs(device):
    device.rate = 100_000
    device.wait_s = 0.1
    Pipeline(device).finish(RangeRun(make_search(), START, START + 30_000, 4096))
    assert min(device.counts[-5:]) / device.rate > 0.02


@pytest.mark.slow
@pytest.mark.parametrize("has_timer", [True, False])
def test_launches_shrink_when_the_device_slows_down(device, has_timer):
    device.has_timer = has_timer
    device.rate = 400_000
    feeder = Pipeline(device)
    prepared = make_search()
    feeder.finish(RangeRun(prepared, START, START + 60_000, 4096))
    device.rate = 40_000
    feeder.finish(RangeRun(prepared, START, START + 40_000, 4096))
    assert max(device.counts[-5:]) / device.rate < 0.1


FAULTS = {
    "missed a planted digest": lambda offsets: [],
    "hashlib does not confirm": lambda offsets: sorted({*offsets, 0, 1, 2}),
    "twice": lambda offsets: offsets * 2,
    "outside its range": lambda offsets: [*offsets, 2**31],
    "far too many": lambda offsets: list(range(5000)),
}


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("params", [{"difficulty": 8}, {"digest": bytes(16)}], ids=["patterns", "early"])
@pytest.mark.parametrize("is_proven", [False, True])
def test_a_faulty_device_is_found_out_before_a_result_counts(device, fault, params, is_proven):
    feeder = Pipeline(device)
    prepared = make_search(**params)
    if is_proven:
        feeder.finish(RangeRun(prepared, START, START + 100, 4096))
    device.falsify = FAULTS[fault]
    run = RangeRun(prepared, START, START + 100, 4096)
    with pytest.raises(WrongResult, match=fault):
        feeder.finish(run)
    assert run.done == START


@pytest.mark.parametrize("blind", range(6))
def test_the_proof_needs_each_test_of_a_loop(device, blind):
    search_truly = device.search

    def search_without_one(start, count, tests, rejects_early):
        return search_truly(start, count, tests[: 2 * blind] + tests[2 * blind + 2 :], rejects_early)

    device.search = search_without_one
    with pytest.raises(WrongResult, match="missed a planted digest"):
        Pipeline(device).finish(RangeRun(make_search(), START, START + 100, 1))


def test_a_fast_device_iterates_over_the_word_that_lets_md5_be_undone_furthest():
    prepared = make_search(digest=bytes(16), encoding="[a-z]:7")

    def choose_width(*planned):
        return prepared.make_order(range(10**9), (), plan(*planned)).loop.shape.width

    assert (choose_width(10**5), choose_width(10**9)) == (1, 26**3)
    assert choose_width(10**9, False) == 1, "it does not wait for the better loop"


@pytest.mark.parametrize(("encoding", "count"), [("mask:" + "?a" * 8, 2**36), ("dec:17", 10 * 2**30)])
def test_only_the_number_of_work_items_limits_a_launch(monkeypatch, encoding, count):
    monkeypatch.setattr(search, "choose_loop", lambda loops, size: loops[0])
    order = make_search(digest=bytes(16), encoding=encoding).make_order(range(10 * 2**36), (), plan(2**36))
    assert len(order.integers) == count
    assert order.make_arguments(1).items < 2**31


def test_no_loop_has_more_work_items_than_31_bits_can_number(monkeypatch):
    monkeypatch.setattr(search, "choose_loop", lambda loops, size: loops[-1])
    order = make_search(difficulty=99, encoding="dec:17").make_order(range(7, 2**50), (), plan(2**50))
    assert order.make_arguments(1).items < 2**31 and order.loop.shape.width == 10**5


def test_a_puzzles_bytes_do_not_become_source_code():
    def write(text):
        prepared = make_search(difficulty=8, prefix=text, suffix=text, encoding=f"[{text.decode()}]:9")
        return prepared.make_order(range(100), (), plan(100)).loop.source.text

    assert write(b"abcde") == write(b'"}*/;')


def test_a_search_for_one_digest_reports_samples(device):
    run = RangeRun(make_search(digest=bytes(16)), START, START + 500, 1, SAMPLES)
    assert Pipeline(device).finish(run).found.samples == (
        tuple(n for n in range(START, START + 500) if word(n) & 63 == 5),
    )


def test_the_proof_of_the_next_loop_is_not_charged_to_a_launch(device, monkeypatch):
    device.rate = 10_000
    monkeypatch.setattr(search, "PROOF_COUNT", 1000)
    run = RangeRun(make_search(), START - 200, START + 200, 4096)
    Pipeline(device).finish(run)
    assert run.busy_s == pytest.approx(0.04, abs=0.015)


def test_a_costly_puzzle_has_results_before_anything_is_launched(device):
    costly = make_search(times=1000, difficulty=2)
    short = RangeRun(costly, 900, 940, 100)
    assert short.advance_on_host() and short.done < short.stop, "it can be stopped meanwhile"
    line = Pipeline(device)
    line.runs += [short, RangeRun(costly, START, START + 1, 1)]
    while not line.advance():
        pass
    assert [hit.n for hit in short.found.hits] == list(filter(costly.puzzle.check, range(900, 940)))
    assert not device.counts


def test_a_proof_runs_the_same_kernel_with_few_repeats():
    costly = make_search(times=1000, difficulty=60)
    order = costly.make_order(range(START, START + 9), (), plan(9))
    proof = next(costly.list_proofs(order))
    assert proof.loop.shape == order.loop.shape
    assert (proof.loop.chain.hash_count, order.loop.chain.hash_count) == (4, 1000)
    checked = dict(costly.check(proof, [n - proof.integers.start for n in set(proof.planted)]))
    assert list(checked.values()) == make_search(times=4, difficulty=60).puzzle.digests(checked)
