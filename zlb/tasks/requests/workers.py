"""The processes that serve a peer's requests. `WorkerRoster` decides when they start, serve and end.

Each worker is a `WorkerGroup` of its own in the peer's pool, so a request never lands in a process that still imports.
All state here belongs to the reactor's thread: the pool's callbacks only pass steps to it.
"""

import logging
import os
import pickle
import threading
from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec

from zlb.calls.packing.call_batch import NO_PROGRAM, Batch, BatchEnd, Returned
from zlb.calls.packing.pickled_calls import PackedArguments, PackedFunction, pack_function
from zlb.calls.pool.confinement import Confinement
from zlb.calls.pool.worker_group import WorkerGroup
from zlb.calls.pool.worker_pool import WorkerPool
from zlb.core.effects import Effect, Emit
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.events import Notice
from zlb.core.humanize import escape_controls
from zlb.core.ids import RunId
from zlb.core.limits import REQUEST_BYTES_MAX, TEXT_BYTES_MAX
from zlb.core.work import Ending, Serve, Served
from zlb.drivers.reactor import Reactor, Step
from zlb.drivers.system.gpus import Gpus
from zlb.nodes.peer import Peer
from zlb.nodes.peer_parts.life import PeerPhase
from zlb.protocols.balancing.requests.worker_roster import (
    CloseWorker,
    Exited,
    Imported,
    ImportFailed,
    StartWorker,
    WorkerOrder,
)
from zlb.tasks.requests.served_tasks import ImportReport, import_tasks, serve_requests
from zlb.wire.call_batches import Died, NotRun

SANDBOX_HINT = " (the sandbox shows a directory only with --allow-read DIRECTORY)"

log = logging.getLogger("zlb")
_decode_answers = msgspec.msgpack.Decoder(tuple[tuple[Ending, bytes], ...]).decode


class RequestWorkers:
    """The driver of the `WorkerOrder` events and the `Serve` runs of `peer`, which `reactor` drives."""

    def __init__(
        self,
        modules: tuple[str, ...],
        peer: Peer,
        pool: WorkerPool,
        reactor: Reactor,
        confinement: Confinement | None,
        gpus: Gpus,
    ) -> None:
        self._modules = modules
        self._directory = os.getcwd()
        self._peer = peer
        self._pool = pool
        self._reactor = reactor
        self._thread_id = 0
        """The reactor's, from its first order."""
        self._confinement = confinement
        self._gpus = gpus
        self._serve_requests = pack_function(serve_requests)
        self._groups: dict[int, WorkerGroup] = {}
        reactor.divert(WorkerOrder, self._obey)

    def _obey(self, order: WorkerOrder) -> None:
        self._thread_id = threading.get_ident()
        match order:
            case StartWorker(worker):
                self._start(worker)
            case CloseWorker(worker):
                self._pool.close_group(self._groups.pop(worker))
            case ImportFailed(failure, _, is_fatal=True):
                raise ZlbError(f"--tasks: {failure}", ExitCode.USAGE)
            case ImportFailed(failure, trace):
                log.error("%s", f"cannot import the tasks, and will try again: {failure}\n{trace}".rstrip())

    def run(self, run_id: RunId, work: Serve) -> None:
        on_end = partial(self._on_served, run_id, work)
        arguments = work.task, work.requests, work.feeds
        self._submit(work.worker, self._serve_requests, arguments, on_end, work.timeout_ns)

    def _start(self, worker: int) -> None:
        group = self._groups[worker] = WorkerGroup(
            self._on_output,
            is_direct=True,
            confinement=self._confinement,
            peer_labels=self._peer.config.labels_for_calls,
            gpus=self._gpus,
            serves_requests=True,
        )
        group.on_exit = partial(self._call, lambda now: self._peer.on_request_worker(now, Exited(worker)))
        arguments = self._modules, self._directory
        self._submit(worker, pack_function(import_tasks), arguments, partial(self._on_imported, worker))

    def _call(self, step: Step) -> None:
        """Pass a step to the reactor, whose own thread reads most replies."""
        if threading.get_ident() == self._thread_id:
            self._reactor.call_next(step)
        else:
            self._reactor.call(step)

    def _submit(
        self,
        worker: int,
        function: PackedFunction,
        arguments: tuple[Any, ...],
        on_end: Callable[[Batch, BatchEnd, int], list[Effect]],
        timeout_ns: int = 0,
    ) -> None:
        def pass_end(batch: Batch, end: BatchEnd) -> None:
            self._call(partial(on_end, batch, end))

        packed = PackedArguments((), pickle.dumps(([arguments], {})), ())
        batch = Batch(NO_PROGRAM, function, packed, pass_end, timeout_ns=timeout_ns)
        self._pool.submit(self._groups[worker], [batch])

    def _on_output(self, batch: Batch | None, stream: int, data: bytes) -> None:
        """What tasks print goes to the peer's log."""
        lines = data.decode(errors="replace").splitlines()
        notices = [Notice(f"task: {escape_controls(line)}") for line in lines if line]
        if self._peer.life.phase is PeerPhase.STOPPED:  # workers exit after the reactor's last step
            for notice in notices:
                self._reactor.on_event(notice)
        else:
            self._call(lambda now: list(map(Emit, notices)))

    def _on_imported(self, worker: int, batch: Batch, end: BatchEnd, now: int) -> list[Effect]:
        report = _read_report(batch, end)
        failure = report.failure
        if self._confinement:
            failure += SANDBOX_HINT
        imported = Imported(
            worker, report.tasks, failure, report.trace, report.is_usage_error, report.origins
        )
        return self._peer.on_request_worker(now, imported)

    def _on_served(self, run_id: RunId, work: Serve, batch: Batch, end: BatchEnd, now: int) -> list[Effect]:
        return self._peer.on_done(now, run_id, _read_outcome(work, batch, end))


