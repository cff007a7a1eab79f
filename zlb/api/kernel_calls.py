"""Runs the slices of a search as ordinary calls, wherever the calls of a grid run.

```
 the search's thread                          the runner's thread               a worker process
 Coordinator ◄─► Worker ── run ─► KernelCalls ── a `_SliceCall` in the queue ──► SentKernel
                        ◄─ take ─             ◄─ its result, and which peer ───
```

The search is a local one whose worker acts as a hub: it names the peer that has searched each slice. So the coordinator
confirms hits, gives credit, and has a cheat's integers searched again, all as for a subworker.
"""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Callable
from concurrent.futures import CancelledError
from contextlib import ExitStack, suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from zlb.api.grid_queues import GridQueues, plan_tracking
from zlb.api.machines import GridMachines
from zlb.calls.client.call_queue import CallQueue
from zlb.calls.client.lifecycle import Call, CallSpec, may_prefetch, pack_spec
from zlb.calls.client.options import DEFAULT_OPTIONS, Options
from zlb.calls.client.tally import format_error
from zlb.calls.packing.call_batch import Batch, Returned
from zlb.calls.packing.own_modules import list_own_imported
from zlb.calls.packing.pickled_calls import pack_by_value, pack_calls, travels_by_value, unpack_results
from zlb.calls.packing.resources import cores_here
from zlb.calls.program.submitter.environment import NamedVariables
from zlb.calls.sent_kernel import SentKernel, SliceResult
from zlb.core import humanize
from zlb.core.errors import ZlbError
from zlb.core.events import Event, JobEnded, JobProgress, WorkerAccused
from zlb.core.ids import NodeId, RunId, find_machine
from zlb.core.limits import COUNT_MAX, SAMPLES_PER_PART_MAX
from zlb.core.work import Outcome, Searched, SearchRange, Work, WorkFailed, make_hits
from zlb.kernels.function_kernel import FunctionKernel
from zlb.maps.work_kind import FUNCTIONS
from zlb.membership.grid_target import GridTarget
from zlb.protocols.calls.call_attempt import Eligibility
from zlb.search.kernel_runs import KernelRuns
from zlb.search.request import SearchRequest

if TYPE_CHECKING:
    from zlb.calls.client.answer_comparison import PeerAnswer


