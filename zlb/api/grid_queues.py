"""Creates the queues of a `Grid` when they are first used.

Importing them is most of a short program's time. Putting that off until the first call lets it overlap with the start
of the first worker. `tests/calls/test_early_worker.py` checks that `zlb.Grid()` does not load them.
"""

import datetime  # noqa: F401 - msgspec crashes later if a Ctrl-C interrupts its own import of this
import os
import sys
import threading
import weakref
from collections.abc import Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Any

from zlb.calls.client.program_exit import check_not_exiting
from zlb.calls.packing.resources import call_depth, cores_here
from zlb.calls.program.common.import_hooks import FastImports
from zlb.workspace import CONDA_VARIABLE, INCLUDE_VARIABLE, PROJECT_VARIABLE, UNUSED_CONDA, UNUSED_INCLUDES
from zlb.workspace.warned import warn_once

if TYPE_CHECKING:
    from zlb.api.machines import GridMachines
    from zlb.calls.client.call_queue import CallQueue, Runner
    from zlb.calls.client.single_call import SingleCall
    from zlb.calls.packing.call_batch import NextBatch, OnOutput
    from zlb.calls.packing.run_packages import RunPackages
    from zlb.calls.program.submitter.environment import NamedVariables
    from zlb.calls.program.submitter.program_tracker import ProgramTracker
    from zlb.tasks.requests.connection import RequestConnection
    from zlb.tasks.task_queue import NamedCallQueue
    from zlb.workspace.project.definition import ProjectArgument
    from zlb.workspace.project.project_files import ProjectFiles


class GridQueues:
    """The queues for calls of functions, named tasks and requests. A grid shares them with its views from `options`.

    `wait_s` is how long the first call waits for a peer.
    """

    add_call: partial[SingleCall]
    """Set before `calls`."""

    def __init__(
        self,
        machines: GridMachines,
        wait_s: float | None,
        track_program: Callable[[], ProgramTracker],
    ) -> None:
        self.calls: CallQueue | None = None
        self.named_calls: NamedCallQueue | None = None
        self.requests: RequestConnection | None = None
        self.away_notice = ""
        """What the user is told when a call runs on another machine. `ProcessPoolExecutor` sets it before
        `open_calls`."""
        self._machines = machines
        self._wait_s = wait_s
        self._track_program = track_program
        self._is_shut = False
        self._lock = threading.RLock()
        """Any thread may submit a grid's first call. The lock is reentrant because `open_for` calls `open_calls`, and a
        signal handler may call `shut_down` during either."""

    def open_for(self, function: object) -> None:
        """Like `open_calls`, when a call of this function is about to be made."""
        check_not_exiting()
        with self._lock:
            is_first = self.calls is None and not self._is_shut
            if is_first and (slots := self._machines.count_local_slots()):
                from zlb.calls.pool.worker_launch import EarlyWorker

                is_sent_by_value = getattr(function, "__module__", None) == "__main__"
                self._machines.early_worker = EarlyWorker(slots, ("cloudpickle",) if is_sent_by_value else ())
            self.open_calls()

    def open_calls(self) -> CallQueue:
        with self._lock:
            if self.calls is None:
                with FastImports():
                    from zlb.calls.client.call_queue import CallQueue
                    from zlb.calls.client.single_call import SingleCall

                program = self._track_program()
                spare_trail = program.project.trace_spares() if program.project else None
                calls = CallQueue(self._start_runner, program, self._machines.state_dir, spare_trail)
                calls.program.away_notice = self.away_notice
                if self._is_shut:  # so that it refuses calls
                    calls.shutdown(wait=False, cancel_waiting=False)
                self.add_call = partial(SingleCall, calls)
                self.calls = calls
            return self.calls

    def _start_runner(self, feed: NextBatch, on_output: OnOutput) -> Runner:
        assert self.calls is not None
        runner = self._machines.start_runner(self.calls, self._wait_s, feed, on_output)
        if runner.is_remote and self.calls.program.project:
            from zlb.calls.runners.local_runner import LocalRunner, SideRunner

            slots = self._machines.limit or cores_here()
            self.calls.home = SideRunner(partial(LocalRunner, slots, on_output=on_output))
        return runner

    def open_named_calls(self) -> NamedCallQueue:
        from zlb.tasks.task_queue import NamedCallQueue

        with self._lock:
            self.named_calls = self.named_calls or NamedCallQueue(self._machines.uses_volunteers)
            return self.named_calls

    def open_requests(self) -> RequestConnection:
        from zlb.tasks.requests.connection import RequestConnection

        with self._lock:
            if self._is_shut:
                raise RuntimeError("cannot schedule new futures after shutdown")
            if self.requests is None:
                self.requests = RequestConnection(self._machines.find_target(), self._wait_s)
                # A program may drop a grid without shutting it down. `program_exit` handles the others.
                weakref.finalize(self, self.requests.shutdown, False, False, False).atexit = False
            return self.requests

    def shut_down(self, wait: bool, cancel_waiting: bool, cancel_running: bool) -> None:
        """This imports nothing: a Ctrl-C or a signal handler may have interrupted the loading."""
        with self._lock:
            self._is_shut = True
        task_queues = [queue for queue in (self.named_calls, self.requests) if queue is not None]
        for queue in task_queues:  # cancel them before waiting for anything
            queue.shutdown(False, cancel_waiting, cancel_running)
        if self.calls is not None:
            self.calls.shutdown(wait, cancel_waiting, cancel_running)
        for queue in task_queues:
            queue.shutdown(wait, cancel_waiting, cancel_running)
        self._machines.close()


