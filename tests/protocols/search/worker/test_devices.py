"""A worker with a device: who gets which slice, and what the coordinator is told."""

import pytest

from tests.support.link_facts import MEMBER
from tests.support.workers import Bench
from zlb.core.capacity import Capacity, Needs
from zlb.core.config import CoordinatorConfig, DeviceConfig, WorkerConfig
from zlb.core.devices import WHOLE_DEVICE
from zlb.core.limits import MS, SECOND
from zlb.core.work import DeviceLost, Measure, Measured, ReleaseDevice, Searched, SearchRange
from zlb.protocols.search.coordinator.chunk_size import ChunkSizer
from zlb.protocols.search.worker.device_slots import DeviceProbes
from zlb.protocols.search.worker.worker import Worker, knows_any_kernel
from zlb.wire.messages import LeaseGrant, TaskRequest

GPU = "opencl:0"
CPU_RATE = 1000
GPU_RATE = 1_000_000
LEASE = LeaseGrant(0, 10**7, 1)
COMMAND = Needs(gpus=WHOLE_DEVICE, devices=("0",))


def make_bench(uses_cpu=True, kernel="k", probes=None, others=()):
    bench = Bench(slots=2)
    devices = DeviceConfig(((GPU, "Fast"), *others), frozenset({kernel}), uses_cpu)
    bench.capacity = Capacity(2, gpus=["0"])
    config = WorkerConfig(slots=2, subleases=False, devices=devices)
    bench.core = Worker(
        "w",
        1,
        config,
        bench.ids,
        capacity=bench.capacity,
        links=MEMBER,
        knows_kernel=knows_any_kernel,
        device_probes=probes,
    )
    bench.core.rates["k"] = CPU_RATE
    bench.do(bench.core.measure_devices(Measure(kernel, b"", 2, MS)))
    assert bench.out.pop(0).device == GPU
    bench.do(bench.core.on_done(0, 0, Measured(GPU_RATE)))
    return bench


def probe(locked=(), gpus=("0",), count=None):
    return DeviceProbes({GPU: gpus}, lambda gpu: gpu not in locked, lambda *_: count)


def list_runs(bench):
    return [(run.device, run.stop - run.start) for run in bench.out.values() if isinstance(run, SearchRange)]


def find_state(bench):
    return bench.core.describe_devices()[0].state


def test_the_device_and_the_slots_take_slices_of_their_own_sizes_from_one_lease():
    bench = make_bench()
    assert find_state(bench) == "idle"
    bench.lease(LEASE)
    assert list_runs(bench) == [(GPU, 100_000)] * 2 + [("", 100)] * 4
    assert find_state(bench) == "hashing"


def test_a_device_alone_leaves_the_slots_free():
    bench = make_bench(uses_cpu=False)
    bench.lease(LEASE)
    assert list_runs(bench) == [(GPU, 100_000)] * 2
    assert bench.capacity.busy_slots == 0


@pytest.mark.parametrize(("uses_cpu", "total"), [(True, GPU_RATE + 2 * CPU_RATE), (False, GPU_RATE)])
def test_requests_loads_and_reports_spread_the_rate_over_the_slots(uses_cpu, total):
    bench = make_bench(uses_cpu)
    request = bench.request()
    assert request.rate * request.slots == bench.core.load("k").total_rate == total
    bench.transfer(LEASE)
    for run_id, run in list(bench.out.items()):
        bench.finish(run_id, outcome=Searched(run.stop, (), 100 * MS))
    bench.now += SECOND
    (part,) = bench.report().parts
    count = sum(done.count for done in part.done)
    assert count * SECOND / part.busy_ns == pytest.approx(total / 2)


def test_the_rate_of_a_device_follows_its_runs():
    bench = make_bench(uses_cpu=False)
    bench.lease(LEASE)
    bench.finish(1, outcome=Searched(100_000, (), 400 * MS))
    assert list_runs(bench)[-1] == (GPU, 25_000)
    assert bench.core.describe_devices()[0].rate == GPU_RATE / 4


def test_a_run_whose_end_was_noticed_with_the_one_before_does_not_inflate_the_rate():
    bench = make_bench(uses_cpu=False)
    bench.lease(LEASE)
    bench.finish(1, outcome=Searched(100_000, (), 199 * MS))
    bench.finish(2, outcome=Searched(200_000, (), MS))
    assert bench.core.describe_devices()[0].rate == pytest.approx(GPU_RATE)


def test_a_device_works_while_calls_have_every_slot():
    bench = make_bench()
    assert bench.capacity.acquire("calls", Needs(slots=2))
    bench.lease(LeaseGrant(0, 300_000, 1))
    assert list_runs(bench) == [(GPU, 100_000)] * 2
    assert any(isinstance(message, TaskRequest) for message in bench.tick())


