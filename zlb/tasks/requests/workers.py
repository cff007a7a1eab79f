"""Keeps one worker process for each slot of a peer, with the modules of `--tasks` imported.

```
 importing ──► idle ◄──► serving
   ▲   │        │           │ a crash or a timeout
   │   ▼ fails  ▼ exits     ▼
   └── missing ◄────────────┘          after a failed import, the next one waits
```

Each worker is a `WorkerGroup` of its own in the peer's pool, so a request never lands in a process that still imports.
All state here belongs to the reactor's thread: the pool's callbacks only pass steps to it.
"""

from __future__ import annotations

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
from zlb.core.timers import Backoff
from zlb.core.work import Ending, Serve, Served
from zlb.drivers.reactor import Reactor, Step
from zlb.drivers.system.gpus import Gpus
from zlb.nodes.peer import Peer
from zlb.nodes.peer_parts.life import PeerPhase
from zlb.protocols.balancing.requests.desk import Service
from zlb.tasks.requests.served_tasks import ImportReport, import_tasks, serve_request
from zlb.wire.call_batches import Died, NotRun
from zlb.wire.request_messages import ServiceState

RETRY_S_MIN, RETRY_S_MAX = 2.0, 60.0
"""The wait before a failed import is repeated doubles from the first to the second."""
SANDBOX_HINT = " (the sandbox shows a directory only with --allow-read DIRECTORY)"

log = logging.getLogger("zlb")


class RequestWorkers:
    """The workers that perform the `Serve` runs of `peer`, which `reactor` drives."""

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
        """The reactor's, from its first step here."""
        self._confinement = confinement
        self._gpus = gpus
        self._serve_request = pack_function(serve_request)
        self._importing: set[WorkerGroup] = set()
        self._ready: dict[WorkerGroup, tuple[str, ...]] = {}
        """The idle and the serving workers, with their tasks."""
        self._idle: list[WorkerGroup] = []
        self._tasks: tuple[str, ...] = ()
        """Those that all ready workers have. They differ if a worker was replaced after an edit."""
        self._failure = ""
        """Why the latest import has failed; empty if it has succeeded."""
        self._backoff = Backoff(RETRY_S_MIN, RETRY_S_MAX)
        self._is_retry_planned = False

    def start_missing(self, now: int) -> list[Effect]:
        """Start a worker for each slot that lacks one."""
        self._thread_id = threading.get_ident()
        if self._peer.life.is_ending:
            return []
        if self._peer.life.rest_reason:  # the machine's owner may have needed the worker's memory
            self._plan_retry(RETRY_S_MIN)
            return []
        while len(self._importing) + len(self._ready) < self._pool.slots:
            group = WorkerGroup(
                self._on_output,
                is_direct=True,
                confinement=self._confinement,
                peer_labels=self._peer.config.labels_for_calls,
                gpus=self._gpus,
                serves_requests=True,
            )
            group.on_exit = partial(self._call, partial(self._on_exit, group))
            self._importing.add(group)
            arguments = self._modules, self._directory
            self._submit(group, pack_function(import_tasks), arguments, self._on_imported)
        return []

    def run(self, run_id: RunId, work: Serve) -> None:
        """Start a request. The peer orders that only while a worker is idle."""
        if not self._idle:  # it has died while the order waited for a record to become durable
            self._call(lambda now: self._peer.on_done(now, run_id, Served(Ending.HANDED_BACK)))
            return
        on_end = partial(self._on_served, run_id)
        self._submit(self._idle.pop(), self._serve_request, (work.task, work.params), on_end, work.timeout_ns)

    def _call(self, step: Step) -> None:
        """Pass a step to the reactor, whose own thread reads most replies."""
        if threading.get_ident() == self._thread_id:
            self._reactor.call_next(step)
        else:
            self._reactor.call(step)

    def _submit(
        self,
        group: WorkerGroup,
        function: PackedFunction,
        arguments: tuple[Any, ...],
        on_end: Callable[[WorkerGroup, Batch, BatchEnd, int], list[Effect]],
        timeout_ns: int = 0,
    ) -> None:
        def pass_end(batch: Batch, end: BatchEnd) -> None:
            self._call(partial(on_end, group, batch, end))

        packed = PackedArguments((), pickle.dumps(([arguments], {})), ())
        self._pool.submit(group, [Batch(NO_PROGRAM, function, packed, pass_end, timeout_ns=timeout_ns)])

    def _on_output(self, batch: Batch | None, stream: int, data: bytes) -> None:
        """What tasks print goes to the peer's log."""
        lines = data.decode(errors="replace").splitlines()
        notices = [Notice(f"task: {escape_controls(line)}") for line in lines if line]
        if self._peer.life.phase is PeerPhase.STOPPED:  # exit handlers run after the reactor's last step
            for notice in notices:
                self._reactor.on_event(notice)
        else:
            self._call(lambda now: list(map(Emit, notices)))

    # -- imports

    def _on_imported(self, group: WorkerGroup, batch: Batch, end: BatchEnd, now: int) -> list[Effect]:
        self._importing.remove(group)
        report = _read_report(batch, end)
        if not report.tasks:
            self._pool.close_group(group)
            self._on_import_failed(report)
            return self._report(now)
        is_news = not self._ready
        self._ready[group] = report.tasks
        self._idle.append(group)
        if len(self._ready) == self._pool.slots:
            self._failure = ""
            self._backoff.reset()
        effects = self._report(now)
        if is_news:
            effects.append(Emit(Notice(escape_controls(f"serving the tasks {', '.join(self._tasks)}"))))
        return effects

    def _on_import_failed(self, report: ImportReport) -> None:
        """Wrong options end a peer that is starting. Any other cause may pass, such as missing weights."""
        failure = escape_controls(report.failure)
        if self._confinement:
            failure += SANDBOX_HINT
        if report.is_usage_error and not (self._tasks or self._failure):
            raise ZlbError(f"--tasks: {failure}", ExitCode.USAGE)
        if failure != self._failure:
            trace = escape_controls(report.trace)
            log.error("%s", f"cannot import the tasks, and will try again: {failure}\n{trace}".rstrip())
        self._failure = failure
        if not self._is_retry_planned:
            self._plan_retry(self._backoff.take())

    def _plan_retry(self, wait_s: float) -> None:
        def retry(now: int) -> list[Effect]:
            self._is_retry_planned = False
            return self.start_missing(now)

        if not self._is_retry_planned:
            self._is_retry_planned = True
            timer = threading.Timer(wait_s, self._call, [retry])
            timer.daemon = True
            timer.start()

    def _report(self, now: int) -> list[Effect]:
        if self._ready:
            state = ServiceState.READY
            self._tasks = tuple(sorted(set.intersection(*map(set, self._ready.values()))))
        elif self._failure:
            state = ServiceState.FAILED
        else:
            state = ServiceState.IMPORTING
        service = Service(state, self._tasks, len(self._ready), self._failure[:TEXT_BYTES_MAX])
        return self._peer.on_service(now, service)

    # -- requests, and the loss of workers

    def _on_served(
        self, run_id: RunId, group: WorkerGroup, batch: Batch, end: BatchEnd, now: int
    ) -> list[Effect]:
        served = _read_outcome(batch, end)
        effects: list[Effect] = []
        if served.ending in (Ending.RETURNED, Ending.RAISED):
            self._idle.append(group)
        elif served.ending is Ending.TIMED_OUT:
            effects = self._replace(now, group, "a request has timed out")
        else:
            effects = self._replace(now, group, served.value.decode() or "its process has ended")
        return effects + self._peer.on_done(now, run_id, served)

    def _on_exit(self, group: WorkerGroup, now: int) -> list[Effect]:
        """The exit of a worker that is not idle also ends its batch, which is handled instead."""
        if group not in self._idle:
            return []
        self._idle.remove(group)
        return self._replace(now, group, "its process has ended")

    def _replace(self, now: int, group: WorkerGroup, why: str) -> list[Effect]:
        del self._ready[group]
        self._pool.close_group(group)
        self.start_missing(now)
        return [Emit(Notice(escape_controls(f"replacing a worker of the tasks: {why}"))), *self._report(now)]