def _read_report(batch: Batch, end: BatchEnd) -> ImportReport:
    if not (isinstance(end, Returned) and isinstance(end.results, bytes) and end.done):
        return ImportReport(failure=_explain_end(batch, end))
    try:
        return msgspec.msgpack.decode(end.results, type=ImportReport)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        return ImportReport(failure=f"its process sent a malformed reply: {error}")


def _read_outcome(work: Serve, batch: Batch, end: BatchEnd) -> Served:
    if batch.expired:
        return _end_all(work, Ending.TIMED_OUT, busy_ns=batch.timeout_ns)
    if isinstance(end, NotRun):
        return _end_all(work, Ending.HANDED_BACK)
    if isinstance(end, Returned) and isinstance(end.results, bytes) and end.done:
        answers = _read_answers(work, end.results)
        if answers:
            return Served(answers, end.busy_ns)
        if answers is not None:
            return _end_all(work, Ending.HANDED_BACK)
    return _end_all(work, Ending.LOST, _explain_end(batch, end), batch.ran_ns)


def _end_all(work: Serve, ending: Ending, why: str = "", busy_ns: int = 0) -> Served:
    return Served(((ending, why.encode()),) * len(work.requests), busy_ns)


def _read_answers(work: Serve, packed: bytes) -> tuple[tuple[Ending, bytes], ...] | None:
    """Return None unless this is a valid result of `serve_requests`. A sandboxed worker may send anything."""
    try:
        answers = _decode_answers(packed)
    except msgspec.MsgspecError:
        return None
    if len(answers) not in (0, len(work.requests)):
        return None
    for ending, value in answers:
        if ending not in (Ending.RETURNED, Ending.RAISED) or len(value) > REQUEST_BYTES_MAX:
            return None
    return answers


def _explain_end(batch: Batch, end: BatchEnd) -> str:
    if isinstance(end, NotRun):
        return end.why
    if isinstance(end, Died):
        return f"its process was ended by {end.how}{batch.quote_last_line()[:TEXT_BYTES_MAX]}"
    if isinstance(end, Returned) and end.last_error:
        return end.last_error.splitlines()[-1]
    return "its process gave no valid answer"