class KernelCalls(KernelRuns):
    """An executor that performs the runs of `request` as calls in `queue`, with the kernel as it is now.

    Raise `TypeError` if that cannot be pickled, `ValueError` if these machines cannot do the `verify` of `options`, and
    `ZlbError` if no peer takes calls.
    """

    def __init__(
        self, machines: GridMachines, queue: CallQueue, options: Options, request: SearchRequest
    ) -> None:
        super().__init__()
        self._queue = queue
        self._hold = queue.hold()
        with ExitStack() as on_failure:
            on_failure.callback(queue.release, self._hold)
            check = machines.read_check_rule(options).open_check(queue)
            lacks_modules = machines.find_target().engine is not None and queue.program.project is None
            function = _wrap_kernel(request, check is not None, lacks_modules)
            self._spec = pack_spec(self._hold, options._replace(timeout=None, check=check), function)
            on_failure.pop_all()
        self.kernel_bytes = sum(blob.size for blob in self._spec.function.blobs)
        self._has_peers = queue.find_referee() is not None
        self._calls: dict[RunId, _SliceCall] = {}
        """Those that have not ended. The runner's thread removes them."""
        self._avoided: set[str] = set()
        """The machines that have given a false result in this search. The user may have changed a global, so calls
        and later searches still use them."""
        self._expected_ns = 0
        """How long the latest slice took."""
        self._tally = queue.tallies.add_map(request.name or request.job.kernel, min(request.size, COUNT_MAX))
        """For dashboards. It counts integers."""
        self._has_begun = False

    def count_slots(self) -> int:
        return self._queue.count_slots()

    def on_event(self, event: Event) -> None:
        match event:
            case JobProgress() if not self._has_begun:
                self._has_begun = True
                self._tally.add_resumed(event.done)
            case WorkerAccused():
                self._avoided.add(find_machine(event.node))
                self._tally.retract(event.again)
            case JobEnded():
                self._tally.finish(is_complete=event.status not in ("cancelled", "failed"))

    def run(self, run_id: RunId, work: Work) -> None:
        assert isinstance(work, SearchRange), "a local search does nothing else"
        on_end = partial(self._on_end, run_id, work)
        call = _SliceCall(self._queue, self._spec, work, self._expected_ns, self._avoided, on_end)
        self._calls[run_id] = call
        call.start()

    def stop(self, run_id: RunId) -> None:
        """A slice that has begun ends soon by itself. An interrupt would lose its results, and perhaps its worker."""
        if call := self._calls.get(run_id):
            call.cancel(running=False)

    def close(self) -> None:
        for call in reversed(list(self._calls.values())):  # else cancelling one call would start the next
            call.cancel(running=True)
        self._tally.finish(is_complete=False)
        self._queue.release(self._hold)

    def _on_end(self, run_id: RunId, work: SearchRange, result: object, where: str, busy_ns: int) -> None:
        """Take a call's value or exception. Any thread may call this."""
        self._calls.pop(run_id, None)
        self._end(run_id, self._read_outcome(work, result, where, busy_ns))

    def _read_outcome(self, work: SearchRange, result: object, where: str, busy_ns: int) -> Outcome:
        if isinstance(result, CancelledError):
            return Searched(work.start, (), 0)
        if isinstance(result, str | BaseException):
            return WorkFailed(_describe_failure(result, where))
        found = _read_result(result, work)
        if found is None:
            return self._reject(work, where)
        stopped_at, hits, samples, warnings = found
        self._expected_ns = busy_ns
        if find_machine(where) not in self._avoided:
            self._tally.add(stopped_at - work.start, where)
        author = NodeId(where) if self._has_peers and where else None
        return Searched(stopped_at, tuple(make_hits(hits)), busy_ns, samples, warnings, author)

    def _reject(self, work: SearchRange, where: str) -> Outcome:
        """Handle a result that cannot be that of the slice."""
        if not (self._has_peers and where):
            return WorkFailed(f"kernel {work.kernel} returned an invalid result")
        if find_machine(where) not in self._avoided:
            self._avoided.add(find_machine(where))
            text = "%s returned an invalid result, and gets no more of this search"
            logging.getLogger("zlb").warning(text, humanize.text(where))
        return Searched(work.start, (), 0)


class _SliceCall(Call):
    """The call that searches one slice, and its entry in the queue. It runs on no machine that is `avoided` by then."""

    def __init__(
        self,
        queue: CallQueue,
        spec: CallSpec,
        work: SearchRange,
        expected_ns: int,
        avoided: set[str],
        on_end: Callable[[object, str, int], None],
    ) -> None:
        row = work.start, work.stop, work.hits_max, tuple(map(tuple, work.patterns))
        super().__init__(queue, spec, *pack_calls([row], {}, spec.name))
        self.options = spec.options
        self._work = work
        self._expected_ns = expected_ns
        self._avoided = avoided
        self._report = on_end
        if spec.files:
            self.add_files(spec.files, os.getcwd())

    def can_wait(self, ahead_ns: int) -> bool:
        return 0 < self._expected_ns <= ahead_ns and not self.history and may_prefetch(self.options)

    def take(self) -> Batch | None:
        batch = self.make_batch(self._expected_ns)
        if batch is not None and self._avoided:
            given = batch.eligibility or Eligibility(frozenset())
            batch.eligibility = given._replace(avoided=given.avoided | self._avoided.copy())
        return batch

    def finish_input(self, wait: bool) -> None:
        pass

    def _enqueue(self, is_retry: bool) -> None:
        self._queue.offer(self, first=is_retry)

    def _describe(self) -> str:
        return f"the search of {self._work.start} to {self._work.stop - 1} with {self._spec.name}"

    def _on_returned(self, batch: Batch, returned: Returned) -> None:
        try:
            values, errors = unpack_results(returned.results, batch.where)
        except BaseException as error:  # noqa: BLE001 - unpickling imports modules, which may even exit
            values, errors = [], {0: error}
        self._finish(values, errors, batch.where, returned.busy_ns)

    def _on_answered(self, answer: PeerAnswer, is_unchecked: bool) -> None:
        self._finish(answer.values, answer.errors, answer.where, answer.busy_ns)

    def _finish(self, values: list[Any], errors: dict[int, BaseException], where: str, busy_ns: int) -> None:
        result = next(iter(errors.values())) if errors else values[0]
        self._report(result, where, busy_ns)

    def _on_failed(self, error: BaseException) -> None:
        self._report(error, "", 0)

    def _on_cancelled(self) -> None:
        self._report(CancelledError(), "", 0)


