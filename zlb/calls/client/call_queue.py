"""The queue of a program's calls: which batch runs next, and who waits for the end.

Runners pull. Pushing calls to them would fix the order and the size of batches too early: a call of higher priority
could not overtake, and a `map` could not size its batches by how long its calls take. So the queue holds sources, a
`SingleCall` for each `submit` and a `MapCalls` for each `map`, and a `Runner` asks for a batch when it has room. It
starts each batch at most once; `lifecycle.py` decides what follows.

The program's threads add sources and `kick` the runner. The runner's thread takes batches and ends them, so the
callbacks of futures run there. The queues are deques, which need no lock for that.

Calls that ask for GPUs or labels can run only in some slots. In the common queue they would leave devices idle behind
other calls, and hold up other calls while their machines are busy. So they wait in *side queues*, which come first
whenever the runner can place them. Calls with only labels go there once their turn has come.
"""

import logging
import os
import threading
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Literal, Protocol

from zlb.calls.client.attempt_log import AttemptLog
from zlb.calls.client.options import Options
from zlb.calls.client.printed_output import show_output
from zlb.calls.client.program_exit import check_not_exiting, is_exiting, live_queues
from zlb.calls.client.tally import ProgramTallies
from zlb.calls.packing.call_batch import Batch, NextBatch, OnOutput, Program
from zlb.calls.packing.pickled_calls import PackedArguments, PackedFunction
from zlb.calls.program.submitter.function_cache import FunctionCache
from zlb.calls.program.submitter.program_tracker import ProgramTracker
from zlb.core.capacity import Needs
from zlb.core.limits import PRIORITY_MAX
from zlb.drivers.system.signals import limit_wait
from zlb.store.blobs import RecentBlobs
from zlb.workspace.undo.flusher import RecordFlusher

if TYPE_CHECKING:
    from pathlib import Path

    from zlb.calls.client.referee import Referee
    from zlb.core.ids import NodeId
    from zlb.drivers.step_thread import StepThread
    from zlb.workspace.moved_in.remains import SpareTrail
    from zlb.workspace.undo.recorder import Recorder


class Runner(ABC):
    """An executor of batches: child processes of this one, peers, or an engine."""

    is_remote = False
    """Whether its workers need copies of the program's modules."""
    is_engine = False
    grid_name = ""
    """This machine's fingerprint, if calls run on the peers of its grid."""
    home_folder = ""
    """See `Settings`."""

    @property
    @abstractmethod
    def slots(self) -> int:
        """How many batches run at once."""

    @property
    def referee(self) -> Referee | None:
        """The judge of volunteers' results; None unless calls run on peers."""
        return None

    def count_gpus(self, needs: Needs) -> dict[NodeId, int]:
        """Return how many GPUs each trusted peer lends that could run a call with these `needs`."""
        return {}

    def discover(self) -> None:  # noqa: B027 - optional
        """Wait until `slots` includes the peers that are about to answer."""

    def add_subject(self, subject: str) -> None:  # noqa: B027 - optional
        """Note a job or checkpoint that its calls compute, if they can outlive this process. See `run_records.py`."""

    def holds_back(self, needs: Needs) -> bool:
        """Return whether a batch with these GPUs or labels is waiting for them. Called from within the feed."""
        return False

    def explain_wait(self) -> str:
        """Return what calls have been waiting for, if anything."""
        return ""

    def is_hindered(self) -> bool:
        """Return whether its calls may be unable to use a free slot that suits their options."""
        return False

    def fit_memory(self, needs: Needs) -> int:
        """See `Grid.fit_memory`. It may block while peers are discovered."""
        return needs.memory

    @abstractmethod
    def explain_misfit(self, needs: Needs) -> str:
        """Return why a call with these options can never run; empty if it can, or if that is not known yet."""

    @abstractmethod
    def kick(self) -> None:
        """Take from the feed what there is room for."""

    def fill_slots(self) -> None:  # noqa: B027 - optional
        """Start the calls that have a free local slot, before a shutdown cancels the waiting ones."""

    @abstractmethod
    def stop(self, batch: Batch, running: bool = True) -> None:
        """End a batch early; one that has started only if `running`. `Batch.end` is called in any case."""

    @abstractmethod
    def close(self) -> None:
        """Cut off what still runs, and release all processes and connections."""


