"""Runs a job that this process coordinates: on peers elsewhere, or on its own cores."""

from __future__ import annotations

import itertools
import random
import time

from msgspec import Struct, field
from msgspec.structs import replace

from zlb.core import endpoints
from zlb.core.config import CoordinatorConfig, SubmitterConfig, WorkerConfig
from zlb.core.errors import ExitCode, NobodyAnswers, ZlbError
from zlb.core.events import UNREACHABLE, Event, JobEnded, NeighbourRefused
from zlb.core.ids import Endpoint
from zlb.core.limits import MS
from zlb.core.work import TASK_FAMILY, Oracle, Rate, SearchJob
from zlb.drivers.random_names import draw_node_id
from zlb.drivers.reactor import Reactor
from zlb.drivers.run_executor import RunExecutor
from zlb.drivers.runtime import OnEvent, count_cores, run_reactor
from zlb.drivers.state_dir import State, new_identity
from zlb.drivers.stop_token import StopToken
from zlb.protocols.scheduling.checkpoints import ResumedState

ENGINE_SLICE_NS = 500 * MS
"""Of searches on somebody else's engine, where a call may take 10 ms beside its work."""


class SubmitterOptions(Struct, frozen=True):
    """On which `peers` a job runs, and how. Without any, `slots` threads of this process do it.

    `slots`: None is one per core. The job is cancelled after `timeout_ns`; None is never.
    With an `engine`, whatever has `submit`, searches of this process run there.
    """

    peers: tuple[Endpoint, ...] = ()
    slots: int | None = None
    coordinator: CoordinatorConfig = field(default_factory=CoordinatorConfig)
    timeout_ns: int | None = None
    engine: object = None
    resumed: ResumedState = field(default_factory=ResumedState)


def run_submitter(
    job: SearchJob,
    oracle: Oracle,
    options: SubmitterOptions,
    state: State,
    on_event: OnEvent,
    stop: StopToken | None = None,
) -> JobEnded:
    """Run `job` to its end and return how it ended. Blocks; `stop` cancels the job.

    Raise `ZlbError` (UNREACHABLE) when no peer answers.
    """
    ended: list[JobEnded] = []
    refusals: list[str] = []

    def watch(event: Event) -> None:
        match event:
            case JobEnded():
                ended.append(event)
            case NeighbourRefused(where, _, detail):
                refusals.append(f"{where} refused: {detail}")
        on_event(event)

    prepare = _prepare_for_peers if options.peers else _prepare_alone
    run_reactor(prepare(job, oracle, options, state, watch), stop)
    if not ended:
        raise ZlbError("shutdown timed out: the job's result is unknown", ExitCode.FAILED)
    if ended[0].detail == UNREACHABLE:
        raise (
            ZlbError(refusals[-1], ExitCode.UNREACHABLE) if refusals else NobodyAnswers("peer", options.peers)
        )
    if not (options.peers or _is_task(job)):
        _remember_rate(state, job.kernel, ended[0])
    return ended[0]


def _prepare_for_peers(
    job: SearchJob, oracle: Oracle, options: SubmitterOptions, state: State, watch: OnEvent
) -> Reactor:
    """Return what runs the job on peers."""
    import zmq

    from zlb.membership.grid_membership import open_bus
    from zlb.nodes.submitter import Submitter
    from zlb.protocols.verification.trust import read_standing

    peers, coordinator = options.peers, replace(options.coordinator, remembers=True)
    publish = Endpoint("tcp://127.0.0.1:*") if all(map(endpoints.is_local, peers)) else None
    insecure = publish is None and not _is_task(job)
    bus = open_bus(
        draw_node_id("c"),
        zmq.Context.instance(),
        peers,
        publish=publish,
        state_dir=state.path,
        insecure=insecure,
    )
    node = Submitter(
        bus.me,
        time.time_ns(),
        bus.publish_endpoint or "",
        peers,
        job,
        oracle,
        SubmitterConfig(coordinator=coordinator, timeout_ns=options.timeout_ns),
        random.SystemRandom(),  # test samples must not be guessed
        {standing.node: read_standing(standing) for standing in state.standings()},
        options.resumed,
    )
    node.coordinator.emits_snapshots = True
    return Reactor(node, bus, watch, save=state.save)


def _prepare_alone(
    job: SearchJob, oracle: Oracle, options: SubmitterOptions, state: State, watch: OnEvent
) -> Reactor:
    """Return what runs the job in this process. Nothing is measured before: subjobs start small, and soon grow."""
    from zlb.nodes.local_search import LocalSearch
    from zlb.protocols.scheduling.coordinator import Coordinator
    from zlb.protocols.worker.worker import Worker

    me, incarnation = new_identity()
    slots = options.slots or count_cores()
    config = WorkerConfig(slots=slots)
    if options.engine is not None:
        config = replace(config, slice_ns=ENGINE_SLICE_NS, run_ns=ENGINE_SLICE_NS)
    worker = Worker(me, incarnation, config, itertools.count(1))
    worker.rates.update(state.rates())
    coordinator = Coordinator(
        draw_node_id("c"),
        incarnation,
        job,
        oracle,
        options.coordinator,
        random.SystemRandom(),
        resumed=options.resumed,
    )
    coordinator.emits_snapshots = True
    node = LocalSearch(coordinator, worker, options.timeout_ns)
    return Reactor(node, None, watch, _choose_executor(slots, options.engine, _is_task(job)), state.save)


def _is_task(job: SearchJob) -> bool:
    return job.kernel.startswith(f"{TASK_FAMILY}:")


def _choose_executor(slots: int, engine: object, runs_tasks: bool) -> RunExecutor:
    """Return what performs searches: threads, child processes for named tasks, or somebody else's engine."""
    if engine is not None:
        from zlb.calls.engine_runs import EngineRuns

        return EngineRuns(engine)
    from zlb.drivers.kernel_threads import Workers

    workers = Workers(slots)
    if not runs_tasks:
        return workers
    from zlb.calls.function_runs import FunctionOwners, FunctionRuns
    from zlb.drivers.lending import DEFAULT_LENDING

    owners = FunctionOwners(refusal="it runs no functions of others")
    return FunctionRuns(workers, slots, owners, DEFAULT_LENDING.nice)


def _remember_rate(state: State, kernel: str, ended: JobEnded) -> None:
    """Keep the rate of this machine's slots, so that the next job need not begin with tiny subjobs.

    A lower rate than the known one is that of a short job, or of a busy machine. Kernels that do not hash are left
    out: what an integer costs them depends on their parameters.
    """
    from zlb.kernels import load_kernel
    from zlb.kernels.hashes.kernel import HashKernel

    per_s = max((worker.per_s for worker in ended.workers), default=0.0)
    if per_s > state.rates().get(kernel, 0.0) and isinstance(load_kernel(kernel), HashKernel):
        state.save([Rate(kernel, per_s)])
