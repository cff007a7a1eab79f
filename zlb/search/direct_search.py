"""Runs a job that this process coordinates: on peers elsewhere, or on its own cores."""

import random
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import TYPE_CHECKING, cast

from msgspec.structs import replace

from zlb.calls.packing.resources import job_depth
from zlb.core import endpoints
from zlb.core.config import SubmitterConfig, WorkerConfig
from zlb.core.effects import Emit
from zlb.core.errors import ExitCode, NobodyAnswers, ZlbError
from zlb.core.events import (
    UNREACHABLE,
    Event,
    JobEnded,
    JobPaused,
    JobProgress,
    NeighbourRefused,
    WorkerAccused,
)
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import MS
from zlb.core.work import Oracle, Rate, is_named_task
from zlb.drivers.process_setup import keep_kernels_in
from zlb.drivers.random_names import draw_node_id
from zlb.drivers.reactor import Reactor
from zlb.drivers.run_executor import RunExecutor
from zlb.drivers.runtime import OnEvent, count_cores, run_reactor
from zlb.drivers.state_dir import State, new_identity
from zlb.drivers.stop_token import StopToken
from zlb.kernels.function_kernel import FunctionKernel
from zlb.membership.grid_target import GridTarget
from zlb.protocols.search.coordinator.checkpoints import ResumedState
from zlb.search.checkpoint_file import SearchCheckpoint
from zlb.search.confirmation_guard import ConfirmationGuard
from zlb.search.gpu_hint import GpuHint
from zlb.search.kernel_runs import FixedRuns, KernelRuns, LocalKernelRuns
from zlb.search.request import SearchRequest
from zlb.search.run import OpenSearch
from zlb.search.search_notes import SearchNotes

if TYPE_CHECKING:
    from zlb.nodes.local_search import LocalSearch
    from zlb.nodes.submitter import Submitter

CALL_SLICE_NS = 500 * MS
"""The length of a slice that is a call on an engine or a peer, which may have 10 ms of overhead."""
MAY_VARY = (
    "A kernel's result must depend only on its arguments: seed random with n, keep no state in files or libraries, "
    "and change no global during the search"
)


class DirectSearch(OpenSearch):
    """A search that ends with this process, unless it is resumed from its `checkpoint`."""

    def __init__(self, request: SearchRequest) -> None:
        self.state = State(request.target.state_dir)
        super().__init__(request)
        self.checkpoint = SearchCheckpoint(
            request.job, request.checkpoint, code=request.code, kernel=request.kernel
        )
        self.checkpoint.load(request.make_oracle())
        self.checkpoint.save()
        self._reactor: Reactor | None = None
        self._calls: KernelRuns | None = None
        if request.sends_kernel:
            assert request.open_calls is not None
            self._calls = request.open_calls(request)
            self.callback(self._calls.close)

    def pause(self, is_paused: bool) -> None:
        """Stop or resume leasing, from any thread. Raise `ValueError` unless the job is running on peers."""
        from zlb.nodes.submitter import Submitter

        if self._reactor is None or not isinstance(node := self._reactor.node, Submitter):
            raise ValueError("the job is not running on peers")
        paused = Emit(JobPaused(self.request.job.id, is_paused))
        self._reactor.call(lambda now: [*node.on_pause(now, is_paused), paused])

    def set_congested(self, is_congested: bool) -> None:
        """Make the running job wait for the reader of its hits, or let it go on. Any thread may call it."""
        assert self._reactor is not None
        node = cast("LocalSearch | Submitter", self._reactor.node)
        self._reactor.call(partial(node.on_congested, is_congested=is_congested))

    def _attach(self, reactor: Reactor) -> None:
        self._reactor = reactor

    def run(self, on_event: OnEvent, stop: StopToken) -> JobEnded:
        def ban_cheats(event: Event) -> None:
            on_event(event)
            if isinstance(event, WorkerAccused) and self.request.target.peers:
                from zlb.search.search_bans import ban_cheat

                ban_cheat(self.request, event)

        with (
            self.state,
            SearchNotes(self.state.path).announce(self.request, ban_cheats) as announced,
            self.checkpoint.record(self._collect_hits(announced)) as listen,
        ):
            if not self.request.target.peers:
                keep_kernels_in(self.state.kernel_dir())
            ended = coordinate(
                self.request, self.checkpoint.resumed, self.state, listen, stop, self._attach, self._calls
            )
        return ended._replace(by_earlier_browsers=self.checkpoint.by_earlier_browsers)

    def fetch_checkpoint(self) -> SearchCheckpoint:
        return self.checkpoint


