"""Frees the inputs that a collected job still holds for a retry, once nobody has touched it for a month."""

import logging
import os
import sqlite3
import time
from contextlib import suppress
from pathlib import Path

from zlb.core.errors import ZlbError
from zlb.core.limits import RETRY_WINDOW_NS
from zlb.drivers.system.fresh_status import fresh_stat
from zlb.jobs.control import ENVIRONMENT
from zlb.jobs.folder import JobFolder, list_folders
from zlb.jobs.stored.file_names import INPUT_FILE, PLANS, VARIABLES
from zlb.protocols.jobs.life import expire_inputs

log = logging.getLogger("zlb")


def release_expired(state_dir: Path) -> None:
    """Look at the jobs that this machine keeps, and at its backups of those that it has submitted.

    Collecting, retrying and cancelling all change a job's folder, so the folder's time tells how long it has rested.
    """
    for folder in list_folders(state_dir):
        try:
            if time.time_ns() - fresh_stat(folder.path).st_mtime_ns <= RETRY_WINDOW_NS:
                return  # the others are newer
            if folder.has_spare():
                _release_spare(folder)
            elif (folder.path / PLANS[2]).exists():  # a folder of format 1 does not show what was collected
                _release_inputs(folder)
        except FileNotFoundError:  # it is being stored or deleted
            continue
        except (OSError, sqlite3.Error, ZlbError) as error:
            log.warning("cannot free the inputs of %s: %s", folder.job, error)


def _release_spare(folder: JobFolder) -> None:
    from zlb.jobs.submitter.collected import is_uncollected

    if not is_uncollected(folder):
        folder.remove_spare()


def _release_inputs(folder: JobFolder) -> None:
    from zlb.jobs.stored.result_store import read_pages

    if folder.read_record().is_held:  # only its search's end makes the kernel useless
        return
    if folder.read_summary().is_open or read_pages(folder.path, 0):
        return
    # The summary is read again under the folder's lock, which a retry takes too.
    folder.change_control(lambda control: expire_inputs(folder.read_summary(), control))
    if not folder.read_control().is_expired:
        return
    names = [ENVIRONMENT, VARIABLES, *filter(INPUT_FILE.fullmatch, os.listdir(folder.path))]
    for name in sorted(names, key=lambda name: name == PLANS[2]):  # the plan shows that some are left
        with suppress(FileNotFoundError):
            os.unlink(folder.path / name)