def test_another_kernel_runs_on_the_cpu():
    bench = make_bench(uses_cpu=False, kernel="other")
    assert bench.request().rate == CPU_RATE
    bench.transfer(LEASE)
    assert list_runs(bench) == [("", 100)] * 4


def test_a_lost_device_gives_its_leases_back_without_an_error_and_the_cpu_takes_over():
    bench = make_bench(uses_cpu=False)
    bench.lease(LEASE, LeaseGrant(10**7, 10**7, 2))
    for run_id in (1, 2):
        bench.finish(run_id, outcome=DeviceLost("it crashed"))
    report, request = bench.tick()
    assert [(part.ended, part.done, part.error) for part in report.parts] == [(True, (), "")] * 2
    assert request.rate == CPU_RATE
    bench.transfer(LeaseGrant(0, 10**4, 3))
    assert list_runs(bench) == [("", 100)] * 4
    assert find_state(bench) == "failed"


def test_a_device_that_fails_its_measurement_gets_no_run():
    bench = make_bench()
    bench.do(bench.core.measure_devices(Measure("k", b"", 2, MS)))
    bench.out.clear()
    bench.do(bench.core.on_done(0, 1, DeviceLost("it crashed")))
    bench.lease(LEASE)
    assert list_runs(bench) == [("", 100)] * 4


def test_a_device_stops_while_a_command_has_a_gpu():
    bench = make_bench(uses_cpu=False)
    bench.lease(LEASE)
    assert bench.capacity.acquire("command", COMMAND) and bench.capacity.take_change()
    bench.do(bench.core.on_capacity(0))
    assert set(bench.stopped) == {1, 2} and find_state(bench) == "reserved"
    for run_id in (1, 2):
        bench.finish(run_id, outcome=Searched(bench.out[run_id].start, (), 0))
    bench.tick()
    bench.transfer(LeaseGrant(10**7, 10**7, 2))
    assert {device for device, _ in list_runs(bench)} == {""}
    bench.capacity.release("command", COMMAND)
    bench.do(bench.core.on_capacity(0))
    assert list_runs(bench).count((GPU, 100_000)) == 2


def test_a_device_yields_to_another_process_that_has_locked_a_gpu():
    bench = make_bench(probes=probe(locked=["0"]))
    bench.lease(LEASE)
    assert list_runs(bench) == [("", 100)] * 4


def test_a_device_goes_on_while_others_have_another_gpu():
    bench = make_bench(uses_cpu=False, probes=probe(locked=["0"], gpus=["1"]))
    bench.lease(LEASE)
    assert bench.capacity.acquire("command", COMMAND)
    bench.do(bench.core.on_capacity(0))
    assert list_runs(bench) == [(GPU, 100_000)] * 2 and not bench.stopped


def test_only_the_reserved_one_of_two_devices_stops():
    probes = probe()._replace(gpus={GPU: ["1"], "cuda:0": ["0"]})
    bench = make_bench(uses_cpu=False, probes=probes, others=[("cuda:0", "Fast")])
    del bench.out[1]
    bench.do(bench.core.on_done(0, 1, Measured(GPU_RATE)))
    bench.lease(LEASE)
    assert bench.capacity.acquire("command", COMMAND)
    bench.do(bench.core.on_capacity(0))
    assert [bench.out[run_id].device for run_id in bench.stopped] == ["cuda:0"] * 2


@pytest.mark.parametrize("is_own_call", [False, True])
def test_a_device_lets_go_of_a_reserved_gpu_without_waiting_for_its_runs(is_own_call):
    locked = []
    bench = make_bench(uses_cpu=False, probes=probe(locked))
    bench.lease(LEASE)
    if is_own_call:
        assert bench.capacity.acquire("command", COMMAND)
        bench.do(bench.core.on_capacity(0))
    else:
        locked.append("0")
        bench.tick(250 * MS)
    assert ReleaseDevice(GPU) in bench.out.values()
    for run_id in (1, 2):
        bench.finish(run_id, outcome=DeviceLost("it was ended"))
    assert find_state(bench) == "reserved", "that is no failure"


def test_an_idle_device_notices_the_lock_of_another_process():
    locked = []
    bench = make_bench(probes=probe(locked))
    assert bench.core.deadline() == 250 * MS, "a local search would take an earlier one for a suspension"
    bench.tick(250 * MS)
    assert not bench.out and bench.core.deadline() == 500 * MS
    locked.append("0")
    bench.tick(250 * MS)
    assert list(bench.out.values()) == [ReleaseDevice(GPU)]
    assert bench.core.deadline() > SECOND, "without a process there is nothing to poll for"


