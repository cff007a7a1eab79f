"""Warns the next stage of a pipeline that the files of an earlier stage have not been collected."""

import logging
import os
import sqlite3
from collections.abc import Iterator
from contextlib import closing, suppress
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING

from zlb.core.errors import ZlbError
from zlb.core.job_phase import Cancelled, Stopping
from zlb.jobs.folder import JobFolder, list_folders
from zlb.workspace.parts import ProjectParts

if TYPE_CHECKING:
    from zlb.jobs.stored.formats import Destination

log = logging.getLogger("zlb")


def warn_of_pending_files(state_dir: Path, project: ProjectParts | None) -> None:
    """Warn of uncollected jobs that return files to the working directory, or to the new run's project."""
    jobs = list(islice(_list_pending(state_dir, project), 2))  # a queue may have hundreds
    place = "this directory or its project" if project else "this directory"
    if len(jobs) == 1:
        text = "%s still has files for %s. If this run needs them, first run zlb wait %s"
        log.warning(text, jobs[0], place, jobs[0])
    elif jobs:
        log.warning(
            "more than one job still has files for %s. If this run needs them, first run zlb wait", place
        )


def _list_pending(state_dir: Path, project: ProjectParts | None) -> Iterator[str]:
    for folder in reversed(list_folders(state_dir)):
        with suppress(
            OSError, sqlite3.Error, ZlbError
        ):  # it is being deleted, or `zlb jobs` reports its damage
            is_ours = folder.is_collected_here() and not folder.read_control().is_released
            if is_ours and _has_files(folder, project):
                yield folder.job


def _has_files(folder: JobFolder, project: ProjectParts | None) -> bool:
    from zlb.jobs.submitter.collected import Collected, is_uncollected  # most runs find no such job

    with closing(Collected(folder)) as collected:
        destination = collected.read_note().destination
        if not _delivers_here(destination, project):
            return False
        has_outputs = destination.project_root or destination.outputs
        # This reads only the first page of items. If none of those returns files, the job causes no warning.
        if not (has_outputs or any(row.item.outputs for row in collected.list_by_number(0))):
            return False
    return is_uncollected(folder) and not isinstance(folder.read_summary().phase, Cancelled | Stopping)


def _delivers_here(destination: Destination, project: ProjectParts | None) -> bool:
    if not destination.project_root:
        if project:
            return project.contains(destination.directory)
        return os.path.samefile(destination.directory, os.curdir)
    theirs = destination.parts
    if not project:
        return theirs.contains(os.curdir)
    return any(map(theirs.contains, project.paths)) or any(map(project.contains, theirs.paths))