def open_project(
    given: ProjectArgument,
    files: Iterable[str | os.PathLike[str]] | str | os.PathLike[str] | None,
    machines: GridMachines,
    has_engine: bool,
) -> ProjectFiles | None:
    """Return the project of a `Grid`, with its `files` on top. Raise `ValueError`, `TypeError` or `OSError`."""
    if given is None and PROJECT_VARIABLE not in os.environ:
        if os.environ.get(INCLUDE_VARIABLE):
            warn_once(INCLUDE_VARIABLE, UNUSED_INCLUDES)
        if os.environ.get(CONDA_VARIABLE) == "1":
            warn_once(CONDA_VARIABLE, UNUSED_CONDA)
        return None
    from zlb.workspace.project.definition import choose_project

    project = choose_project(given, machines.uses_volunteers, has_engine)
    if project is None:
        return None
    with FastImports():
        from zlb.workspace.project.project_files import ProjectFiles

    return ProjectFiles(project, files or (), [os.fspath(machines.state_dir)])


def choose_call_packages(
    requirements: Iterable[str] | str | os.PathLike[str] | None,
    project: ProjectFiles | None,
    has_volunteers: bool,
) -> RunPackages | None:
    """Check this argument of `Grid`."""
    if requirements is None and project is None:
        return None
    from zlb.calls.packing.run_packages import describe_for_calls

    if project is None:
        packages = describe_for_calls(requirements, "")
        return packages.by_name() if has_volunteers else packages
    if any(project.conda):
        from zlb.calls.packing.conda_packages import describe_conda_calls

        return describe_conda_calls(requirements, [project.root, *project.parts.paths], *project.conda)
    return describe_for_calls(requirements, project.root, project.parts.paths)


def plan_tracking(
    initializer: Callable[..., object] | None,
    initargs: tuple[Any, ...],
    max_tasks_per_child: int | None,
    packages: RunPackages | None,
    files: Iterable[str | os.PathLike[str]] | str | os.PathLike[str] | None,
    variables: NamedVariables,
    project: ProjectFiles | None = None,
) -> Callable[[], ProgramTracker]:
    """Check these arguments of `Grid`, and return a function that makes the tracker for them."""
    if initializer is not None and not callable(initializer):
        raise TypeError(f"initializer must be a callable, not {initializer!r:.40}")
    if initializer is None and initargs:
        raise ValueError("initargs needs an initializer")
    if max_tasks_per_child is not None and type(max_tasks_per_child) is not int:
        raise TypeError(f"max_tasks_per_child must be an integer, not {max_tasks_per_child!r}")
    if max_tasks_per_child is not None and max_tasks_per_child <= 0:
        raise ValueError(f"max_tasks_per_child must be >= 1, not {max_tasks_per_child}")
    tasks_max = min(max_tasks_per_child or 0, sys.maxsize)

    def track() -> ProgramTracker:
        from zlb.calls.program.submitter.program_tracker import ProgramTracker
        from zlb.wire.call_batches import RunSetup
        from zlb.workspace.inputs.input_files import CommonFiles

        setup = RunSetup(max_tasks_per_child=tasks_max, depth=call_depth())
        common = None if files is None or project else CommonFiles(files, variables.has_volunteers)
        initialize = None if initializer is None else partial(initializer, *initargs)
        if common and not common.files:
            common = None
        return ProgramTracker(setup, initialize, project or common, variables, packages)

    if initializer is None and files is None:
        return track
    tracker = track()  # these two count as they are now, and `Grid()` raises their errors
    return lambda: tracker