def _read_report(batch: Batch, end: BatchEnd) -> ImportReport:
    if not (isinstance(end, Returned) and isinstance(end.results, bytes) and end.done):
        return ImportReport(failure=_explain_end(batch, end))
    try:
        return msgspec.msgpack.decode(end.results, type=ImportReport)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        return ImportReport(failure=f"its process sent a malformed reply: {error}")


def _read_outcome(batch: Batch, end: BatchEnd) -> Served:
    """A sandboxed worker may send anything."""
    if batch.expired:
        return Served(Ending.TIMED_OUT, busy_ns=batch.timeout_ns)
    if isinstance(end, NotRun):
        return Served(Ending.HANDED_BACK)
    if isinstance(end, Returned) and isinstance(end.results, bytes) and end.results and end.done:
        ending, value = end.results[0], end.results[1:]
        if ending == Ending.HANDED_BACK:
            return Served(Ending.HANDED_BACK)
        if ending in (Ending.RETURNED, Ending.RAISED) and len(value) <= REQUEST_BYTES_MAX:
            return Served(Ending(ending), value, end.busy_ns)
    return Served(Ending.LOST, _explain_end(batch, end).encode(), batch.ran_ns)


def _explain_end(batch: Batch, end: BatchEnd) -> str:
    if isinstance(end, NotRun):
        return end.why
    if isinstance(end, Died):
        return f"its process was ended by {end.how}{batch.quote_last_line()[:TEXT_BYTES_MAX]}"
    if isinstance(end, Returned) and end.last_error:
        return end.last_error.splitlines()[-1]
    return "its process gave no valid answer"
