"""`Grid.job`: finds a job as the job commands do, and returns the object that programs use for it."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from zlb.api.catalog.catalog import RUN_ID, Catalog
from zlb.api.catalog.handles import RunHandle
from zlb.core.errors import ZlbError
from zlb.core.grid_errors import JobFailed
from zlb.membership.grid_target import GridTarget
from zlb.search.job import Job, explain


def look_up_job(text: str, state_dir: Path, find_target: Callable[[], GridTarget]) -> Job:
    """Raise `JobFailed` or `Unreachable`, or `ValueError` for a search if the grid has no tracker."""
    # Results that were collected can be read while the grid is down.
    trackers = () if RUN_ID.fullmatch(text) else find_target().trackers
    try:
        with Catalog(state_dir, trackers) as catalog:
            handle = catalog.find(text, "collect")
            if isinstance(handle, RunHandle):
                return _open_detached(handle, state_dir)
    except ZlbError as error:
        raise explain(error) from None
    from zlb.search.grid_search import find_job

    return find_job(find_target(), handle.job)


def _open_detached(handle: RunHandle, state_dir: Path) -> Job:
    from zlb.api.detached_job import DetachedJob

    if handle.collectable is None:
        raise JobFailed(f"{handle.job} is not a detached job of the state directory {state_dir}")
    return DetachedJob.find(state_dir, handle.job)