class HomeRunner(Protocol):
    """What repeats a batch on this machine, if its result on a peer does not count."""

    def offer(self, batch: Batch) -> str:
        """Run the batch, or else return why this machine cannot."""

    def stop(self, batch: Batch, running: bool) -> None:
        """It ignores batches that it does not have."""

    def close(self) -> None: ...


class BatchSource(Protocol):
    """A source of batches for a runner."""

    options: Options

    def can_wait(self, ahead_ns: int) -> bool:
        """Return False if it needs a free slot. Nothing behind it is prefetched then."""

    def take(self) -> Batch | None:
        """Return a batch, if it has one. It has left the queue, and must call `enqueue` if it has more."""

    def finish_input(self, wait: bool) -> None:
        """Called at shutdown, unless it is cancelled. It may block only with `wait`."""

    def cancel(self, running: bool) -> None:
        """Run no more of it; what runs goes on unless `running`."""


class QueueHold:
    """A claim on a queue's runner by a search, which goes on after its grid was closed. It is a `CallPacking`."""

    def __init__(self, queue: CallQueue) -> None:
        self._queue = queue
        self.functions = FunctionCache()

    @property
    def program(self) -> ProgramTracker:
        return self._queue.program

    def capture(self, function: PackedFunction, arguments: PackedArguments | None = None) -> Program:
        return self._queue.capture_if_held(function, arguments)


