"""The submitter's cache of unpacked wheels for other platforms, so that later runs need no package index.

Each entry is a sealed directory, whose modification time is that of its last use.
"""

import os
import shutil
import time
from collections.abc import Callable
from pathlib import Path

from zlb.core import limits
from zlb.drivers.system.directories import cache_directory
from zlb.drivers.system.durable_files import sync_tree
from zlb.drivers.system.locks import lock_file
from zlb.software.packages.linking import is_intact, seal_environment
from zlb.store.digests import SHA256, hash_bytes

CACHE_NAME = "foreign-wheels-v1"


def recall_or_fill(key: object, fill: Callable[[Path], None]) -> Path:
    """Return the entry for the `repr` of `key`. If `fill` raises, the next run tries again. Raise `OSError`."""
    cache = cache_directory().absolute() / CACHE_NAME
    cache.mkdir(0o700, parents=True, exist_ok=True)
    entry = cache / hash_bytes(ascii(key).encode(), SHA256).hex()[:20]
    with lock_file(cache / "lock"):
        if not is_intact(entry):
            _remove_idle(cache)
            shutil.rmtree(entry, ignore_errors=True)
            entry.mkdir()
            fill(entry)
            sync_tree(entry)  # its files are also those of uv's cache, which has no seal
            seal_environment(entry)
        os.utime(entry)
    return entry


def _remove_idle(cache: Path) -> None:
    for entry in filter(Path.is_dir, cache.iterdir()):
        if time.time() - entry.stat().st_mtime > limits.FOREIGN_WHEEL_IDLE_SECONDS_MAX:
            shutil.rmtree(entry, ignore_errors=True)
