"""`zlb.Grid`: machines that run your functions, as a standard executor."""

import copy
import logging
import os
import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Executor
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal, overload

from zlb.api.grid_queues import GridQueues, choose_call_packages, open_project, plan_tracking
from zlb.api.machines import GridMachines
from zlb.calls.client.options import DEFAULT_OPTIONS, Options
from zlb.calls.packing.resources import call_depth
from zlb.calls.program.submitter.environment import EnvArgument, NamedVariables
from zlb.calls.unread_failures import report_counts
from zlb.drivers.system.gpus import refuse_gpu_variables
from zlb.green_threads import refuse_eventlet
from zlb.late_annotations import imports_for_annotations
from zlb.maps.work_kind import FUNCTIONS
from zlb.membership.grid_target import parse_endpoint
from zlb.tasks.named_calls import CalledTask, check_request_options, find_task, name_request, start_task
from zlb.workspace.warned import warn_once

if TYPE_CHECKING:  # methods import what they need: see `grid_queues.py`
    from zlb.api.detached_job import DetachedJob
    from zlb.api.map_arguments import IfChanged, MapArguments
    from zlb.calls.client.call_queue import CallQueue
    from zlb.calls.future import Future
    from zlb.calls.named_tasks import NamedTask
    from zlb.feeds.feed import Feed
    from zlb.kernels import Kernel
    from zlb.maps.checkpoint.map_keys import MapCode
    from zlb.maps.plan import MapRequest
    from zlb.maps.result_iterator import Results
    from zlb.membership.grid_target import GridTarget
    from zlb.peer.listing import PeerInfo
    from zlb.search.job import Job, TaskJob
    from zlb.search.kernel_runs import KernelRuns
    from zlb.search.request import SearchRequest
    from zlb.sent.held.submission import HeldCallTerms
    from zlb.workspace.project.definition import ProjectArgument

log = logging.getLogger("zlb")
ENGINE_VARIABLE = "ZLB_ENGINE"
UNUSED_ENGINE = (
    f"Grid ignores {ENGINE_VARIABLE}, so calls do not run on that cluster: "
    f'pass engine=os.environ["{ENGINE_VARIABLE}"] to use it'
)


