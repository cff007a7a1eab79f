"""The keeper's thread that coordinates a detached search, and sends its slices as calls."""

import logging
import random
import secrets
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from typing import TYPE_CHECKING

from msgspec.structs import replace

from zlb.calls.client.call_queue import CallQueue
from zlb.calls.client.lifecycle import CallSpec
from zlb.core.config import WorkerConfig
from zlb.core.errors import ZlbError
from zlb.core.events import Event, JobProgress
from zlb.core.held_searches import name_holder
from zlb.core.ids import Endpoint, NodeId
from zlb.core.job_summary import JobSummary
from zlb.core.limits import WARNINGS_PER_JOB_MAX
from zlb.drivers.extras import require_extra
from zlb.drivers.reactor import Reactor
from zlb.drivers.runtime import run_reactor
from zlb.drivers.stop_token import StopToken
from zlb.jobs.folder import JobFolder
from zlb.jobs.runner import make_supervisor
from zlb.jobs.stored.job_machines import CancelledEarly, JobMachines
from zlb.jobs.stored.map_files import MapReader, read_plan
from zlb.membership.connections import expand_trackers, open_bus
from zlb.membership.grid_target import GridTarget
from zlb.nodes.search_holder import SearchHolder
from zlb.protocols.tracker.queries import JobView
from zlb.search.direct_search import CALL_SLICE_NS
from zlb.search.local_worker import make_local_worker
from zlb.sent.held.calls import HeldCalls, HitChecker
from zlb.sent.kernel_calls import CAUGHT

if TYPE_CHECKING:
    from zlb.browsers.tab_runs import TabRuns

STOP_S = 5.0
"""How long a holder may take to save its results and to say goodbye."""
LOADING = "its keeper is loading the kernel"

log = logging.getLogger("zlb")