def test_a_failed_device_has_no_trial_while_its_gpu_is_reserved():
    locked = []
    bench = make_bench(uses_cpu=False, probes=probe(locked))
    bench.do(bench.core.measure_devices(Measure("k", b"", 2, MS)))
    bench.do(bench.core.on_done(0, 1, DeviceLost("it crashed")))
    locked.append("0")
    bench.tick(5 * SECOND)
    bench.lease(LEASE)
    assert list_runs(bench) == [("", 100)] * 4


def test_a_resting_worker_stops_its_device():
    bench = make_bench(uses_cpu=False)
    bench.lease(LEASE)
    bench.do(bench.core.on_rest(0))
    assert bench.stopped == [1, 2]
    bench.finish(1, stopped_at=50)
    assert list(bench.out) == [2]


@pytest.mark.parametrize(("claim", "believed"), [(1e7, 1e7), (5e9, 1e10)])
def test_a_coordinator_believes_a_claim_only_if_it_collapses(claim, believed):
    sizer = ChunkSizer(CoordinatorConfig())
    sizer.claim(1e10)
    sizer.claim(claim)
    assert sizer.rate == believed


def test_the_lease_of_many_gpus_has_no_more_samples_than_a_report_holds():
    sizer = ChunkSizer(CoordinatorConfig(), rate=1e13)
    sizer.allow_double(2**60)
    assert sizer.next_count(2**64, 1e13, 0) == 2**41


def test_the_device_finishes_the_oldest_lease_first():
    bench = make_bench(uses_cpu=False)
    bench.lease(LEASE, LeaseGrant(10**8, 10**7, 2))
    assert [run.start for run in bench.out.values()] == [0, 100_000]


def test_a_long_past_does_not_hide_that_a_device_has_slowed_down():
    bench = make_bench(uses_cpu=False)
    bench.lease(LeaseGrant(0, 10**9, 1))
    for rate in [GPU_RATE] * 50 + [GPU_RATE // 10] * 10:
        run_id, run = next(iter(bench.out.items()))
        bench.finish(run_id, outcome=Searched(run.stop, (), (run.stop - run.start) * SECOND // rate))
    assert bench.core.describe_devices()[0].rate == pytest.approx(GPU_RATE / 10, rel=0.05)


def test_an_idle_device_is_released_and_still_gets_the_next_job():
    bench = make_bench(uses_cpu=False)
    bench.tick(bench.core.deadline())
    assert (bench.now, list(bench.out.values())) == (30 * SECOND, [ReleaseDevice(GPU)])
    bench.lease(LEASE)
    assert list_runs(bench) == [(GPU, 100_000)] * 2


def test_a_failed_device_gets_leases_again_only_after_a_trial():
    bench = make_bench(uses_cpu=False)
    bench.do(bench.core.measure_devices(Measure("k", b"", 2, MS)))
    bench.do(bench.core.on_done(0, 1, DeviceLost("it crashed")))
    bench.tick(5 * SECOND)
    assert list_runs(bench) == []
    bench.lease(LEASE)
    assert list_runs(bench) == [(GPU, 1)] + [("", 100)] * 4
    bench.finish(3)
    assert list_runs(bench).count((GPU, 100_000)) == 2
    assert (bench.core.tested, bench.notices[-1]) == (0, "opencl:0 works again")


@pytest.mark.parametrize(
    ("uses_cpu", "taken_slots", "count", "runs"),
    [(True, 0, 3000, 0), (True, 0, 5000, 2), (False, 0, 3000, 2), (True, 2, 3000, 2)],
)
def test_a_short_length_is_left_to_slots_that_can_search_it(uses_cpu, taken_slots, count, runs):
    bench = make_bench(uses_cpu, probes=probe(count=count))
    assert bench.capacity.acquire("calls", Needs(slots=taken_slots))
    bench.lease(LEASE)
    bench.do(bench.core.on_capacity(0))
    assert list_runs(bench).count((GPU, 100_000)) == runs


def test_an_idle_device_takes_over_from_a_slot_that_stands_still():
    bench = make_bench(probes=probe(count=500))
    bench.lease(LeaseGrant(0, 500, 1))
    for run_id in list(bench.out):
        bench.finish(run_id)
    bench.tick(SECOND)
    assert not bench.stopped
    bench.tick(SECOND)
    bench.finish(bench.stopped[0], stopped_at=400)
    assert list_runs(bench) == [(GPU, 100)]


def test_the_first_runs_of_a_costly_puzzle_are_stopped_on_a_device_too():
    bench = make_bench(uses_cpu=False)
    bench.lease(LEASE)
    bench.tick(400 * MS)
    assert bench.stopped == [1, 2]