@imports_for_annotations(
    DetachedJob="zlb.api.detached_job:DetachedJob",
    Feed="zlb.feeds.feed:Feed",
    Future="zlb.calls.future:Future",
    IfChanged="zlb.api.map_arguments:IfChanged",
    Job="zlb.search.job:Job",
    Kernel="zlb.kernels:Kernel",
    PeerInfo="zlb.peer.listing:PeerInfo",
    ProjectArgument="zlb.workspace.project.definition:ProjectArgument",
    Results="zlb.maps.result_iterator:Results",
    TaskJob="zlb.search.job:TaskJob",
)
class Grid(Executor):
    """A `concurrent.futures.Executor` that runs calls on the grid that this machine has joined, or else on its cores.

    Workers start when there is work, and need no `if __name__ == "__main__"`. Leaving a `with` or `async with` block,
    or the program, waits for the submitted calls. An exception or Ctrl-C cancels them, including running ones.

    Args:
        where: Endpoints of peers or trackers, such as `"tcp://lab:7001"`. The peers that they know are used too.
        max_workers: Use this many local processes; `Grid(4)` is short for it. With endpoints, run at most this many
            calls at once.
        state_dir: The directory of the key that signs your functions (docs/guides/operations.md).
        engine: Run all work on another executor, a Dask client, `ray.init()` or the address of a cluster, such as
            `"dask:tcp://HOST:8786"` (docs/guides/clusters.md).
        initializer: A function that each new worker calls first. If it raises, calls fail with `zlb.WorkerLost`.
        initargs: The arguments of `initializer`.
        max_tasks_per_child: Replace a worker after this many calls.
        requirements: Packages to install for the workers: a list, a requirements file, `"auto"` for those that
            this program imports, or `"all"` for its whole environment. A project takes its virtual environment.
        files: Files and directories that every call finds at the same relative paths as this program does.
        volunteers: Also use guests and members with the worker role. They see the code and the data, and results
            must be plain data (docs/guides/checking.md).
        wait: How many seconds calls wait for peers that are gone: by default 30, and without limit (`math.inf`) in a
            map with a checkpoint. If it is given, they also wait for the first peer.
        env: Environment variables for the workers: a list of names, which get your current values, or a dict, in
            which `None` unsets one. Only your own machines get the other variables too.
        project: Start each call in a private copy of a directory, and bring back what it changes there: `True` for the
            working directory, the path of one above it, or a `zlb.Project`. The default is `$ZLB_PROJECT`, which
            `False` overrides (docs/guides/projects.md).
    """

    def __init__(
        self,
        *where: str | int,
        max_workers: int | None = None,
        state_dir: str | Path | None = None,
        engine: object = None,
        initializer: Callable[..., object] | None = None,
        initargs: Iterable[Any] = (),
        max_tasks_per_child: int | None = None,
        requirements: Iterable[str] | str | os.PathLike[str] | None = None,
        files: Iterable[str | os.PathLike[str]] | str | os.PathLike[str] | None = None,
        volunteers: bool = False,
        wait: float | None = None,
        env: EnvArgument = None,
        project: ProjectArgument = None,
    ) -> None:
        if engine is None:  # an engine needs no sockets or workers of ours
            refuse_eventlet()
        if type(volunteers) is not bool:
            raise TypeError(f"volunteers must be True or False, not {volunteers!r}")
        if len(where) == 1 and isinstance(where[0], int):
            if max_workers not in (None, where[0]):
                raise TypeError("max_workers was given twice")
            (max_workers,), where = where, ()  # type: ignore[assignment]
        if max_workers is not None and type(max_workers) is not int:
            raise TypeError(f"max_workers must be an integer, not {max_workers!r}")
        if max_workers is not None and max_workers <= 0:
            raise ValueError(f"max_workers must be greater than 0, not {max_workers}")
        endpoints = tuple(parse_endpoint(one, is_peer=True) for one in where)
        self._machines = GridMachines(FUNCTIONS, endpoints, state_dir, max_workers, volunteers)
        variables = NamedVariables(env, has_volunteers=volunteers)
        self._machines.list_withheld = variables.list_withheld
        self._project = open_project(project, files, self._machines, engine is not None)
        if engine is not None:
            if where or volunteers:
                raise TypeError("give either an engine or peers, not both")
            if requirements is not None:
                raise ValueError(
                    "an engine's workers have their own packages: install the requirements there"
                )
            self._machines.use_engine(engine)
        elif os.environ.get(ENGINE_VARIABLE):
            has_own_place = where or max_workers or call_depth()
            if not has_own_place:
                warn_once(ENGINE_VARIABLE, UNUSED_ENGINE)
        self._options = DEFAULT_OPTIONS if wait is None else DEFAULT_OPTIONS.change(wait=wait)
        self._is_balanced = False
        """Whether `submit` sends requests."""
        self._spares = None
        if self._project:
            from zlb.api.call_spares import CallSpares

            self._spares = CallSpares(self._machines)
            self._options = self._options._replace(
                project_root=self._project.root,
                project_parts=self._project.parts.others,
                release_spare=self._spares.release,
            )
        self._pid = os.getpid()
        self._queues = GridQueues(
            self._machines,
            self._options.wait,
            plan_tracking(
                initializer,
                tuple(initargs),
                max_tasks_per_child,
                choose_call_packages(requirements, self._project, self._machines.uses_volunteers),
                files,
                variables,
                self._project,
            ),
        )

    @property
    def _calls(self) -> CallQueue:
        return self._queues.calls or self._queues.open_calls()

    @overload
    def submit(self, fn: str, /, *args: Any, **kwargs: Any) -> Future[Any]: ...
    @overload
    def submit[**P, T](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]: ...
    def submit(self, fn: Any, /, *args: Any, **kwargs: Any) -> Future[Any]:
        """Run `fn(*args, **kwargs)` in another process, and return a `zlb.Future`.

        `fn` is a callable or the name of a `zlb.task`. It gets all keywords; set zlb's own with `options`. A future
        among the arguments is replaced by its result, and the call waits for that without taking a slot. A
        task takes only plain data, and no futures.

        Raise `TypeError` if the function or an argument cannot be pickled, and `RuntimeError` after `shutdown`.
        """
        self._check_process()
        if self._is_balanced:
            return self._submit_request(fn, args, kwargs)
        if (task := find_task(fn)) is not None:
            self._check_task(task)
            return self._queues.open_named_calls().submit(
                self._machines.find_target(), task, args, kwargs, self._options
            )
        if self._queues.calls is None:
            self._queues.open_for(fn)
        options = self._options
        if options.verify is not None:
            options = self._machines.add_check(self._calls, options)
        if getattr(fn, "__module__", None) == "dask.local":
            from zlb.api.dask_tasks import is_disk_shuffle, run_shuffle_here

            if is_disk_shuffle(args) and not self._machines.count_local_slots():
                return run_shuffle_here(fn, args)
        return self._queues.add_call(options, fn, args, kwargs).future

    def _submit_request(self, fn: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Future[Any]:
        task = name_request(fn)
        if self._queues.requests is not None:
            return self._queues.requests.submit(task, args, kwargs, self._options)
        if self._machines.find_target().endpoints:
            self._check_task(task)
            if self._machines.limit:
                warn_once("request with max_workers", "max_workers does not limit requests on peers")
            return self._queues.open_requests().submit(task, args, kwargs, self._options)
        return self._submit_local_request(fn, task.name, args, kwargs)

    def _submit_local_request(
        self, fn: Any, task: str, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Future[Any]:
        from zlb.tasks.requests.local import LocalRequest
        from zlb.tasks.requests.payloads import pack_arguments

        function = LocalRequest(fn)
        options = self._options
        start_by = 0.0
        if options.queue_timeout and self._machines.count_local_slots():
            start_by = time.monotonic() + options.queue_timeout
            options = options._replace(retries=0)  # or a late retry would be refused as never started
        elif options.queue_timeout:
            warn_once("queue_timeout on an engine", "queue_timeout has no effect on an engine")
        params = pack_arguments(task, args, kwargs)
        self._queues.open_for(function)
        return self._queues.add_call(options, function, (params, start_by), {}).future

    def _refuse_balance(self, method: str) -> None:
        if self._is_balanced:
            raise ValueError(f"balance=True applies only to submit(), not to {method}()")

    def put(self, value: object) -> Any:  # so that type checkers accept it as any argument
        """Take a snapshot of `value`, and return a `zlb.Shared` handle to pass to calls in its place.

        It is sent to each machine once, where processes share its arrays read-only. Dropping the handle frees it.
        """
        from zlb.calls.shared import Shared

        self._check_process()
        self._calls.check_open()
        return Shared(value)

    @overload
    def map(  # type: ignore[overload-overlap]  # a named task is a function, too
        self,
        fn: str | NamedTask,
        *iterables: Iterable[Any],
        timeout: float | None = None,
        progress: bool | str = False,
    ) -> TaskJob: ...
    @overload
    def map[T](
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
        costs: Sequence[float] | None = None,
        ordered: bool = True,
        return_exceptions: bool = False,
        checkpoint: str | os.PathLike[str] | None = None,
        if_changed: IfChanged = "error",
        progress: bool | str = False,
        version: str | None = None,
        key: Callable[..., object] | None = None,
        detach: Literal[False] = False,
    ) -> Results[T]: ...
    @overload
    def map(
        self,
        fn: Callable[..., Any],
        *iterables: Iterable[Any],
        chunksize: int = 1,
        costs: Sequence[float] | None = None,
        return_exceptions: bool = False,
        checkpoint: str | os.PathLike[str] | None = None,
        if_changed: IfChanged = "error",
        version: str | None = None,
        key: Callable[..., object] | None = None,
        detach: Literal[True],
        keeper: str | None = None,
        standby: bool | None = None,
    ) -> DetachedJob: ...
    def map(
        self,
        fn: Any,
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
        costs: Sequence[float] | None = None,
        ordered: bool = True,
        return_exceptions: bool = False,
        checkpoint: str | os.PathLike[str] | None = None,
        if_changed: IfChanged = "error",
        progress: bool | str = False,
        version: str | None = None,
        key: Callable[..., object] | None = None,
        detach: bool = False,
        keeper: str | None = None,
        standby: bool | None = None,
    ) -> Results[Any] | TaskJob | DetachedJob:
        """Call `fn` for each item in other processes, and return an iterator over the results.

        The iterator has a length if the input has one. For a `zlb.task`, the result is a `zlb.Job` of values instead.

        Args:
            timeout: Raise `TimeoutError` this many seconds after the call of `map`.
            chunksize: A hint to send at least this many short calls together.
            buffersize: How many items are read ahead of the results: by default a few thousand, or 64 MiB.
            costs: The relative duration of each call. Long ones start first.
            ordered: If false, yield the results in completion order.
            return_exceptions: Yield a call's exception in place of its result, and go on.
            checkpoint: A file that stores each result as it arrives. A later run computes only the missing ones
                (docs/guides/overnight.md).
            if_changed: What to do with the checkpoint if `fn` or what it uses has changed: `"error"` raises
                `zlb.ZlbError`, `"restart"` computes all results again, and `"reuse"` keeps them.
            progress: Draw a bar on stderr or in a notebook. A string replaces the function's name in it.
            version: A string that the checkpoint compares instead of the code.
            key: A function of a call's arguments, whose value identifies the item in the checkpoint. The contents of
                `zlb.File` arguments still count, and so do your classes and functions among the arguments.
                A change to `key` itself counts as a change to the code.
                Different items of one map with equal keys raise `ValueError`.
            detach: Hand the whole input to a keeper, which runs the map in this program's place, and return a
                `zlb.DetachedJob` (docs/guides/jobs.md).
            keeper: The keeper's name. The default is a machine that stays on, or without a grid a background process.
            standby: Mirror the job on a second machine, which continues it if the keeper is lost. The default is
                whether `$ZLB_STANDBY` is 1.
        """
        from zlb.api.map_arguments import MapArguments

        self._check_process()
        self._refuse_balance("map")
        shape = chunksize, buffersize, costs, ordered, return_exceptions
        given = MapArguments(
            iterables,
            timeout,
            *shape,
            checkpoint,
            if_changed,
            progress,
            version,
            detach,
            keeper,
            key,
            standby,
        )
        given.check()
        if (task := find_task(fn)) is not None:
            given.check_for_task(task.name)
            return self._map_task(task, iterables, timeout, progress)
        if detach:
            self._calls.check_open()
            return self._map_detached(self._describe_map(fn, given, self._options), keeper, standby)
        return self._map_attached(fn, given)

    def _map_attached(self, fn: Callable[..., Any], given: MapArguments) -> Results[Any]:
        self._queues.open_for(fn)  # before the import, which overlaps with the start of a worker
        from zlb.jobs.attached import AttachedMap

        options = self._machines.add_check(self._calls, self._options)
        request = self._describe_map(fn, given, options)
        return AttachedMap(self._calls, self._machines.state_dir).start(request)

    def _describe_map(self, fn: Callable[..., Any], given: MapArguments, options: Options) -> MapRequest:
        from zlb.drivers.system.fresh_status import tree_renewals
        from zlb.maps.plan import MapRequest

        tree_renewals.expire()
        plan, iterables = given.make_plan(self._machines.limit)
        checkpoint = None if given.checkpoint is None else Path(given.checkpoint)
        if checkpoint:
            from zlb.maps.checkpoint.before_resuming import prepare_to_resume
            from zlb.maps.journal import list_labels

            prepare_to_resume(self._machines.state_dir, checkpoint, partial(list_labels, iterables))
        describe_code = partial(self._describe_code, fn, given)
        request = MapRequest(plan, fn, iterables, options, describe_code, checkpoint, given.if_changed)
        if self._project:
            from zlb.maps.project_input import scan_for_map

            return scan_for_map(self._project, request)
        return request

    def _map_detached(self, request: MapRequest, keeper: str | None, standby: bool | None) -> DetachedJob:
        from zlb.api.detached_job import DetachedJob
        from zlb.jobs.submitter.submission import Submission

        target = self._machines.find_target()
        with Submission(
            target,
            keeper,
            FUNCTIONS.name,
            standby=standby,
        ) as submission:
            submission.submit(request, self._calls.program, self._machines.describe_rules(request))
        submission.follow_start()
        if keeper is None and submission.keeper.node:
            log.warning("%s is kept by %s", submission.folder.job, submission.keeper.describe())
        return DetachedJob(submission.folder)

    def _check_task(self, task: CalledTask) -> None:
        from zlb.workspace.warned import warn_once

        self._calls.check_open()
        if self._project:
            warn_once("task in a project", f"named tasks, such as {task.name}, do not get the project")
        if self._calls.program.env.names:
            warn_once("task with env", f"named tasks, such as {task.name}, do not get the variables of env")

    def _map_task(
        self,
        task: CalledTask,
        iterables: Iterable[Iterable[Any]],
        timeout: float | None,
        progress: bool | str,
    ) -> TaskJob:
        self._check_task(task)
        target = self._machines.find_target()
        job = start_task(target, task, iterables, {}, self._options, timeout, self._machines.uses_volunteers)
        if progress:
            job.show_progress(progress if isinstance(progress, str) else task.name)
        return self._allow_retry(job)

    def _describe_code(self, function: object, given: MapArguments) -> MapCode:
        from zlb.maps.checkpoint.map_keys import MapCode, list_code

        program = self._calls.program
        program.check_late_imports(checks_all=True)  # and to the files
        parts = list_code(function, self._options, program)
        return MapCode(parts, program, version=given.version, key=given.key, project=self._project)

    def options(
        self,
        *,
        timeout: float | None = None,
        retries: int | None = None,
        priority: int | None = None,
        memory: int | None = None,
        verify: str | None = None,
        cores: int | None = None,
        outputs: Iterable[str | os.PathLike[str]] | str | os.PathLike[str] | None = None,
        gpus: float | None = None,
        labels: Iterable[str] | str | None = None,
        balance: bool | None = None,
        queue_timeout: float | None = None,
    ) -> Grid:
        """Return a view of this grid with other options for calls: `grid.options(timeout=60).submit(fit, x)`.

        An option that is not given keeps its value.

        Args:
            timeout: The time limit of each call, in seconds. It includes the worker's imports, except those of an
              `initializer`.
            retries: How often a call is run again after its process has died. The default is 2.
            priority: From 0 to 9, by default 5. Calls with a higher one start first.
            memory: The bytes that a call reserves, and may use beyond what its process already has.
            verify: With `"quorum:2"`, two machines must agree on each result. `"spot:0.05"` repeats that share of the
                volunteers' calls on trusted machines. `"none"` checks nothing (docs/guides/checking.md).
            cores: The slots that a call reserves.
            outputs: Glob patterns of the files to bring back from a call (docs/guides/overnight.md).
            gpus: The number of devices that a call gets, or its share of one (docs/guides/reserving-gpus.md).
            labels: Run only on machines that have all of these labels. With `"a|b"`, the first free peer that has
                either takes the call.
            balance: Let `submit` send requests to the peers that serve a task with `zlb peer --tasks`. Requests take
                only `timeout`, `queue_timeout`, `retries` and `labels` (docs/guides/requests.md).
            queue_timeout: A request that has not started within so many seconds fails with `zlb.Refused`, and never
                runs.
        """
        if balance is not None and type(balance) is not bool:
            raise TypeError(f"balance must be True or False, not {balance!r}")
        if outputs is not None:
            from zlb.workspace.inputs.input_files import read_patterns

            outputs = read_patterns(outputs)
        grid = copy.copy(self)
        grid._options = self._options.change(
            timeout=timeout,
            retries=retries,
            priority=priority,
            memory=memory,
            verify=verify,
            cores=cores,
            outputs=outputs,
            gpus=gpus,
            labels=labels,
            queue_timeout=queue_timeout,
        )
        if balance is not None:
            grid._is_balanced = balance
        if grid._is_balanced:
            check_request_options(grid._options)
        elif queue_timeout is not None:
            raise ValueError("queue_timeout applies only to requests: pass balance=True with it")
        else:
            grid._options = grid._options._replace(queue_timeout=None)
        if gpus:
            refuse_gpu_variables(self._calls.program.env.names)
        return grid

    def joblib(self) -> AbstractContextManager[object]:
        """Make this grid the backend of joblib and scikit-learn: `with grid.joblib(): search.fit(X, y)`.

        Raise `ImportError` if joblib is not installed.
        """
        from joblib import parallel_config

        from zlb.api.joblib_backend import GridBackend

        config: AbstractContextManager[object] = parallel_config(
            backend=GridBackend(self, self.count_slots), n_jobs=-1
        )
        return config

    def count_slots(self) -> int:
        """Return how many calls can run at once. This connects to the peers, if there are any."""
        self._check_process()
        return self._calls.discover_slots()

    def fit_memory(self, memory: int) -> int:
        """Reduce a number of bytes to the memory of the largest machine that suits this view's other options.

        It is returned unchanged if no such machine is known. This connects to the peers, if there are any.
        """
        self._check_process()
        return self._calls.fit_memory(self._options.change(memory=memory))

    @property
    def _max_workers(self) -> int:
        """Dask reads this attribute of an executor to decide how many tasks it submits at once."""
        return self.count_slots()

    def search(
        self,
        kernel: str | Kernel,
        numbers: range | Sequence[range] | None = None,
        *,
        words: str | Path | None = None,
        until: str | int = "first",
        verify: str | None = None,
        timeout: float | None = None,
        name: str = "",
        checkpoint: str | Path | None = None,
        if_changed: IfChanged | None = None,
        detach: bool | None = None,
        hash_on: str | None = None,
        **params: object,
    ) -> Job:
        """Start a search, and return its `zlb.Job`: `grid.search("sha256", range(2**32), difficulty=24)`.

        `kernel` is the name of an installed one, or a function that `zlb.kernel` has made one. If no peer has that
        installed, it runs where functions of yours do, and ends with this program (docs/guides/writing-kernels.md).
        With `detach=True`, trackers and a keeper run it instead, so that it outlives this program as a hash search
        at trackers does. A kernel that is a class, or has a parameter of that name, gets `detach` as a parameter.

        `hash_on` takes the values of `--hash-on`, such as `"gpu"` or `"all"`. A hash or a function then runs on those
        devices of this machine, unless the grid was given peers (docs/guides/gpu-hashing.md). Raise `zlb.ZlbError`
        if a device is missing. A kernel may have `hash_on` as a parameter, like `detach`.

        Instead of `numbers` it can search `words`, the lines of a file: `grid.search("md5", words="list.txt",
        digest=…)`. Hits then have a `word`. This runs where functions of yours do, and ends with this program.

        With a list of ranges, a function gets one integer of each, in the order of `itertools.product`, and its hits
        have them as `args`. A function of a `str` or of `bytes` gets the words of a `mask`.

        The search ends after the `"first"` hit, the `"lowest"` one, a number of hits, or `"all"`. With
        `digests=[…]`, `"first"` waits for a hit of each. With `mask="?u?l?d"`, `numbers` defaults to all its strings.
        `"best"` needs no goal: it yields each improvement of the lowest digest or of a function's highest result.
        `"records"` yields, in order, each hit that beats those of all lower integers.
        `verify` says how results of others are checked (docs/guides/checking.md).
        `params` are the kernel's parameters (docs/reference/kernels.md).
        Without a tracker, progress is saved to the file `checkpoint`, and the same search resumes from it.
        If your kernel has changed since, `if_changed` chooses `"error"` (the default), `"restart"` or `"reuse"`.
        Raise `ValueError` for invalid arguments, and `TypeError` for an option that is also a parameter of the kernel.
        """
        from zlb.search.copies.kernel_digests import digest_kernel
        from zlb.search.grid_search import (
            adopt_snapshot,
            choose_rule,
            is_parameter,
            make_request,
            refuse_shadowed,
            start_job,
            start_kernel_job,
        )
        from zlb.search.hash_devices import place_hashing, read_devices, warn_of_cpu
        from zlb.search.job import Job

        self._check_process()
        self._calls.check_open()
        self._refuse_balance("search")
        if not isinstance(kernel, str):
            _require_kernel(kernel)
        if detach is not None and is_parameter(kernel, "detach"):
            params["detach"], detach = detach, None
        if hash_on is not None and is_parameter(kernel, "hash_on"):
            params["hash_on"], hash_on = hash_on, None
        devices = read_devices(hash_on)
        refuse_shadowed(
            kernel,
            words=words,
            until=until,
            verify=verify,
            timeout=timeout,
            name=name,
            checkpoint=checkpoint,
            if_changed=if_changed,
        )
        if if_changed not in (None, "error") and checkpoint is None:
            raise ValueError("if_changed needs a checkpoint")
        rules = self._options.change(timeout=timeout, verify=verify)
        if words is None and (rules.gpus or rules.labels):
            raise ValueError("a search of a range cannot take gpus or labels")
        if words is not None:
            if detach:
                raise ValueError("a search of words cannot be detached")
            if numbers is not None or verify is not None or name:
                advice = "" if verify is None else ": use grid.options(verify=...).search(...)"
                raise ValueError(f"words cannot be combined with numbers, verify or name{advice}")
            warn_of_cpu(devices, "a word list")
            from zlb.kernels import load_kernel
            from zlb.search.puzzle_params import count_listed, normalize_params
            from zlb.search.word_search import WordJob, start_word_search

            kernel = load_kernel(kernel) if isinstance(kernel, str) else kernel
            params = normalize_params(kernel, params)
            rule, hits = choose_rule(until, count_listed(kernel, params))
            if rule.is_ranked:
                raise ValueError(f"until={until!r} needs a range or a mask, not words")
            on_engine = self._machines.find_target().engine is not None
            code = None if checkpoint is None else digest_kernel(kernel, if_changed or "error")
            grid = self.options()
            grid._options = grid._options._replace(confirms_volunteers=True)
            return WordJob(
                start_word_search(
                    grid, kernel, Path(words), hits, rules.timeout, params, checkpoint, on_engine, code=code
                )
            )
        target = place_hashing(self._machines.find_target(), kernel, devices, bool(detach))
        request = make_request(target, kernel, numbers, until, rules, params)
        request = request._replace(name=name)
        if checkpoint is not None:
            code = digest_kernel(request.kernel, if_changed or "error")
            request = request._replace(checkpoint=Path(checkpoint), code=code)
        if detach:
            request = request.with_options(is_detached=True)
            return self._allow_retry(self._search_detached(request, rules, isinstance(kernel, str)))
        if not request.has_users_kernel:
            return self._allow_retry(start_job(request, Job))
        from zlb.search.copies.kernel_snapshots import take_snapshot
        from zlb.search.kernel_order import keep_order
        from zlb.search.kernel_route import Origin

        assert request.kernel is not None
        request = keep_order(adopt_snapshot(request, take_snapshot(request.kernel)))
        request = request._replace(open_calls=partial(self._open_kernel_calls, rules))
        origin = Origin.NAME if isinstance(kernel, str) else Origin.OBJECT
        return self._allow_retry(start_kernel_job(request, origin))

    def _search_detached(self, request: SearchRequest, options: Options, is_by_name: bool) -> Job:
        from zlb.api.kernel_machines import open_grid_submission
        from zlb.search.grid_search import name_kernel_file, start_detached_job
        from zlb.search.kernel_order import refuse_order
        from zlb.search.start import open_search

        refuse_order(request.kernel, "be detached", request.job.rule)
        if is_by_name or not request.has_users_kernel:
            return start_detached_job(request, open_search)
        if self._project is not None:
            raise ValueError("a detached search takes no project: pass project=False")
        request = request.with_options(kernel_file=name_kernel_file(request.kernel))
        return start_detached_job(
            request, partial(open_grid_submission, self._machines, self._calls.program, options)
        )

    def _allow_retry[J: Job](self, job: J) -> J:
        from zlb.search.job import allow_retry

        return allow_retry(job, self._retry_search)

    def _retry_search(self, target: GridTarget, job: str, kernel: Kernel | None) -> None:
        from zlb.api.job_lookup import retry_search

        if kernel is not None:
            _require_kernel(kernel)
        retry_search(target, job, kernel, self._plan_held_calls)

    def _plan_held_calls(self, request: SearchRequest, verify: str | None) -> HeldCallTerms:
        from zlb.api.kernel_machines import plan_grid_terms

        uses_volunteers = request.options.uses_volunteers
        if self._machines.uses_volunteers != uses_volunteers or self._project is not None:
            raise ValueError(
                f"{request.job.id} needs a Grid with volunteers={uses_volunteers} and no project"
            )
        return plan_grid_terms(
            self._machines, self._calls.program, self._options.change(verify=verify), request
        )

    def _open_kernel_calls(self, options: Options, request: SearchRequest) -> KernelRuns:
        from zlb.api.kernel_machines import open_grid_calls

        if not request.sends_kernel or options.verify == "shares":  # the search checks samples itself
            options = options._replace(verify=None)
        return open_grid_calls(self._machines, self._calls, options, request)

    def job(self, id: str | os.PathLike[str]) -> Job:  # noqa: A002 - as it is called everywhere
        """Return the `DetachedJob` that this machine has submitted, or the `Job` at the trackers.

        `id` may also be its name or its checkpoint, as in `zlb wait`. Raise `zlb.JobFailed` if there is none.
        """
        from zlb.api.job_lookup import look_up_job

        return self._allow_retry(
            look_up_job(os.fspath(id), self._machines.state_dir, self._machines.find_target)
        )

    def peers(self) -> list[PeerInfo]:
        """Return a named tuple `(name, endpoint, slots, load_s)` for each peer, or else for this machine."""
        from zlb.peer.listing import list_peers

        return list_peers(self._machines.find_target())

    def feed(self, name: str, *peers: str, listen: str | None = None, volunteers: bool = False) -> Feed:
        """Return the feed of that name: a live variable to `publish`, to read with `latest`, or to iterate over.

        A feed is found by name on this machine, and then in its grid. `peers` instead name nodes that have it, such as
        `tcp://HOST:PORT`. What you publish stays on this machine, unless `listen` is a network endpoint such as
        `"tcp://*:7301"` (docs/guides/feeds.md). Volunteers may follow it only if `volunteers` is true.
        """
        import zlb.feeds.feed  # `from` would take a tenth of the time of `Grid().feed(name).latest()`

        machines = self._machines
        named = tuple(map(parse_endpoint, peers))
        endpoint = None if listen is None else parse_endpoint(listen)
        return zlb.feeds.feed.Feed(
            name, named, machines.endpoints, endpoint, machines.given_state_dir, call_depth, volunteers
        )

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Accept no more calls. `cancel_futures` cancels those that have not started; `wait` waits for the rest."""
        self._shut_down(wait, cancel_futures, cancel_running=False)

    def _shut_down(self, wait: bool, cancel_waiting: bool, cancel_running: bool) -> None:
        if os.getpid() == self._pid:  # a fork has no calls
            self._queues.shut_down(wait, cancel_waiting, cancel_running)
            if wait and self._spares:
                self._spares.finish()
        report_counts()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Finish what was submitted; after an exception cancel all of it, also what runs."""
        self._shut_down(True, kind is not None, cancel_running=kind is not None)

    async def __aenter__(self) -> Grid:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        import asyncio

        await asyncio.to_thread(self.__exit__, kind, error, trace)

    def __repr__(self) -> str:
        where = ", ".join(self._machines.endpoints) or "this machine, or its grid"
        return f"<Grid: {where}>"

    def _repr_html_(self) -> str:
        """Return what a notebook shows."""
        from zlb.peer.listing import draw_peers

        return draw_peers(self.peers())

    def _check_process(self) -> None:
        if os.getpid() != self._pid:
            raise RuntimeError("this grid belongs to the parent process: create a new Grid after fork()")


def _require_kernel(kernel: object) -> None:
    from zlb.calls.packing.pickled_calls import name_of

    if not hasattr(kernel, "validate"):
        raise ValueError(f"{name_of(kernel)} is not a kernel: put @zlb.kernel above its definition")
