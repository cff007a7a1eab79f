"""Takes the orders of a `KernelDesk` to a worker process of this machine, which alone loads the kernel.

An endless integer, a crash in LLVM or the kernel's side effects then cannot reach the search.
"""

from concurrent.futures import CancelledError, Future

from zlb.browsers.desks import WorkerGone
from zlb.calls.client.call_queue import CallQueue, QueueHold
from zlb.calls.client.lifecycle import CallSpec
from zlb.sent.kernel_calls import describe_failure
from zlb.sent.slice_call import NO_INTEGERS, SliceCall, SliceEnd, SliceTerms, WorkerKilled
from zlb.sent.slice_machines import SliceMachines

SET_UP_S = 10.0
"""A call's timeout excludes the start of its worker, which can hang too."""


class DeskCalls:
    """Implements `KernelWorker`. `queue` has one worker, and no other calls."""

    def __init__(self, queue: CallQueue, hold: QueueHold, spec: CallSpec) -> None:
        self._queue, self._hold, self._spec = queue, hold, spec
        self._call: SliceCall | None = None
        """The latest one."""
        queue.count_slots()  # which starts the runner

    def ask(self, order: bytes, seconds: float) -> bytes | str:
        ended: Future[SliceEnd] = Future()
        terms = SliceTerms(0, 0, frozenset(), follows_failure=False, request=("answer", order))
        # Only a timeout replaces a worker that hangs before it begins the call. Cancelling would keep it.
        spec = self._spec._replace(options=self._spec.options._replace(timeout=seconds))
        call = SliceCall(self._queue, spec, NO_INTEGERS, terms, SliceMachines(), ended.set_result)
        self._call = call
        call.start()
        try:
            result = ended.result(seconds + SET_UP_S).result
        except TimeoutError:
            call.cancel(running=True)
            raise WorkerGone from None
        if isinstance(result, WorkerKilled | CancelledError | TimeoutError):
            raise WorkerGone
        return result if isinstance(result, bytes) else describe_failure(result, NO_INTEGERS)

    def close(self) -> None:
        if self._call is not None:
            self._call.cancel(running=True)
        self._queue.shutdown(wait=False, cancel_waiting=True, cancel_running=True)
        self._queue.release(self._hold)