def coordinate(
    request: SearchRequest,
    resumed: ResumedState,
    state: State,
    on_event: OnEvent,
    stop: StopToken | None = None,
    on_start: Callable[[Reactor], None] = lambda reactor: None,
    calls: KernelRuns | None = None,
) -> JobEnded:
    """Run the job to its end, by `calls` if they are given. Raise `ZlbError` (UNREACHABLE) if no peer answers."""
    job = request.job
    target = request.target
    ended: list[JobEnded] = []
    refusals: list[str] = []
    has_accused = False
    is_function = isinstance(request.kernel, FunctionKernel)
    guard = ConfirmationGuard()
    hint = GpuHint(request)
    oracle = request.make_oracle()
    if is_function:
        oracle = guard.wrap(oracle)

    def watch(event: Event) -> None:
        nonlocal has_accused
        match event:
            case WorkerAccused(is_browser=False):
                has_accused = True
            case JobEnded():
                event = guard.explain(event)
                if event.status == "failed" and has_accused and is_function:
                    event = event._replace(detail=f"{event.detail}. {MAY_VARY}")
                if event.status == "failed" and (failure := getattr(target.engine, "failure", None)):
                    event = event._replace(detail=str(failure), recomputed=0)  # no peer is to blame
                ended.append(event)
            case NeighbourRefused(where, _, detail):
                refusals.append(f"{where} refused: {detail}")
        hint.on_event(event)
        on_event(event)

    if target.peers:
        reactor = _prepare_for_peers(request, oracle, resumed, state, watch)
    else:
        reactor = _prepare_alone(request, oracle, resumed, state, watch, calls)
    on_start(reactor)
    watching: AbstractContextManager[None] = nullcontext()
    if isinstance(request.kernel, FunctionKernel):
        name_candidate = request.kernel.for_search(request.params).name_candidate
        watching = guard.watch(job.kernel, request.timeout_ns, stop, name_candidate)
    with watching:
        run_reactor(reactor, stop)
    if not ended:
        raise ZlbError("shutdown timed out: the job's result is unknown", ExitCode.FAILED)
    if ended[0].detail == UNREACHABLE:
        if refusals:
            raise ZlbError(refusals[-1], ExitCode.UNREACHABLE)
        raise NobodyAnswers("peer", target.peers)
    used_only_own_cores = not (target.peers or target.devices) and target.engine is None
    if request.hashes and used_only_own_cores and not request.add_tabs:
        _remember_rate(state, job.kernel, ended[0])
    return ended[0]


def _prepare_for_peers(
    request: SearchRequest, oracle: Oracle, resumed: ResumedState, state: State, watch: OnEvent
) -> Reactor:

    from zlb.membership.connections import open_bus
    from zlb.membership.host_routes import warn_of_down_hosts
    from zlb.nodes.submitter import Submitter
    from zlb.protocols.search.verification.trust import read_standing

    job = request.job
    target = request.target
    peers = target.peers
    coordinator = replace(request.options.coordinator, remembers=True, depth=job_depth())
    publish = Endpoint("tcp://127.0.0.1:*") if all(map(endpoints.is_local, peers)) else None
    bus = open_bus(draw_node_id("c"), state.path, peers, publish=publish, dials_peers=True)
    warn_of_down_hosts(state.path)
    node = Submitter(
        bus.me,
        time.time_ns(),
        bus.publish_endpoint or "",
        peers,
        job,
        oracle,
        SubmitterConfig(coordinator=coordinator, timeout_ns=request.timeout_ns, name=request.name or ""),
        random.SystemRandom(),  # test samples must not be guessed
        {standing.node: read_standing(standing) for standing in state.standings()},
        resumed,
        emits_snapshots=True,
    )
    return Reactor(node, bus, watch, save=state.save)