class Holder(logging.Handler):
    """A thread that coordinates the search of `folder`, which the `trackers` have described as `view`.

    It first loads the kernel, and then waits for a peer. Only then does it register with the trackers. As a handler, it
    passes this process's warnings on to the submitter. Other threads may use its public members.
    """

    def __init__(
        self, folder: JobFolder, trackers: tuple[Endpoint, ...], view: JobView, on_end: Callable[[], None]
    ) -> None:
        super().__init__(logging.WARNING)
        self.node: SearchHolder | None = None
        """Set once it can coordinate."""
        self.failure: Exception | None = None
        """Set before `on_end` is called, which also happens when zlb was upgraded."""
        self._folder = folder
        self._trackers = trackers
        self._view = view
        self._on_end = on_end
        self._calls: HeldCalls | None = None
        self._obstacle = LOADING
        """Why there are no `_calls` yet."""
        self._warnings: deque[str] = deque(maxlen=WARNINGS_PER_JOB_MAX)
        """Those that the node has yet to get."""
        self._latest_warning = ""
        self._stop = StopToken()
        self._thread = threading.Thread(target=self._run, name="zlb-holder", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        self._stop.request()
        self._thread.join(STOP_S)

    def explain_wait(self) -> str:
        """Return why the search makes no progress."""
        if self._calls is None:
            return self._obstacle
        if reason := self._calls.explain_wait():
            return reason
        slow = "the peers have their slices, but may be compiling, throttled or slow"
        return f"{slow}. The latest warning: {self._latest_warning}" if self._latest_warning else slow

    def emit(self, record: logging.LogRecord) -> None:
        if not vars(record).get("is_event"):  # volunteers come and go
            self._latest_warning = record.getMessage()
            self._warnings.append(self._latest_warning)

    def _run(self) -> None:
        log.addHandler(self)
        try:
            with ExitStack() as stack:
                self._coordinate(*self._open_runs(stack))
        except CancelledEarly:
            pass
        except Exception as error:  # noqa: BLE001 - the runner reports or raises it
            self.failure = error
        finally:
            log.removeHandler(self)
            self._on_end()

    def _open_runs(self, stack: ExitStack) -> tuple[HeldCalls, TabRuns | None]:
        folder = self._folder
        record = folder.read_record()
        first = record.first_summary
        reader = MapReader(folder.path, record.store_format)
        supervisor = make_supervisor(folder, lambda: self._stop.requested, self._on_end)
        supervisor = supervisor._replace(write_summary=self._note_obstacle)
        machines = JobMachines(folder.path, reader, record.store_format, first, supervisor, is_resumed=True)
        is_at_home = folder.is_collected_here()

        def open_own_worker() -> tuple[CallQueue, CallSpec]:
            queue = CallQueue(lambda feed, _: machines.start_local_runner(1, feed, False, is_at_home), None)
            stack.callback(queue.shutdown, wait=False, cancel_waiting=True, cancel_running=True)
            return queue, _without_journal(reader.read_spec())

        stack.callback(machines.queue.shutdown, wait=False, cancel_waiting=True, cancel_running=True)
        checker = HitChecker(*open_own_worker())
        checker.load()
        self._obstacle = "its keeper is looking for peers"
        machines.connect()

        line = self._view.line
        tally = machines.queue.tallies.add_map(line.name or first.progress.name, line.size)
        tally.resume(replace(first.progress, total=line.size))
        tally.search = line.job
        spec = _without_journal(machines.read_spec())
        self._calls = HeldCalls(machines.queue, spec, tally, checker, self._view.accused)
        rules = read_plan(folder.path, record.store_format).rules
        if not rules.lends:
            return self._calls, None
        try:
            require_extra("web", "aiohttp")
            from zlb.sent.desk_calls import DeskCalls
            from zlb.sent.held.lending import add_tabs

            queue, spec = open_own_worker()
            desk = DeskCalls(queue, queue.hold(), spec)
            return self._calls, add_tabs(
                self._calls, desk, self._accuse, folder, self._view, stack, rules.confirms_tabs
            )
        except (OSError, ZlbError) as error:
            log.warning("browsers cannot join until zlb retry %s, because on its keeper: %s", line.job, error)
            return self._calls, None

    def _accuse(self, author: str, why: str) -> None:
        """For any thread, once the node runs."""
        assert self.node is not None
        self._reactor.call(partial(self.node.on_caught, node=NodeId(author), why=why))

    def _note_obstacle(self, summary: JobSummary) -> None:
        self._obstacle = summary.detail

    def _coordinate(self, calls: HeldCalls, tabs: TabRuns | None) -> None:
        runs = tabs or calls

        def on_event(event: Event) -> None:
            runs.on_event(event)
            if isinstance(event, JobProgress):
                reactor.call_next(partial(node.on_resize, slots=runs.count_slots()))
                if devices := runs.find_devices():
                    reactor.call_next(partial(node.on_devices, devices=devices))
                while self._warnings:
                    reactor.call_next(partial(node.on_warning, text=self._warnings.popleft()))

        state_dir = self._folder.state_dir
        name = name_holder(self._view.line.job, secrets.randbits(16), self._view.line.new_folder)
        bus = open_bus(NodeId(name), state_dir, self._trackers)
        config = WorkerConfig(
            slots=calls.count_slots(), slice_ns=CALL_SLICE_NS, run_ns=CALL_SLICE_NS, interrupts_runs=False
        )
        worker = make_local_worker(bus.me, time.time_ns(), config, GridTarget(state_dir, 0))
        trackers = expand_trackers(bus, self._trackers)
        node = self.node = SearchHolder(worker, trackers, calls.oracle, random.SystemRandom())
        reactor = self._reactor = Reactor(node, bus, on_event, runs)
        calls.referee.on_caught = lambda peer: self._accuse(peer, CAUGHT)
        run_reactor(reactor, self._stop)


def _without_journal(spec: CallSpec) -> CallSpec:
    return spec._replace(options=spec.options._replace(measures_memory=False))
