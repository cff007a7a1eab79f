"""Finds the backups that releases up to 0.6.0 have kept in the cache directory, in a folder for each program."""

from collections.abc import Iterator
from pathlib import Path

from zlb.drivers.system.directories import locate_cache_directory


def list_cached_backups() -> Iterator[Path]:
    for name in "deleted-files-v1", "replaced-outputs-v1":
        yield from locate_cache_directory().glob(f"{name}/*")