class CallQueue:
    """The calls that wait for a runner.

    Urgent ones go first, and the others take turns. `start` makes the runner when there is work.
    """

    def __init__(
        self,
        start: Callable[[NextBatch, OnOutput], Runner],
        program: ProgramTracker | None,
        state_dir: Path | None = None,
        spare_trail: SpareTrail | None = None,
    ) -> None:
        self._state_dir = state_dir
        self._spare_trail = spare_trail
        """Set for Python calls in a project. A run of commands has its own."""
        self._program = program
        """None if another process has packed all calls."""
        self.reports = program.reports if program else None
        self.tallies = ProgramTallies()
        self.functions = FunctionCache()
        self.recent = RecentBlobs()
        self.attempts = AttemptLog()
        self.durations_ns: dict[str, int] = {}
        """How long recent calls took, by the name of the function."""
        self._start = start
        self._pid = os.getpid()
        self._queues: tuple[deque[BatchSource], ...] = tuple(deque() for _ in range(PRIORITY_MAX + 1))
        self._side_queues: dict[tuple[int, Needs], deque[BatchSource]] = {}
        """By priority and needs. Entries are never removed, because another thread may be adding to one."""
        self._lock = threading.RLock()
        self._changed = threading.Condition(self._lock)
        self.state_lock = threading.RLock()
        """Guards the state of each `Call`. Nothing is called while it is held."""
        self._open: dict[BatchSource, None] = {}
        self._phase: Literal["open", "draining", "drained"] = "open"
        """`shutdown` begins the draining. The thread that ends it, by finding no work left, closes the runner."""
        self._holds: set[QueueHold] = set()
        self._is_close_due = False
        """Whether the runner is to be closed, or has been. The former lasts while there are holds."""
        self._runner: Runner | None = None
        self.is_remote = False
        """That of the runner, once there is one."""
        self.home: HomeRunner | None = None
        """A `Grid` with a project sets it when it starts a runner on other machines."""
        self._output_writer: StepThread | None = None
        self.undo_records = RecordFlusher()

    @property
    def program(self) -> ProgramTracker:
        assert self._program is not None
        return self._program

    @property
    def has_volunteers(self) -> bool:
        """Whether its program has asked for them. False if another process has packed all calls."""
        return self._program is not None and self._program.env.has_volunteers

    def check_open(self) -> None:
        """Raise `RuntimeError` if no more calls are taken."""
        if self._phase != "open":
            raise RuntimeError("cannot schedule new futures after shutdown")
        check_not_exiting()

    def count_slots(self) -> int:
        """Return how many batches run at once."""
        return max(1, (self._runner or self._start_runner()).slots)

    def count_gpus(self, needs: Needs) -> dict[NodeId, int]:
        """See `Runner.count_gpus`."""
        return (self._runner or self._start_runner()).count_gpus(needs)

    def discover_slots(self) -> int:
        """Like `count_slots`, for callers that ask only once. It may block for some round trips."""
        (self._runner or self._start_runner()).discover()
        return self.count_slots()

    def add_subject(self, subject: str) -> None:
        """See `Runner.add_subject`."""
        (self._runner or self._start_runner()).add_subject(subject)

    def find_referee(self) -> Referee | None:
        """Return None unless calls run on peers."""
        return (self._runner or self._start_runner()).referee

    def find_grid_name(self) -> str:
        """Return this machine's fingerprint if calls run on the peers of its grid; otherwise an empty text."""
        return self._runner.grid_name if self._runner else ""

    def explain_wait(self) -> str:
        """Return what calls on peers have been waiting for, if anything."""
        return self._runner.explain_wait() if self._runner else ""

    def is_hindered(self) -> bool:
        return self._runner is not None and self._runner.is_hindered()

    def fit_memory(self, options: Options) -> int:
        return (self._runner or self._start_runner()).fit_memory(options.resources)

    def explain_misfit(self, options: Options) -> str:
        assert self._runner is not None
        needs_special_peer = options.gpus or options.labels
        has_peers = self.is_remote and not self._runner.is_engine
        if has_peers and needs_special_peer and options.wait is not None:
            return ""  # such a peer may yet join
        return self._runner.explain_misfit(options.resources)

    def capture(self, function: PackedFunction, arguments: PackedArguments | None = None) -> Program:
        """Return the state of the program for new calls."""
        with self._lock:
            self.check_open()
            return self.capture_if_held(function, arguments)

    def capture_if_held(self, function: PackedFunction, arguments: PackedArguments | None) -> Program:
        """Like `capture`, also after the shutdown."""
        with self._lock:
            program = self.program.capture(
                (self._runner or self._start_runner()).is_remote, function, arguments
            )
        self.recent.keep(function.blobs + arguments.head + arguments.buffers if arguments else function.blobs)
        return program

    def begin(self, work: BatchSource) -> None:
        """Register new work, which must call `end` later."""
        with self._lock:
            self.check_open()
            self._open[work] = None

    def hold(self) -> QueueHold:
        """Keep a runner for calls that `shutdown` neither awaits nor cancels. Start another if it was closed."""
        hold = QueueHold(self)
        with self._lock:
            if self._is_close_due and not self._holds:
                self._runner = None
                self._output_writer = None
            self._holds.add(hold)
        return hold

    def release(self, hold: QueueHold) -> None:
        """End a hold, whose calls have ended or were cancelled. The last one completes a shutdown."""
        with self._lock:
            self._holds.discard(hold)
            is_last = self._is_close_due and not self._holds
        if is_last:
            self._close()

    def open_recorder(self) -> Recorder:
        """Return what records the changes that calls outside any job make to the user's files."""
        from zlb.drivers.system.directories import default_state_dir
        from zlb.workspace.undo.recorder import record_program

        return record_program(self._state_dir or default_state_dir())

    def open_output_writer(self) -> StepThread:
        """Return the thread that writes output files, and decodes large data.

        Called at `submit`, because no thread can be started while the interpreter exits.
        """
        from zlb.drivers.step_thread import StepThread

        with self._lock:
            self._output_writer = self._output_writer or StepThread(
                "zlb-outputs", "delivering the output files of a call failed"
            )
            return self._output_writer

    def enqueue(self, work: BatchSource) -> None:
        options = work.options
        (self._find_side_queue(options) if options.gpus else self._queues[options.priority]).append(work)

    def offer(self, work: BatchSource, first: bool = False) -> None:
        """Put work into its queue, and give out what there is room for."""
        options = work.options
        queue = self._find_side_queue(options) if options.gpus else self._queues[options.priority]
        if first:
            queue.appendleft(work)
        else:
            queue.append(work)
        assert self._runner is not None
        self._runner.kick()

    def stop(self, batch: Batch, running: bool = True) -> None:
        assert self._runner is not None
        if self.home and batch.is_repeated_at_home:
            self.home.stop(batch, running)
        else:
            self._runner.stop(batch, running)

    def end(self, work: BatchSource) -> None:
        """Nothing of this work is left to run."""
        # `submit` holds the lock most of the time, and waiting for it would cost two thread switches per call.
        # `shutdown` sets the phase before it reads `_open`, so at least one of the two sees that nothing is left.
        self._open.pop(work, None)
        if self._phase == "open":
            return
        with self._lock:
            is_last = not self._open and self._phase == "draining"
            if is_last:
                self._phase = "drained"
                self._changed.notify_all()
        if is_last:
            self._close()

    def shutdown(self, wait: bool, cancel_waiting: bool, cancel_running: bool = False) -> None:
        """Take no more calls; end the processes when the last call has ended. In a fork, which has none, do nothing."""
        if os.getpid() != self._pid:
            return
        if wait and cancel_waiting and not cancel_running and self._open and self._runner is not None:
            self._runner.fill_slots()
        with self._lock:
            if self._phase == "open":
                self._phase = "draining"
            left = list(self._open.copy())
            if not left:
                self._phase = "drained"
            self._changed.notify_all()
        if not left:
            self._close()
        try:
            for work in reversed(left):  # else cancelling one call would start the next
                if cancel_waiting or cancel_running:
                    work.cancel(cancel_running)
                else:
                    work.finish_input(wait=False)
            if wait:
                for work in left:
                    work.finish_input(wait=True)
            with self._lock:
                while wait and self._open:
                    self._changed.wait(limit_wait())
        except KeyboardInterrupt:
            self._close()
            raise
        if wait:
            self._close()
        if self._spare_trail and self.attempts.has_unseen_endings:
            self._spare_trail.report_calls(self.is_remote)

    def _close(self) -> None:
        with self._lock:
            self._is_close_due = True
            is_held = bool(self._holds) and not is_exiting()
            runner, output_writer = self._runner, self._output_writer
        if is_held:
            self.undo_records.flush()
            return
        if runner is not None:
            runner.close()
        if self.home is not None:
            self.home.close()
        if output_writer is not None:
            output_writer.close()
        self.undo_records.flush()
        self.functions = FunctionCache()
        self.recent = RecentBlobs()
        was_live = live_queues.pop(self, False)
        if was_live and self.is_remote and (summary := self.attempts.describe()):
            logging.getLogger("zlb").warning("%s", summary)

    def _start_runner(self) -> Runner:
        """Return the runner, which is started when it is first needed."""
        with self._lock:
            if self._runner is None:
                self._runner = self._start(self._feed, show_output)
                self.is_remote = self._runner.is_remote
                if self._program:
                    self._program.note_runner(self._runner.is_engine, self._runner.home_folder)
            live_queues[self] = True
            return self._runner

    def _feed(self, ahead_ns: int) -> Batch | None:
        """See `NextBatch`. Called by one thread at a time."""
        for queue in filter(None, reversed(self._queues)):
            while queue:
                options = queue[0].options
                side = self._choose_side_queue(options.priority) if self._side_queues else None
                if not side and options.labels and self._is_held_back(options.resources):
                    work = queue.popleft()  # another thread may have put a retry in front meanwhile
                    self._find_side_queue(work.options).append(work)
                    continue
                source = side or queue
                if ahead_ns and not source[0].can_wait(ahead_ns):
                    return None
                if (batch := source.popleft().take()) is not None:
                    batch.backlog += len(source)
                    return batch
        while self._side_queues and not ahead_ns and (side := self._choose_side_queue(0)):
            if (batch := side.popleft().take()) is not None:
                batch.backlog += len(side)
                return batch
        return None

    def _find_side_queue(self, options: Options) -> deque[BatchSource]:
        return self._side_queues.setdefault((options.priority, options.resources), deque())

    def _choose_side_queue(self, priority_min: int) -> deque[BatchSource] | None:
        """Return the most urgent one that has calls which the runner can take."""
        ready = [
            (priority, needs)
            for (priority, needs), queue in self._side_queues.copy().items()
            if queue and priority >= priority_min and not self._is_held_back(needs)
        ]
        return self._side_queues[max(ready)] if ready else None

    def _is_held_back(self, needs: Needs) -> bool:
        assert self._runner is not None
        return self._runner.holds_back(needs)
