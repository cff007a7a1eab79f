"""Ends the runner of a held search that does not follow a retry. It would keep the folder from its successor."""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from zlb.core.held_searches import RUNNER_MODULE
from zlb.jobs.folder import JobFolder

if TYPE_CHECKING:
    import psutil

EXIT_S = 2.0
"""A sound runner looks for a retry every second. The keeper's answer waits for this, so it must be short."""


@contextmanager
def replacing_runner(folder: JobFolder) -> Iterator[None]:
    """The block records a retry. Then the earlier runner is killed, unless it exits by itself.

    The trackers have the search's progress, so this costs at most the slices that are under way.
    """
    import psutil

    earlier = _list_runners(folder) if folder.has_runner() else []
    yield
    if earlier and folder.has_runner(EXIT_S):
        for process in earlier:
            with suppress(psutil.NoSuchProcess):  # psutil notices if its id is another's now
                process.kill()


def _list_runners(folder: JobFolder) -> list[psutil.Process]:
    """Whichever process has started it may be gone. On Windows, a launcher has the same arguments."""
    import psutil

    found = []
    for process in psutil.process_iter(["cmdline"]):
        match process.info["cmdline"]:
            case [_, "-P", "-m", module, path, *_] if module == RUNNER_MODULE:
                with suppress(OSError):  # that folder is deleted, or another account's
                    if os.path.samefile(path, folder.path):
                        found.append(process)
    return found
