"""`Grid.job` and `Job.retry`: they find a job as the job commands do."""

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

from zlb.api.catalog.catalog import RUN_ID, Catalog
from zlb.api.catalog.handles import RunHandle
from zlb.api.catalog.tracked_handles import TrackedHandle, require_tracked
from zlb.core.errors import ZlbError
from zlb.core.grid_errors import JobFailed
from zlb.membership.grid_target import GridTarget
from zlb.search.job import Job, explain
from zlb.tracker.lookup import find_trackers

if TYPE_CHECKING:
    from zlb.api.kernel_replacement import PlanCalls
    from zlb.kernels import Kernel


def look_up_job(text: str, state_dir: Path, find_target: Callable[[], GridTarget]) -> Job:
    """Raise `JobFailed` or `Unreachable`, or `ValueError` for a search if the grid has no tracker."""
    # Results that were collected can be read while the grid is down.
    is_run = bool(RUN_ID.fullmatch(text))
    trackers = () if is_run else find_target().trackers
    try:
        has_trackers = not is_run and bool(find_trackers(state_dir, trackers).own)
        with Catalog(state_dir, trackers, finds_trackers=has_trackers) as catalog:
            handle = catalog.find(text, "collect")
            if isinstance(handle, RunHandle):
                return _open_detached(handle, state_dir)
    except ZlbError as error:
        raise explain(error) from None
    from zlb.search.grid_search import find_job

    if isinstance(handle, TrackedHandle) and handle.is_expected:
        trackers = handle.trackers
    return find_job(find_target()._replace(trackers=trackers), handle.job)


def retry_search(target: GridTarget, job: str, kernel: Kernel | None, plan_calls: PlanCalls) -> None:
    """Raise `ZlbError` or `ValueError`."""
    from zlb.api.kernel_replacement import retry_with_kernel
    from zlb.search.grid_search import name_kernel_file

    with Catalog(target.state_dir, target.trackers) as catalog:
        search = require_tracked(catalog.open(job).identify())
        if kernel is None:
            search.retry()
        else:
            retry_with_kernel(search, kernel, name_kernel_file(kernel), plan_calls)


def _open_detached(handle: RunHandle, state_dir: Path) -> Job:
    from zlb.api.detached_job import DetachedJob

    if handle.collectable is None:
        raise JobFailed(f"{handle.job} is not a detached job of the state directory {state_dir}")
    return DetachedJob.find(state_dir, handle.job)
