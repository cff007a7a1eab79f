"""Submits a held search: the kernel goes to a keeper, and then the search to the trackers."""

import logging
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from typing import NamedTuple

from msgspec.structs import replace

from zlb.calls.client.check_rule import CheckRule
from zlb.calls.client.options import Options
from zlb.calls.program.submitter.program_tracker import ProgramTracker
from zlb.core import endpoints, humanize
from zlb.core.config import Method
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.grid_errors import JobFailed, Unreachable
from zlb.core.held_searches import name_folder, name_kernel
from zlb.core.job_phase import Failed
from zlb.core.limits import HITS_PER_JOB_MAX, NODE_ID_BYTES_MAX, TEXT_BYTES_MAX
from zlb.drivers.random_names import RUN_PREFIX, draw_job_id
from zlb.jobs.stored.formats import RunRules
from zlb.jobs.submitter.keeper_choice import refuse_search
from zlb.jobs.submitter.submission import Submission
from zlb.jobs.views.lookup import JobFinder
from zlb.maps.checkpoint.map_keys import MapCode
from zlb.maps.plan import MapPlan, MapRequest
from zlb.maps.work_kind import FUNCTIONS
from zlb.membership.grid_target import GridTarget, find_grid_peers
from zlb.protocols.tracker.commands import OPEN, NewKernel
from zlb.protocols.tracker.queries import JobLine, WatchJob
from zlb.search.hit_limit import check_hit_limit
from zlb.search.reopening import reopen_search
from zlb.search.request import SearchRequest
from zlb.search.start import prepare_for_trackers
from zlb.search.tracked_search import TrackedSearch
from zlb.sent.held.keeper import SearchKeeper, describe_grant, explain_holder
from zlb.sent.kernel_calls import SPOT_MISSES_SKIPPING, wrap_kernel
from zlb.tracker.tracker_client import Trackers

START_S = 20.0
"""How long to wait for the keeper to begin. It may have to install a Python first."""
POLL_S = 0.1

log = logging.getLogger("zlb")


class HeldCallTerms(NamedTuple):
    """How the keeper is to send the slices: as the submitter would send a map."""

    program: ProgramTracker
    options: Options
    check: CheckRule
    uses_volunteers: bool


class HeldKernel(ExitStack):
    """The kernel of `request` on its way into the keeper's folder `folder`. Calls do its checks by repetition."""

    def __init__(self, request: SearchRequest, terms: HeldCallTerms, folder: str) -> None:
        super().__init__()
        self._request = request
        self._terms = terms
        self._folder = folder
        self._target = _find_peers(request.target)
        finder = self.enter_context(closing(JobFinder(self._target.state_dir, self._target.endpoints)))
        self.keeper = SearchKeeper(request.job.id, folder, self._target.state_dir, finder)

    def store(self, trackers: Trackers) -> NewKernel:
        """Return what the trackers need to know of it. If this raises `ZlbError`, release the keeper."""
        host = self._upload(trackers.cluster_id)
        try:
            self.keeper.order("resume")  # which makes its peer look at the folder
        except Unreachable:
            raise refuse_search("") from None
        file = self._request.options.kernel_file
        if len(file) > TEXT_BYTES_MAX or not file.isprintable():  # trackers could not store it
            file = ""
        keeper = humanize.clip(host, NODE_ID_BYTES_MAX)
        return NewKernel(self._request.job.kernel, "", self._folder, keeper, file)

    def _upload(self, cluster: str) -> str:
        request = self._request
        program, options, check, uses_volunteers = self._terms
        if check.share:
            log.warning(SPOT_MISSES_SKIPPING)
        try:
            kernel = wrap_kernel(request, check.is_active)
        except TypeError as error:  # it must stay in this process
            raise ZlbError(str(error), ExitCode.USAGE) from None
        stored = MapRequest(MapPlan(), kernel, ((),), options._replace(timeout=None), _refuse_description)
        rules = RunRules.describe(stored.plan, uses_volunteers, check)
        with Submission(
            self._target, None, FUNCTIONS.name, standby=False, search=request.job.id, job=self._folder
        ) as submission:
            is_elsewhere = submission.keeper.node is not None
            trackers = [
                one for one in request.target.trackers if not (is_elsewhere and endpoints.is_local(one))
            ]
            rules = replace(
                rules,
                cluster=cluster,
                trackers=tuple(trackers),
                lends=request.options.lends,
                confirms_tabs=request.options.confirms_volunteers,
            )
            try:
                submission.submit(stored, program, rules)
            except TypeError as error:  # the kernel cannot be pickled
                raise ZlbError(str(error), ExitCode.USAGE) from None
        return submission.keeper.host

    def confirm_start(self, trackers: Trackers, host: str, has_left: Callable[[], bool]) -> list[str]:
        """Wait until the keeper has begun, and return what the search depends on. Raise `JobFailed` if it cannot."""
        job = self._request.job.id
        folder = self.keeper.find_folder()
        grant = folder.read_control().grant if folder else None
        if reason := self._await_holder(trackers, has_left):
            log.warning("%s has not started yet: %s", job, reason)
        if grant is None:
            return [f"{humanize.text(host)} keeps its kernel; it runs while this machine's peer does"]
        return [
            f"{humanize.text(host)} keeps its kernel; it runs while that machine's peer does",
            describe_grant(job, grant),
        ]

    def _await_holder(self, trackers: Trackers, has_left: Callable[[], bool]) -> str:
        """Return why the keeper has not begun in time."""
        deadline = time.monotonic() + START_S
        while not has_left():
            try:
                line = trackers.ask(WatchJob(self._request.job.id, HITS_PER_JOB_MAX)).line
            except ZlbError as error:
                return str(error)
            if line.coordinator or line.status not in OPEN:
                break
            summary = self.keeper.read_summary()
            if summary and isinstance(summary.phase, Failed):
                raise JobFailed(humanize.text(f"{summary.keeper} cannot keep it, because {summary.detail}"))
            if time.monotonic() >= deadline:
                return explain_holder(line, summary) or "the trackers have not appointed its keeper"
            time.sleep(POLL_S)
        return ""


