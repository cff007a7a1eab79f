"""Reads what a killed run of release 0.6.0 has left: the names of files that its checkpoint lacks."""

import os
from contextlib import suppress
from pathlib import Path

from zlb.drivers.system.directories import locate_cache_directory
from zlb.maps.checkpoint.saved_deliveries import name_checkpoint, warn_of_repetition


def report_unsaved_names(checkpoint: Path) -> None:
    path = locate_cache_directory() / "unsaved-changes-v1" / name_checkpoint(checkpoint)
    with suppress(OSError):
        names = sorted(set(os.fsdecode(path.read_bytes()).split("\0")[:-1]))
        if names and checkpoint.exists():
            warn_of_repetition(checkpoint, names)
        path.unlink()
