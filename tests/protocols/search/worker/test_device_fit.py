"""A worker whose device may or may not suit a user's kernel."""

import pytest
from msgspec.structs import replace

from tests.support.link_facts import MEMBER
from tests.support.workers import Bench
from zlb.core.config import DeviceConfig, WorkerConfig
from zlb.core.devices import WHOLE_DEVICE
from zlb.core.limits import MS, SECOND
from zlb.core.work import DeviceDeclined, DeviceLost, Searched, SearchRange, WorkFailed
from zlb.protocols.search.worker.device_fit import ASK_NS, REST_NS_MIN
from zlb.protocols.search.worker.device_life import RETRY_NS_MIN
from zlb.protocols.search.worker.worker import Worker, knows_any_kernel
from zlb.wire.messages import JobSpec, LeaseGrant, TaskReport

GPU = "cuda:0"
DEVICES = DeviceConfig(((GPU, "Fast"),), frozenset({"md5"}), uses_cpu=False, tries_others=True)
CPU_RATE = 1000
DENSE = "puzzle.py, line 3: k has too many hits for a GPU"


class GpuBench(Bench):
    """A worker with two slots and a long lease."""

    def start(self, devices=DEVICES):
        config = WorkerConfig(slots=2, subleases=False, devices=devices, silence_ns=10**6 * SECOND)
        self.core = Worker("w", 1, config, self.ids, links=MEMBER, knows_kernel=knows_any_kernel)
        self.core.rates["k"] = CPU_RATE
        self.grants = 0
        self.lease(self._grant())
        return self

    def lease_again(self):
        self.tick()
        self.transfer(self._grant())

    def _grant(self):
        self.grants += 1
        return LeaseGrant(self.grants * 10**12, 10**12, self.grants)

    def list_runs(self, device=GPU):
        runs = {run_id: run for run_id, run in self.out.items() if isinstance(run, SearchRange)}
        return {run_id: run.stop - run.start for run_id, run in runs.items() if run.device == device}

    def answer(self, outcome=None):
        ((run_id, count),) = self.list_runs().items()
        assert count == 0, "a question holds no integers"
        self.finish(run_id, outcome=outcome or Searched(self.out[run_id].start, (), 0))

    def search_on_gpu(self, per_s, hindrance=""):
        run_id, count = next(iter(self.list_runs().items()))
        searched = Searched(self.out[run_id].stop, (), count * SECOND // per_s, hindrance=hindrance)
        self.finish(run_id, outcome=searched)

    def is_cpu_used(self):
        for run_id in self.list_runs(""):
            self.finish(run_id)
        return bool(self.list_runs(""))

    def list_warnings(self):
        self.tick(SECOND)
        reports = {sent.sequence: sent for sent in self.sent if isinstance(sent, TaskReport)}
        return [text for report in reports.values() for text in report.warnings]


@pytest.fixture
def bench():
    return GpuBench().start()


def test_the_cpu_searches_until_the_device_is_ready(bench):
    assert bench.is_cpu_used()
    bench.answer(DeviceDeclined())
    assert not bench.list_runs() and bench.core.deadline() <= ASK_NS
    bench.tick(ASK_NS)
    bench.answer()
    bench.search_on_gpu(10**9)
    assert all(bench.list_runs().values()) and not bench.is_cpu_used()


def test_slices_fit_a_device_that_is_a_thousand_times_as_fast(bench):
    bench.answer()
    bench.search_on_gpu(1000 * CPU_RATE)
    assert list(bench.list_runs().values())[-1] == 1000 * min(bench.list_runs("").values())


def test_the_cpu_helps_a_device_that_is_slower(bench):
    bench.answer()
    bench.search_on_gpu(int(1.5 * CPU_RATE))
    assert bench.is_cpu_used() and len(bench.list_runs()) == 2
    assert bench.list_warnings() == []


@pytest.mark.parametrize(("per_s", "rests"), [(CPU_RATE // 2, True), (int(1.5 * CPU_RATE), False)])
def test_a_device_gives_its_slot_back_to_a_faster_core(per_s, rests):
    bench = GpuBench().start(replace(DEVICES, takes_slot=True))
    bench.answer()
    for _ in range(2):
        bench.search_on_gpu(per_s)
    assert bool(bench.list_runs()) != rests
    assert bench.list_warnings() == [f"{GPU} is slower than one core, so the CPU searches instead"] * rests


def test_a_device_is_not_asked_while_a_call_has_its_gpu(bench):
    bench.answer(DeviceDeclined())
    bench.core._queue.devices._account.used["0"] = WHOLE_DEVICE
    bench.tick(ASK_NS)
    assert bench.is_cpu_used() and not bench.list_runs()


def test_a_hindered_device_goes_on_beside_the_cpu_while_it_is_faster(bench):
    bench.answer()
    bench.search_on_gpu(10**6, DENSE)
    assert bench.is_cpu_used() and len(bench.list_runs()) == 2
    assert bench.list_warnings() == []
    bench.search_on_gpu(10**6)
    assert not bench.is_cpu_used()


def test_a_hindered_device_that_is_slower_rests_with_one_line(bench):
    bench.answer()
    bench.search_on_gpu(CPU_RATE, DENSE)
    bench.finish(*bench.list_runs(), outcome=DeviceDeclined())
    bench.lease_again()
    bench.tick(REST_NS_MIN - MS)
    assert not bench.list_runs() and bench.is_cpu_used()
    bench.tick(MS)
    bench.answer()
    bench.search_on_gpu(CPU_RATE, DENSE)
    assert bench.list_warnings() == [f"{DENSE}, so the CPU searches instead"]


@pytest.mark.parametrize(
    ("outcome", "lines"),
    [(DeviceDeclined("no sine"), ["no sine, so the CPU searches instead"]), (WorkFailed("it raises"), [])],
)
def test_an_unfit_device_is_not_asked_again(bench, outcome, lines):
    bench.answer(outcome)
    assert bench.is_cpu_used()
    assert bench.list_warnings() == lines and not bench.list_runs()


def test_new_code_sends_the_integers_back_to_the_cpu(bench):
    bench.answer()
    bench.search_on_gpu(10**9)
    for run_id in bench.list_runs():
        bench.finish(run_id, outcome=DeviceDeclined())
    bench.lease_again()
    assert bench.is_cpu_used() and not bench.list_runs()
    bench.tick(ASK_NS)
    assert list(bench.list_runs().values()) == [0]


@pytest.mark.parametrize(("has_miscomputed", "runs"), [(False, [0]), (True, [])])
def test_a_lost_device_is_asked_again_unless_it_has_miscomputed(bench, has_miscomputed, runs):
    bench.answer(DeviceLost("it broke", has_miscomputed))
    bench.tick(ASK_NS)
    assert not bench.list_runs()
    bench.tick(RETRY_NS_MIN)
    assert bench.is_cpu_used() and list(bench.list_runs().values()) == runs


def test_a_device_that_appears_during_a_search_is_asked():
    bench = GpuBench().start(DeviceConfig())
    assert not bench.list_runs()
    bench.do(bench.core.on_devices(0, DEVICES))
    assert list(bench.list_runs().values()) == [0]


def test_no_device_is_asked_about_a_named_task():
    assert not GpuBench(spec=JobSpec("task:f", b"", 0)).start().list_runs()