class HeldSubmission(TrackedSearch):
    """A search whose `submit` first stores the kernel of `request` on a keeper.

    Raise `ValueError` as `open_search` does.
    """

    def __init__(self, request: SearchRequest, terms: HeldCallTerms) -> None:
        check_hit_limit(request)
        request = request._replace(job=request.job._replace(kernel=name_kernel(request.job.kernel)))
        request = request.with_options(verify=Method.NONE, copies=1, submitted_wall_ns=time.time_ns())
        request = request.with_options(
            call_verify=str(terms.options.verify or Method.NONE), uses_volunteers=terms.uses_volunteers
        )
        super().__init__(prepare_for_trackers(request))
        self._kernel = self.enter_context(HeldKernel(self.request, terms, name_folder(request.job.id)))

    def submit(self) -> None:
        """Raise `ZlbError`. Nothing of the search runs then."""
        self.trackers.list_peers()  # fails before the upload if they do not answer
        with ExitStack() as on_failure:
            on_failure.callback(self._kernel.keeper.release)
            stored = self._kernel.store(self.trackers)
            self.request = self.request.with_options(keeper=stored.keeper, kernel_file=stored.file)
            super().submit()
            on_failure.pop_all()

    def confirm_start(self) -> list[str]:
        job = self.request.job.id
        try:
            return self._kernel.confirm_start(
                self.trackers, self.request.options.keeper, lambda: bool(self.left)
            )
        except JobFailed as error:
            self.trackers.cancel(job)
            self._notes.mark_ended(job)
            self._kernel.keeper.release()
            raise JobFailed(f"{job} is cancelled: {error}. Repair that there, and submit it again") from None


def replace_kernel(request: SearchRequest, terms: HeldCallTerms, trackers: Trackers, line: JobLine) -> None:
    """Continue the search of `line` with the kernel of `request`. Raise `ZlbError`.

    The earlier kernel stays in its folder until the trackers have switched, so a failure before that loses nothing.
    """
    request = request._replace(job=request.job._replace(kernel=name_kernel(request.job.kernel)))
    with HeldKernel(request, terms, draw_job_id(RUN_PREFIX)) as kernel:
        with ExitStack() as on_failure:
            on_failure.callback(kernel.keeper.release)
            stored = kernel.store(trackers)
            if not reopen_search(trackers, line, stored):
                raise JobFailed(f"{line.job} has gone on meanwhile, and keeps the kernel that it has")
            on_failure.pop_all()
        kernel.keeper.for_folder(line.folder).release()
        try:
            notes = kernel.confirm_start(trackers, stored.keeper, lambda: False)
        except JobFailed as error:
            raise JobFailed(f"{line.job} is stopped: {error}. Repair that there, and retry it") from None
    for note in notes:
        log.warning("%s", note)


def _find_peers(target: GridTarget) -> GridTarget:
    """Return the target that a map would have: named trackers stand for their peers, and others for the grid's."""
    peers = () if target.is_named else find_grid_peers(target.state_dir)
    if peers:
        return GridTarget(target.state_dir, 0, peers, follows_grid=True)
    return target._replace(is_named=True)


def _refuse_description() -> MapCode:
    raise AssertionError("only a map with a checkpoint describes its code")
