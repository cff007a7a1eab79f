"""Keeps for some days the files that a stopped item may have moved in by a path that zlb does not know."""

import os
import shutil
import time
from contextlib import suppress
from pathlib import Path

from zlb.drivers.system.directories import default_state_dir
from zlb.protocols.undo.retention import KEPT_DAYS
from zlb.workspace.moved_in.spare_folders import SparePaths, keep_named, make_spare

STOPPED_FOLDER = "stopped"
"""In the state directory of the machine that has run the item."""
KEPT_S = KEPT_DAYS * 24 * 3600


def keep_stopped(paths: SparePaths) -> str:
    """Return a warning that says where they are, or why they are not kept."""
    parent = default_state_dir() / STOPPED_FOLDER
    folder = parent / f"{time.strftime('%Y%m%d-%H%M%S')}-{os.urandom(4).hex()}"
    top = os.path.commonpath(list(map(os.path.dirname, paths.values())))
    inside = {os.path.relpath(path, top): path for path in paths.values()}
    text = f"a stopped item may have moved in files, such as {min(paths)}"
    _remove_expired(parent)
    try:
        make_spare(str(folder), inside, keep_named)
    except OSError as error:
        return f"{text}, and zlb cannot keep them: {error.strerror}"
    return f"{text}: they stay in {folder} for {KEPT_DAYS} days"


def _remove_expired(parent: Path) -> None:
    with suppress(FileNotFoundError):  # there is none yet, or another worker is removing them
        for folder in parent.iterdir():
            if folder.stat().st_mtime < time.time() - KEPT_S:
                shutil.rmtree(folder, ignore_errors=True)
