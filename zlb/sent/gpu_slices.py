"""Runs slices of a sent kernel on the GPUs that trusted peers lend.

Each such GPU is a device of the search's own worker, which sizes its slices by its own rate: see `device_slots.py`. A
run on that device is a call with `gpus=1` that only its peer may take.

A GPU is optional, so nothing here fails the search or counts against a machine. Whatever goes wrong, the slice goes
back to the worker, which gives it to the CPUs. That includes a call that is late, because another program has the GPU.
"""

import time
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import CancelledError
from dataclasses import dataclass
from functools import partial

import msgspec

from zlb.calls.client.call_queue import CallQueue
from zlb.calls.client.lifecycle import CallSpec
from zlb.calls.sent_gpu import GpuReport
from zlb.core import humanize
from zlb.core.config import DeviceConfig
from zlb.core.ids import NodeId, RunId
from zlb.core.work import DeviceDeclined, DeviceLost, Hits, Outcome, SearchRange
from zlb.drivers.devices.process import warn_of_loss
from zlb.sent.slice_call import SliceCall, SliceEnd, SliceTerms
from zlb.sent.slice_machines import SliceMachines, show_peer

LATE_S = 5.0
"""A slice waits for at most one other on its GPU, and each ends after a second."""
TOO_OLD = "its zlb needs an upgrade"


@dataclass
class _GpuRun:
    """A run on a GPU that has no outcome yet."""

    work: SearchRange
    asked_at: float
    call: SliceCall | None = None
    """None while it gives way to the CPUs' calls."""

    @property
    def is_question(self) -> bool:
        return self.work.start == self.work.stop


class GpuSlices:
    """The GPUs of one search. `wake` is called in any thread when `take` has something; all else in the search's."""

    def __init__(
        self, queue: CallQueue, spec: CallSpec, machines: SliceMachines, wake: Callable[[], None]
    ) -> None:
        self._queue = queue
        check = spec.options.check
        self._is_allowed = check is None or check.trusted_suffice
        """Results that are compared must cover their whole slice, which would take a CPU far too long."""
        self._spec = spec._replace(options=spec.options._replace(gpus=1, retries=0, check=None))
        self._machines = machines
        self._wake = wake
        self._peers: dict[str, NodeId] = {}
        """By the name of each device so far."""
        self._runs: dict[RunId, _GpuRun] = {}
        self._ends: deque[tuple[RunId, SliceEnd | None]] = deque()
        """None stands for a run that is given back."""
        self._gives_way = False

    def count_working(self) -> int:
        """Return how many slots they occupy."""
        return len({run.work.device for run in self._runs.values() if not run.is_question})

    def find_devices(self) -> DeviceConfig:
        if self._is_allowed:
            for peer, count in self._queue.count_gpus(self._spec.options.resources).items():
                self._peers |= {f"{peer} GPU {number}": peer for number in range(count)}
        models = tuple((name, "") for name in self._peers)
        has_free_slots = self._queue.count_slots() > self.count_working()
        return DeviceConfig(models, uses_cpu=has_free_slots, tries_others=True, takes_slot=True)

    def run(self, run_id: RunId, work: SearchRange) -> None:
        self._runs[run_id] = _GpuRun(work, time.monotonic())
        self._start_calls()

    def stop(self, run_id: RunId) -> None:
        if (run := self._runs.get(run_id)) is None:
            return
        if run.call is None:
            self._report(run_id, None)
        else:
            run.call.cancel(running=False)

    def give_way(self, is_wanted: bool) -> None:
        """Start no calls while this is set. They come first in the queue, and might take every slot."""
        self._gives_way = is_wanted
        self._start_calls()

    def give_back_late(self) -> None:
        """A question holds no integers, so it may wait for as long as the GPU is taken."""
        for run_id, run in self._runs.items():
            if not run.is_question and time.monotonic() > run.asked_at + LATE_S:
                if run.call is not None:
                    run.call.cancel(running=True)
                self._report(run_id, None)

    def take(self) -> Iterator[tuple[RunId, SearchRange, Outcome]]:
        while self._ends:
            run_id, end = self._ends.popleft()
            if run := self._runs.pop(run_id, None):
                yield run_id, run.work, self._read_end(run.work, end) if end else DeviceDeclined()

    def close(self) -> None:
        for run in reversed(self._runs.values()):  # else cancelling one call would start the next
            if run.call is not None:
                run.call.cancel(running=True)

    def _start_calls(self) -> None:
        for run_id, run in self._runs.items():
            if run.call is None and not self._gives_way:
                work = run.work
                terms = SliceTerms(0, 0, frozenset(), follows_failure=False, peer=self._peers[work.device])
                arguments = work.start, work.stop, work.hits_max, *(work.bar or ())
                terms = terms._replace(request=("search_on_gpu", *arguments))
                report = partial(self._report, run_id)
                run.call = SliceCall(self._queue, self._spec, work, terms, self._machines, report)
                run.call.start()

    def _report(self, run_id: RunId, end: SliceEnd | None) -> None:
        self._ends.append((run_id, end))
        self._wake()

    def _read_end(self, work: SearchRange, end: SliceEnd) -> Outcome:
        peer = self._peers[work.device]
        if isinstance(end.result, CancelledError):
            return DeviceDeclined()
        if isinstance(end.result, BaseException):
            return DeviceLost(str(end.result))
        report = GpuReport(obstacle=TOO_OLD)
        if isinstance(end.result, bytes):
            report = msgspec.msgpack.decode(end.result, type=GpuReport)
        if searched := report.searched:
            return searched._replace(hits=Hits.of(searched.hits), author=peer)
        if lost := report.lost:
            warn_of_loss(lost, humanize.text(f"{show_peer(peer)}: {lost.detail}"))
            return lost
        obstacle = humanize.text(f"{show_peer(peer)} cannot use its GPU ({report.obstacle})")
        return report.declined or DeviceDeclined(obstacle)
