"""Starts searches of `zlb.Grid`: in this process, on peers, or at trackers, where they outlive it."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import NamedTuple, TypeVar

from zlb.core import work
from zlb.core.config import CoordinatorConfig, Method
from zlb.core.errors import ZlbError
from zlb.core.events import Event, JobEnded, JobWaits
from zlb.core.ids import Endpoint, JobId
from zlb.core.limits import COPIES_MAX, COUNT_MAX, HITS_PER_JOB_MAX, INTEGERS_MAX, SECOND, TEXT_BYTES_MAX
from zlb.core.work import TASK_FAMILY, StopRule
from zlb.drivers.process_setup import keep_kernels_in
from zlb.drivers.random_names import draw_job_id
from zlb.drivers.state_dir import State
from zlb.drivers.stop_token import StopToken
from zlb.kernels import Kernel, load_kernel, register_kernel
from zlb.membership.grid_target import GridTarget
from zlb.protocols.tracker.queries import JobLine
from zlb.search.checkpoint_file import SearchCheckpoint
from zlb.search.job import Job, explain
from zlb.search.job_follower import JobFollower, describe
from zlb.search.result_checker import make_oracle
from zlb.search.run_submitter import SubmitterOptions, run_submitter
from zlb.search.task_job import TaskJob
from zlb.tracker.tracker_client import Trackers, describe_job, require_fit
from zlb.wire import values

J = TypeVar("J", bound=Job)
MISS_TRIES = 64
"""Finds an integer that is not a hit even at a difficulty of one bit."""


class Wish(NamedTuple):
    """How a search is done: how results are checked, the seconds it may take, its priority, and its name."""

    verify: str | None
    timeout: float | None
    priority: int
    name: str
    checkpoint: Path | None = None


def start_search(
    place: GridTarget,
    wanted: str | Kernel,
    numbers: range,
    until: str | int,
    wish: Wish,
    params: Mapping[str, object],
    kind: type[J] = Job,  # type: ignore[assignment]
) -> J:
    """Start a search, as that `kind` of job. Raise `ValueError` with one clear line if it makes no sense."""
    if not isinstance(wanted, str):
        register_kernel(wanted)
    name = wanted if isinstance(wanted, str) else wanted.name
    kernel = load_kernel(name)
    is_range = isinstance(numbers, range) and numbers.step == 1
    if not is_range or not 0 <= numbers.start < numbers.stop <= INTEGERS_MAX:
        raise ValueError(
            f"numbers are a range of step 1 within 0 .. 2**64 that is not empty, not {numbers!r:.40}"
        )
    span = numbers.start, numbers.stop
    kernel.validate(params, [span])
    rule, hits_wanted = choose_rule(until)
    checks = choose_checks(wish.verify, kernel)
    job_id = draw_job_id()
    job = work.SearchJob(job_id, name, values.pack(params), (span,), rule, hits_wanted)
    oracle = make_oracle(kernel, params)
    if place.trackers:
        if wish.checkpoint is not None:
            raise ValueError(
                "checkpoint is for searches without a tracker: trackers keep the progress themselves"
            )
        if not isinstance(wish.name, str) or len(wish.name) > TEXT_BYTES_MAX:
            raise ValueError(f"name must be a string of at most {TEXT_BYTES_MAX} characters")
        job = fit_to_trackers(job, oracle)
        _submit_to_trackers(place, job, checks, wish)
        return kind(job.id, job.size, partial(_follow, place.trackers, job.id), outlives_us=True)
    checkpoint = SearchCheckpoint(job, wish.checkpoint)
    checkpoint.load(oracle)
    checkpoint.save()
    timeout_ns = None if wish.timeout is None else int(wish.timeout * SECOND)
    options = SubmitterOptions(place.peers, place.slots, checks, timeout_ns, place.engine, checkpoint.resumed)

    def run(on_event: Callable[[Event], None], stop: StopToken) -> JobEnded:
        with State(place.state_dir) as state, checkpoint.record(on_event) as listen:
            if not place.peers:
                keep_kernels_in(state.kernel_dir())
            return run_submitter(job, oracle, options, state, listen, stop)

    return kind(job_id, job.size, run)


def find_job(place: GridTarget, job: JobId) -> Job:
    """Return a job at trackers. Raise `zlb.JobFailed` if there is none of that id."""
    if not place.trackers:
        raise ValueError(
            "jobs that outlive their program are at trackers: name one, as in Grid('tcp://lab:7101')"
        )
    try:
        with Trackers(place.trackers) as trackers:
            spec = describe(trackers, job)
    except ZlbError as error:
        raise explain(error) from None
    size = sum(count for _, count in spec.spans)
    kind = TaskJob if spec.kernel.startswith(f"{TASK_FAMILY}:") else Job
    return kind(job, size, partial(_follow, place.trackers, job), outlives_us=True)


def choose_rule(until: str | int) -> tuple[StopRule, int]:
    """Return when a search ends: after the `first` or `lowest` hit, `all` hits, or a number of them."""
    if isinstance(until, int) and not isinstance(until, bool) and 1 <= until <= HITS_PER_JOB_MAX:
        return StopRule.COUNT, until
    if until in ("first", "lowest", "all"):
        return StopRule(str(until)), 0 if until == "all" else 1
    raise ValueError(
        f"until is 'first', 'lowest', 'all' or a number of hits up to {HITS_PER_JOB_MAX:,}, not {until!r}"
    )


def choose_checks(verify: str | None, kernel: Kernel) -> CoordinatorConfig:
    """Return how results are checked; by default with samples, if the kernel has any."""
    has_samples = hasattr(kernel, "sampler")
    if verify is None:
        return CoordinatorConfig(verify=Method.SHARES if has_samples else Method.NONE)
    method, colon, copies = verify.partition(":")
    if method == Method.QUORUM and colon and copies.isdecimal() and 2 <= int(copies) <= COPIES_MAX:
        return CoordinatorConfig(verify=Method.QUORUM, copies=int(copies))
    if colon or method not in (Method.NONE, Method.SHARES, Method.SPOT):
        raise ValueError(f"verify is 'none', 'shares', 'spot' or like 'quorum:2', not {verify!r}")
    if method != Method.NONE and not has_samples:
        raise ValueError(
            f"kernel {kernel.name} has no test samples: verify='quorum:2' has two peers search everything"
        )
    return CoordinatorConfig(verify=Method(method))


def fit_to_trackers(job: work.SearchJob, oracle: work.Oracle) -> work.SearchJob:
    """Return a job with the same hits whose counts fit 64 bits, as trackers require.

    The full range has one integer too many, so one that is tested here and is not a hit is left out.
    """
    job = job._replace(hits_wanted=min(job.hits_wanted, COUNT_MAX))
    if job.size <= COUNT_MAX:
        return job
    for n in range(COUNT_MAX, COUNT_MAX - MISS_TRIES, -1):
        if oracle.check(n) is None:
            above = ((n + 1, INTEGERS_MAX),) if n < COUNT_MAX else ()
            return job._replace(spans=((0, n), *above))
    raise ValueError(
        "nearly every integer is a hit: at trackers such a search needs fewer than 2**64 integers"
    )


def _submit_to_trackers(
    place: GridTarget, job: work.SearchJob, checks: CoordinatorConfig, wish: Wish
) -> None:
    command = describe_job(
        job,
        name=wish.name,
        priority=wish.priority,
        within_ns=0 if wish.timeout is None else int(wish.timeout * SECOND),
        verify=checks.verify,
        copies=checks.copies,
    )
    try:
        require_fit(command)
        with Trackers(place.trackers) as trackers:
            trackers.tell(command)
    except ZlbError as error:
        raise explain(error) from None


def _follow(
    endpoints: tuple[Endpoint, ...], job: JobId, on_event: Callable[[Event], None], stop: StopToken
) -> JobEnded | None:
    """Follow a job at trackers to its end; cancel it if `stop` is requested."""
    with Trackers(endpoints) as trackers:
        told = ""

        def tell_wait(line: JobLine) -> None:
            nonlocal told
            if (why := follower.explain_wait(line)) != told:
                told = why
                on_event(JobWaits(job, why))

        follower = JobFollower(trackers, job, on_event, lambda line: None, tell_wait)
        stop.on_request(follower.leave)
        ended = follower.follow()
        return ended or follower.cancel()
