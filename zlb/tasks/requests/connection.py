"""A `Grid`'s connection for requests: the futures, and the thread that drives its `RequestSubmitter`.

The program's threads pack the arguments, and pass steps to the thread `zlb-requests`. Only that thread touches the
node. It unpacks the results and finishes the futures. `_changed` guards what both kinds of threads use.

Unpacking a long list takes seconds, in which that thread would answer no other request and send no heartbeat. So the
thread `zlb-results` unpacks those, and passes them back. All callbacks therefore run in `zlb-requests`.
"""

import itertools
import logging
import math
import os
import random
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

import zmq

from zlb.calls.client.options import Options
from zlb.calls.client.program_exit import check_not_exiting, live_queues
from zlb.calls.future import Future
from zlb.calls.packing.volunteer_results import TooManyValues, decode_value
from zlb.core import humanize
from zlb.core.effects import Effect
from zlb.core.errors import NobodyAnswers
from zlb.core.events import Event, NeighbourRefused, NeighbourUp, Notice
from zlb.core.grid_errors import Refused, Unreachable, WorkerLost
from zlb.core.limits import SECOND, TASKS_HELD_BYTES_MAX, TASKS_HELD_MAX
from zlb.core.timers import NEVER
from zlb.core.work import Ending
from zlb.drivers.feed_versions import feed_versions
from zlb.drivers.random_names import draw_node_id
from zlb.drivers.reactor import Reactor
from zlb.drivers.step_thread import StepThread
from zlb.drivers.system.signals import wait_interruptibly
from zlb.drivers.system.this_process import expect_large_messages
from zlb.green_threads import compute_aside
from zlb.membership.connections import open_bus
from zlb.membership.grid_target import GridTarget
from zlb.nodes.request_submitter import RequestSubmitter
from zlb.protocols.balancing.requests.client import RequestEnded, Unserved
from zlb.protocols.balancing.requests.lanes import Request
from zlb.protocols.balancing.requests.replicas import Wanted
from zlb.tasks.named_calls import CalledTask
from zlb.tasks.requests.payloads import pack_arguments, read_answer

QUICK_BYTES_MAX, QUICK_VALUES_MAX = 256 << 10, 1_000
"""A result within either limit is unpacked at once. An array of any size counts as a few values."""

log = logging.getLogger("zlb")


