"""Keeps one worker process for each slot of a peer, with the modules of `--tasks` imported.

```
 importing ──► idle ◄──► serving
   ▲   │        │           │ a crash or a timeout
   │   ▼ fails  ▼ exits     ▼
   └── missing ◄────────────┘          after a failed import, the next one waits
```

The driver obeys `StartWorker` and `CloseWorker`, and answers with `Imported` and `Exited`. Workers have numbers, which
are never used again.
"""

from collections.abc import Mapping
from types import MappingProxyType
from typing import NamedTuple

from zlb.core.events import CallEvent, Notice
from zlb.core.humanize import escape_controls
from zlb.core.limits import SECOND, TEXT_BYTES_MAX
from zlb.core.node import Core, Subcore
from zlb.core.timers import NEVER, Backoff
from zlb.core.work import Ending, Served
from zlb.protocols.balancing.requests.desk import Service
from zlb.wire.request_messages import ServiceState

RETRY_NS_MIN, RETRY_NS_MAX = 2 * SECOND, 60 * SECOND
"""The wait before a failed import is repeated doubles from the first to the second."""
ENDED = "its process has ended"


class StartWorker(CallEvent, frozen=True):
    """An order to start a process that imports the tasks."""

    worker: int


class CloseWorker(CallEvent, frozen=True):
    """An order to end a process, if it has not ended."""

    worker: int


class ImportFailed(CallEvent, frozen=True):
    """A new reason why workers cannot import the tasks. If it `is_fatal`, the peer has to exit."""

    failure: str
    trace: str
    is_fatal: bool


WorkerOrder = StartWorker | CloseWorker | ImportFailed


class Imported(NamedTuple):
    """The end of a worker's import. `tasks` has the batch size of each task, and is empty after a `failure`."""

    worker: int
    tasks: Mapping[str, int]
    failure: str = ""
    trace: str = ""
    is_usage_error: bool = False
    """Whether the peer's options are at fault, and not an exception in the user's code."""
    origins: Mapping[str, str] = MappingProxyType({})
    """The module and name of each task."""


class Exited(NamedTuple):
    """The end of a worker's process."""

    worker: int


class WorkerRoster(Subcore):
    """The workers of a peer with `slots` slots for requests. With 0, the peer has no tasks."""

    def __init__(self, owner: Core, slots: int) -> None:
        super().__init__(owner)
        self._slots = slots
        self._last_number = 0
        self._importing: set[int] = set()
        self._ready: dict[int, Imported] = {}
        """The idle and the serving workers, with their tasks."""
        self._idle: list[int] = []
        self._failure = ""
        """Why the latest import has failed; empty once all workers are ready."""
        self._backoff = Backoff(RETRY_NS_MIN, RETRY_NS_MAX)
        self.start_at = 0 if slots else NEVER
        """When `start_missing` is due. A resting peer puts that off: its owner may have needed the memory."""
        self.service = Service(ServiceState.IMPORTING if slots else ServiceState.NONE)
        """These two are to be read only."""

    @property
    def has_idle(self) -> bool:
        return bool(self._idle)

    def start_missing(self) -> None:
        """Start a worker for each slot that lacks one."""
        self.start_at = NEVER
        while len(self._importing) + len(self._ready) < self._slots:
            self._last_number += 1
            self._importing.add(self._last_number)
            self._emit(StartWorker(self._last_number))

    def take_idle(self) -> int:
        """Return a worker, which serves until `on_served`."""
        return self._idle.pop()

    def on_imported(self, now: int, imported: Imported) -> None:
        self._importing.remove(imported.worker)
        if not imported.tasks:
            self._on_import_failed(now, imported)
            return
        self._ready[imported.worker] = imported
        self._idle.append(imported.worker)
        if len(self._ready) == self._slots:
            self._failure = ""
            self._backoff.reset()
        self._describe_service()
        if len(self._ready) == 1:
            self._emit(Notice(escape_controls(f"serving the tasks {', '.join(self.service.tasks)}")))

    def _on_import_failed(self, now: int, imported: Imported) -> None:
        """Wrong options end a peer that is starting. Any other cause may pass, such as missing weights."""
        self._emit(CloseWorker(imported.worker))
        failure = escape_controls(imported.failure)
        if failure != self._failure:
            is_starting = not (self.service.tasks or self._failure)
            trace = escape_controls(imported.trace)
            self._emit(ImportFailed(failure, trace, imported.is_usage_error and is_starting))
        self._failure = failure
        if self.start_at == NEVER:
            self.start_at = now + self._backoff.take()
        self._describe_service()

    def on_served(self, now: int, worker: int, served: Served) -> None:
        ending, value = served.answers[0]
        if ending in (Ending.RETURNED, Ending.RAISED):
            self._idle.append(worker)
        elif ending is Ending.TIMED_OUT:
            self._replace(now, worker, "a request has timed out")
        else:
            self._replace(now, worker, value.decode() or ENDED)

    def on_exited(self, now: int, worker: int) -> None:
        """Replace an idle worker that has exited. Other workers are handled when their run or import ends."""
        if worker in self._idle:
            self._idle.remove(worker)
            self._replace(now, worker, ENDED)

    def _replace(self, now: int, worker: int, why: str) -> None:
        del self._ready[worker]
        self._emit(Notice(escape_controls(f"replacing a worker of the tasks: {why}")))
        self._emit(CloseWorker(worker))
        self.start_at = now
        self._describe_service()

    def _describe_service(self) -> None:
        """Offer what all ready workers have. They differ if one was replaced after an edit."""
        failure = self._failure[:TEXT_BYTES_MAX]
        if not self._ready:
            state = ServiceState.FAILED if failure else ServiceState.IMPORTING
            self.service = self.service._replace(state=state, workers=0, failure=failure)
            return
        ready = self._ready.values()
        served = [{(task, one.origins.get(task, "")) for task in one.tasks} for one in ready]
        origins = dict(sorted(set.intersection(*served)))
        batches = tuple(min(one.tasks[task] for one in ready) for task in origins)
        self.service = Service(
            ServiceState.READY, tuple(origins), len(ready), failure, batches, tuple(origins.values())
        )