def open_command_calls(
    target: GridTarget, verify: str | None, uses_volunteers: bool, request: SearchRequest
) -> KernelCalls:
    """Return the calls of a command's search, which has no grid. They end with the search."""
    machines = GridMachines(FUNCTIONS, target.endpoints, target.state_dir, None, uses_volunteers)
    machines.target = target._replace(slots=target.slots or cores_here())
    variables = NamedVariables(None, has_volunteers=uses_volunteers)
    machines.list_withheld = variables.list_withheld
    queues = GridQueues(machines, None, plan_tracking(None, (), None, None, None, variables))
    try:
        return KernelCalls(machines, queues.open_calls(), DEFAULT_OPTIONS.change(verify=verify), request)
    finally:
        queues.shut_down(wait=False, cancel_waiting=False, cancel_running=False)


def _wrap_kernel(request: SearchRequest, is_compared: bool, lacks_modules: bool) -> SentKernel:
    """If workers do not get the program's modules, as those of an engine, a function takes along what it uses."""
    kernel = request.kernel
    assert kernel is not None, "a submitter has the kernel of its job"
    travels_by_value(kernel.__module__)  # which notes a module that workers cannot import
    pickled = b""
    if lacks_modules and isinstance(kernel, FunctionKernel):
        modules = [name for members in list_own_imported().values() for _, name in members]
        with suppress(TypeError):  # its modules are then imported there, as for any function
            pickled = pack_by_value(kernel, sys.modules.keys() & modules)
    return SentKernel(kernel, request.params, is_compared, pickled)


def _read_result(result: object, work: SearchRange) -> SliceResult | None:
    """Return None unless it has the right form. A volunteer may have made it up."""
    try:
        found: SliceResult = msgspec.convert(result, SliceResult, builtin_types=(bytes,))
    except msgspec.ValidationError:
        return None
    stopped_at, hits, samples, _ = found
    if not work.start <= stopped_at <= work.stop or len(hits) > work.hits_max:
        return None
    if len(samples) != len(work.patterns) or any(len(some) > SAMPLES_PER_PART_MAX for some in samples):
        return None
    return found if all(work.start <= n < stopped_at for n, _ in hits) else None


def _describe_failure(failure: str | BaseException, where: str) -> str:
    """Return one line for the text of a kernel's failure, or for the exception of its call."""
    if isinstance(failure, str):
        text = f"{failure} on {humanize.shorten(where)}" if where else failure
    elif isinstance(failure, ImportError) and failure.name == SentKernel.__module__:
        text = f"a kernel that is sent needs zlb 0.12.0 or newer: upgrade {humanize.shorten(where) or 'the workers'}"
    elif isinstance(failure, ZlbError):
        text = str(failure)
    else:
        text = format_error(failure)
    return humanize.text(" ".join(text.split()))