def _prepare_alone(
    request: SearchRequest,
    oracle: Oracle,
    resumed: ResumedState,
    state: State,
    watch: OnEvent,
    calls: KernelRuns | None,
) -> Reactor:
    """No rate is measured first: subjobs start small and grow quickly."""
    from zlb.nodes.local_search import LocalSearch
    from zlb.protocols.search.coordinator.coordinator import Coordinator
    from zlb.protocols.search.coordinator.lease_server import NO_LINKS
    from zlb.search.local_worker import make_local_worker

    job = request.job
    target = request.target
    me, incarnation = new_identity()
    config = WorkerConfig(slots=count_slots(target) if calls is None else calls.count_slots())
    links = NO_LINKS
    if calls is not None or request.add_tabs:
        # Our own worker names the peer or tab of each run.
        links = NO_LINKS._replace(is_trusted_hub=lambda node: True)
    if target.engine is not None or calls is not None:
        config = replace(config, slice_ns=CALL_SLICE_NS, run_ns=CALL_SLICE_NS, interrupts_runs=False)
    if request.add_tabs:
        links = links._replace(names_subworkers=True)  # in a certificate
        # A run that joined short leases would leave none for the tabs.
        config = replace(config, slice_ns=CALL_SLICE_NS, run_ns=0)
    worker = make_local_worker(me, incarnation, config, target)
    worker.learn_rates(state.rates())
    coordinator = Coordinator(
        draw_node_id("c"),
        incarnation,
        job,
        oracle,
        request.options.coordinator,
        random.SystemRandom(),
        resumed=resumed,
        links=links,
        is_local=True,
        emits_snapshots=True,
    )
    node = LocalSearch(coordinator, worker, request.timeout_ns)
    if calls is not None:
        return _drive_kernel_runs(node, calls, request, state, watch)
    if target.engine is None:
        executor = _choose_executor(config.slots, request)
        if isinstance(executor, KernelRuns):
            return _drive_kernel_runs(node, executor, request, state, watch)
        if request.add_tabs:
            return _drive_kernel_runs(node, FixedRuns(executor, config.slots), request, state, watch)
        return Reactor(node, None, watch, executor, state.save)
    from zlb.calls.engines.engine_searches import EngineRuns

    runs = EngineRuns(target.engine)
    reactor = Reactor(node, None, watch, runs, state.save)
    runs.follow_size(lambda slots: reactor.call(lambda now: node.on_resize(now, target.slots or slots)))
    return reactor


def _drive_kernel_runs(
    node: LocalSearch, home: KernelRuns, request: SearchRequest, state: State, watch: OnEvent
) -> Reactor:
    """Return a reactor that tells the executor the job's events, and follows its number of slots."""

    def accuse(author: NodeId, why: str) -> None:
        reactor.call(partial(node.on_caught, node=author, why=why))

    home.report_cheats(accuse)
    runs = request.add_tabs(home, accuse) if request.add_tabs else home

    def listen(event: Event) -> None:
        runs.on_event(event)
        if isinstance(event, JobProgress):
            if (slots := runs.count_slots()) != node.worker.config.slots:
                reactor.call(lambda now: node.on_resize(now, slots))
            if (devices := runs.find_devices()) and devices != node.worker.config.devices:
                reactor.call(partial(node.on_devices, devices=devices))
            # If there are other workers, ours may only pass slices on.
            peers = tuple(view for view in event.workers if view.tested or view.node != node.worker.me)
            event = event._replace(workers=peers or event.workers)
        elif isinstance(event, JobEnded):
            event = event._replace(repeated_here=runs.repeated)
        watch(event)

    reactor = Reactor(node, None, listen, runs, state.save)
    return reactor


def count_slots(target: GridTarget) -> int:
    """Return how many slices run at once in a search without peers."""
    if target.slots:
        return target.slots
    if target.engine is None:
        return count_cores()
    from zlb.calls.engines.engine_size import count_workers

    return count_workers(target.engine)


def _choose_executor(slots: int, request: SearchRequest) -> RunExecutor:
    """Return what performs searches: threads, or child processes for what Python computes."""
    from zlb.drivers.kernel_threads import Workers

    kernel = request.kernel if request.has_users_kernel else None
    workers = Workers(slots, devices=request.target.devices, kernel=kernel)
    if request.open_calls is not None and slots > 1:
        return LocalKernelRuns(workers, slots, partial(request.open_calls, request))
    if not is_named_task(request.job.kernel):
        return workers
    from zlb.calls.host.function_runs import FunctionRuns

    return FunctionRuns(workers, slots)


def _remember_rate(state: State, kernel: str, ended: JobEnded) -> None:
    """Keep the rate of this machine's slots, so that the next job need not begin with tiny subjobs.

    A lower rate than the known one is that of a short job, or of a busy machine. Kernels that do not hash are left
    out: what an integer costs them depends on their parameters.
    """
    per_s = max((worker.per_s for worker in ended.workers), default=0.0)
    if per_s > state.rates().get(kernel, 0.0):
        state.save([Rate(kernel, per_s)])
