"""What becomes of a slice on a peer's GPU. The test plays the scheduler and the peers."""

from concurrent.futures import CancelledError
from contextlib import closing
from types import SimpleNamespace
from unittest.mock import MagicMock, Mock

import msgspec
import pytest

from zlb.calls.client.lifecycle import CallSpec
from zlb.calls.client.options import DEFAULT_OPTIONS
from zlb.calls.runners.peer_runner import PeerRunner
from zlb.calls.sent_gpu import GpuReport
from zlb.core.devices import WHOLE_DEVICE
from zlb.core.events import JobProgress
from zlb.core.grid_errors import WorkerLost
from zlb.core.work import DeviceDeclined, DeviceLost, Hit, Searched, SearchRange
from zlb.sent import gpu_slices
from zlb.sent.gpu_slices import LATE_S, TOO_OLD, GpuSlices
from zlb.sent.kernel_calls import GPUS_AFTER_NS, KernelCalls
from zlb.sent.slice_call import SliceEnd
from zlb.sent.slice_machines import SliceMachines

WORK = SearchRange("puzzle", b"", 0, 100, 9, device="b GPU 1")


def open_slices(check=None, slots=3):
    queue = MagicMock()
    queue.count_gpus.return_value = {"a": 1, "b": 2}
    queue.explain_misfit.return_value = ""
    queue.count_slots.return_value = slots
    spec = CallSpec("puzzle", Mock(), Mock(), DEFAULT_OPTIONS._replace(check=check), None)
    slices = GpuSlices(queue, spec, SliceMachines(), lambda: None)
    slices.find_devices()
    return slices, queue


def list_offered(queue):
    return [call.args[0] for call in queue.offer.call_args_list]


def test_each_gpu_is_a_device_whose_calls_only_its_peer_takes():
    slices, queue = open_slices()
    assert [name for name, _ in slices.find_devices().models] == ["a GPU 0", "b GPU 0", "b GPU 1"]
    slices.run(1, WORK)
    batch = list_offered(queue)[0].take()
    assert batch.gpus == WHOLE_DEVICE
    assert [batch.eligibility.admits(peer, False) for peer in "ab"] == [False, True]


@pytest.mark.parametrize(("trusted_suffice", "count"), [(False, 0), (True, 3)])
def test_results_that_are_compared_stay_on_cpus(trusted_suffice, count):
    slices, _ = open_slices(SimpleNamespace(trusted_suffice=trusted_suffice))
    assert len(slices.find_devices().models) == count


def test_the_cpu_gets_no_slices_while_gpus_have_every_slot():
    slices, _ = open_slices(slots=1)
    slices.run(1, WORK._replace(stop=0))
    assert slices.find_devices().uses_cpu
    slices.run(2, WORK)
    assert not slices.find_devices().uses_cpu


def test_calls_wait_while_they_give_way():
    slices, queue = open_slices()
    slices.give_way(True)
    slices.run(1, WORK)
    assert list_offered(queue) == []
    slices.give_way(False)
    assert len(list_offered(queue)) == 1


@pytest.mark.parametrize(
    ("result", "outcome"),
    [
        (GpuReport(Searched(50, (Hit(7, b"d"),), 5)), Searched(50, [Hit(7, b"d")], 5, author="b")),
        (GpuReport(lost=DeviceLost("it differs", True)), DeviceLost("it differs", True)),
        (GpuReport(declined=DeviceDeclined()), DeviceDeclined()),
        (GpuReport(obstacle="no driver"), DeviceDeclined("b cannot use its GPU (no driver)")),
        ("TypeError in 0.15.0", DeviceDeclined(f"b cannot use its GPU ({TOO_OLD})")),
        (WorkerLost("it has left"), DeviceLost("it has left")),
        (CancelledError(), DeviceDeclined()),
    ],
)
def test_no_result_fails_the_search(result, outcome):
    slices, queue = open_slices()
    slices.run(1, WORK)
    (call,) = list_offered(queue)
    call._report(SliceEnd(call, msgspec.msgpack.encode(result) if isinstance(result, GpuReport) else result))
    assert list(slices.take()) == [(1, WORK, outcome)]


def test_the_failure_of_a_gpu_names_its_peer(caplog):
    slices, queue = open_slices()
    slices.run(1, WORK)
    (call,) = list_offered(queue)
    call._report(SliceEnd(call, msgspec.msgpack.encode(GpuReport(lost=DeviceLost("cuda:0 failed\x1b")))))
    list(slices.take())
    (line,) = caplog.messages
    assert line.startswith("b: cuda:0 failed") and "\x1b" not in line


def test_gpus_give_way_once_they_have_every_slot():
    _, queue = open_slices(slots=2)
    spec = CallSpec("puzzle", Mock(blobs=[]), Mock(), DEFAULT_OPTIONS, None)
    with closing(KernelCalls(queue, Mock(), spec, MagicMock(total=1000))) as calls:
        progress = MagicMock(JobProgress, size=1000, done=0, elapsed_ns=GPUS_AFTER_NS)
        calls.on_event(progress)
        calls.find_devices()
        calls.run(1, WORK._replace(device=""))
        calls.run(2, WORK)
        assert calls.count_slots() == 1
        calls.run(3, WORK._replace(device="a GPU 0"))
        calls.on_event(progress)
        calls.run(4, WORK)
        assert len(list_offered(queue)) == 3


def test_a_volunteers_gpu_is_not_counted():
    def make_session(node):
        return Mock(node=node, is_volunteer=node == "v", status=Mock(gpus=2), explain_misfit=lambda needs: "")

    runner = Mock(_scheduler=Mock(sessions={node: make_session(node) for node in "tv"}))
    assert PeerRunner.count_gpus(runner, DEFAULT_OPTIONS.resources) == {"t": 2}


def test_a_late_slice_is_given_back_once_but_a_question_waits(monkeypatch):
    clock = Mock(**{"monotonic.return_value": 0})
    monkeypatch.setattr(gpu_slices, "time", clock)
    slices, _ = open_slices()
    slices.run(1, WORK._replace(stop=0))
    slices.run(2, WORK)
    slices.give_back_late()
    assert list(slices.take()) == []
    clock.monotonic.return_value = LATE_S + 1
    slices.give_back_late()
    assert list(slices.take()) == [(2, WORK, DeviceDeclined())]