class RequestConnection:
    """The requests of one `Grid` and its views. `wait_s` is its argument `wait`."""

    def __init__(self, target: GridTarget, wait_s: float | None) -> None:
        self._endpoints = target.endpoints
        self._pid = os.getpid()
        self._changed = threading.Condition()
        self._ids = itertools.count()
        self._open: dict[int, tuple[Request, Future[Any]]] = {}
        """The requests that have no outcome yet. A cancelled one stays until the node ends it, as do its arguments."""
        self._open_bytes = 0
        self._awaited: set[int] = set()
        """Those of them whose futures are not done."""
        self._unsent: list[Request] = []
        self._is_shut = False
        self._failure = ""
        """Why the thread has ended; empty until then."""
        self._refusal = ""
        """What a peer has last said against this program."""

        expect_large_messages()
        self._context = zmq.Context()
        bus = open_bus(
            draw_node_id("g"), target.state_dir, target.endpoints, context=self._context, dials_peers=True
        )
        wait_ns = None if wait_s is None else int(min(wait_s * SECOND, NEVER))
        self._node = RequestSubmitter(bus.me, time.time_ns(), target.endpoints, random.Random(), wait_ns)
        self._reactor = Reactor(self._node, bus, self._on_event)
        self._unpacker = StepThread("zlb-results", "a result was not unpacked")
        self._thread = threading.Thread(target=self._run, name="zlb-requests", daemon=True)
        live_queues[self] = True
        self._thread.start()

    # -- for any thread

    def submit(
        self, task: CalledTask, args: Sequence[Any], kwargs: Mapping[str, Any], options: Options
    ) -> Future[Any]:
        """Raise what `pack_arguments` does, and `Refused` if too many requests are unfinished."""
        submitted_at = time.monotonic_ns()
        params = pack_arguments(task.name, args, kwargs)
        request = Request(
            id=next(self._ids),
            wanted=Wanted(task.name, options.labels, task.origin),
            params=params,
            timeout_ns=options.timeout_ns,
            retries=options.retries,
            queue_timeout_ns=math.ceil((options.queue_timeout or 0) * SECOND),
            submitted_at=submitted_at,
            feeds=feed_versions.pack_trailer(),
        )
        is_sent = partial(self._node.requests.is_sent, request.id)
        future: Future[Any] = Future(partial(self._cancel, request.id), is_sent)
        future.function_name = task.name
        with self._changed:
            self._check_room(request)
            self._open[request.id] = request, future
            self._open_bytes += len(params)
            self._awaited.add(request.id)
            self._unsent.append(request)
            is_first = len(self._unsent) == 1
        if is_first:
            self._reactor.call(self._send_unsent)
        return future

    def _check_room(self, request: Request) -> None:
        check_not_exiting()
        if self._is_shut:
            raise RuntimeError("cannot schedule new futures after shutdown")
        if self._failure:
            raise Unreachable(self._failure)
        if len(self._open) >= TASKS_HELD_MAX or self._open_bytes + len(request.params) > TASKS_HELD_BYTES_MAX:
            held = (
                f"{len(self._open):,} requests with {self._open_bytes >> 20} MiB of arguments are unfinished"
            )
            raise Refused(f"this Grid is overloaded: {held}. Wait for results, or add replicas")

    def shutdown(self, wait: bool, cancel_waiting: bool, cancel_running: bool) -> None:
        """Accept no more requests. The connection closes once all futures are done."""
        if os.getpid() != self._pid:  # a fork has no requests
            return
        with self._changed:
            self._is_shut = True
            futures = [future for _, future in self._open.values()]
            self._close_if_done()
        for future in reversed(futures):
            if cancel_running or (cancel_waiting and not future.running()):
                future.cancel()
        if wait and threading.current_thread() is not self._thread:
            with self._changed:
                wait_interruptibly(partial(self._changed.wait_for, lambda: not self._awaited))
            self._thread.join()

    def _cancel(self, request_id: int, _future: Future[Any]) -> None:
        def step(now: int) -> list[Effect]:
            return self._send_unsent(now) + self._node.requests.cancel(now, request_id)

        self._reactor.call(step)
        self._stop_awaiting(request_id)

    def _stop_awaiting(self, request_id: int) -> None:
        with self._changed:
            self._awaited.discard(request_id)
            self._close_if_done()

    def _close_if_done(self) -> None:
        if self._is_shut and not self._awaited:
            self._changed.notify_all()
            self._reactor.stop()

    # -- in the node's thread

    def _run(self) -> None:
        failure = "the grid was shut down"
        try:
            self._reactor.run()
        except BaseException as error:
            failure = f"the connection to the grid has failed: {error!r}"
            raise
        finally:
            with self._changed:
                self._failure = failure
                left, self._open = self._open, {}
            for request, future in left.values():
                future.finish(None, WorkerLost(failure))
                self._stop_awaiting(request.id)
            self._unpacker.close()
            self._context.term()  # delivers the goodbyes
            live_queues.pop(self, None)

    def _send_unsent(self, now: int) -> list[Effect]:
        with self._changed:
            requests, self._unsent = self._unsent, []
        return self._node.requests.submit(now, requests)

    def _on_event(self, event: Event) -> None:
        match event:
            case RequestEnded():
                self._on_ended(event)
            case Notice(text):
                log.warning("%s", _show(text))
            case NeighbourRefused(where, _, detail):
                self._refusal = f"{where} refused: {detail}"
            case NeighbourUp():
                self._refusal = ""

    def _on_ended(self, ended: RequestEnded) -> None:
        with self._changed:
            request, future = self._open[ended.request]
        future.where = ended.node
        result, error = _try(partial(self._read_result, request, ended))
        if isinstance(error, TooManyValues):
            future.begin()  # the node has forgotten it, and `shutdown` must not take it for a waiting one
            self._unpacker.submit(partial(self._unpack, future, ended))
        else:
            self._finish(request.id, result, error)

    def _finish(self, request_id: int, result: Any, error: Exception | None) -> None:
        with self._changed:
            request, future = self._open.pop(request_id)
            self._open_bytes -= len(request.params)
        future.finish(result, error)
        self._stop_awaiting(request_id)

    def _read_result(self, request: Request, ended: RequestEnded) -> Any:
        """Return what the task has returned, or raise what the program is to see, or `TooManyValues`."""
        if ended.ending is Ending.RETURNED and len(ended.value) > QUICK_BYTES_MAX:
            return decode_value(ended.value, QUICK_VALUES_MAX)
        if ended.ending is Ending.RETURNED:
            return decode_value(ended.value)
        subject = request.wanted.task
        if ended.node:
            subject += f" on {_show(ended.node)}"
        if ended.ending is Ending.RAISED:
            return read_answer(subject, Ending.RAISED, ended.value)
        if ended.ending is Ending.TIMED_OUT:
            raise TimeoutError(f"{subject} took longer than {request.timeout_ns / SECOND:g} s")
        if ended.ending is Ending.OVERLOADED:
            raise Refused(f"{subject} was not started, because that peer is overloaded: its queue is full")
        why = _show(ended.value.decode(errors="replace"))
        if ended.ending is Ending.LOST:
            raise WorkerLost(f"{subject} may have run, but has no result (retries={request.retries}): {why}")
        if ended.ending is Unserved.TOO_LATE:
            limit = f"queue_timeout={request.queue_timeout_ns / SECOND:g}"
            why = why or _show(self._refusal) or "no peer that serves tasks has answered"
            raise Refused(f"{request.wanted} was not started within {limit}: {why}")
        if self._refusal and not self._node.requests.has_offers:
            raise Refused(f"no peer serves {request.wanted}: {_show(self._refusal)}")
        if not self._node.neighbours.count:
            raise Unreachable(str(NobodyAnswers("peer", self._endpoints)))
        raise Refused(f"no peer serves {request.wanted}: {why}")

    # -- in the thread `zlb-results`

    def _unpack(self, future: Future[Any], ended: RequestEnded) -> None:
        result, error = None, None
        if not future.cancelled():
            unpack = partial(read_answer, "", Ending.RETURNED, ended.value)
            result, error = compute_aside(partial(_try, unpack))

        def finish(_now: int) -> list[Effect]:
            self._finish(ended.request, result, error)
            return []

        self._reactor.call(finish)


def _try(read: Callable[[], Any]) -> tuple[Any, Exception | None]:
    try:
        return read(), None
    except Exception as error:  # noqa: BLE001 - raised to whoever asks for the result
        return None, error.with_traceback(None)


def _show(text: str) -> str:
    return humanize.escape_controls(humanize.shorten(text))
