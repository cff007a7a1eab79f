"""The bounded cache of virtual environments, which all zlb processes of a user share.

Each entry is a directory with:

    ready     the name of its environment's directory, and its bytes; written once that is complete
    users/    one locked file per run that uses it; the directory's modification time is that of the last use
    lock      held while the environment is built
"""

from __future__ import annotations

import os
import shutil
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from zlb.core import limits
from zlb.drivers.system.durable_files import replace_file
from zlb.drivers.system.locks import claim_file, lock_file

CACHE_NAME = "environments-v1"
"""Includes the version of the layout, so that releases with different layouts leave each other's entries alone."""


@contextmanager
def use_environment(cache_root: Path, key: str, build: Callable[[Path], None]) -> Iterator[Path]:
    """Yield an environment's directory, which `build` creates if necessary. It is not evicted while entered."""
    cache = cache_root.absolute() / CACHE_NAME
    entry = cache / key
    cache.mkdir(0o700, parents=True, exist_ok=True)
    with lock_file(cache / "lock"):
        (entry / "users").mkdir(parents=True, exist_ok=True)
        lease = claim_file(entry / "users" / uuid.uuid4().hex)
    assert lease is not None, "the name is new"
    try:
        with lease:
            with lock_file(entry / "lock"):
                directory = _read_ready(entry)[0] or _build_entry(entry, build)
            _evict(cache)
            yield directory
    finally:
        _evict(cache)


def _build_entry(entry: Path, build: Callable[[Path], None]) -> Path:
    for abandoned in entry.glob("env-*"):
        shutil.rmtree(abandoned, ignore_errors=True)
    # A new name, because the installer of a killed process may still be writing.
    directory = entry / f"env-{uuid.uuid4().hex[:6]}"
    build(directory)
    size = sum(path.lstat().st_size for path in directory.rglob("*"))
    if size > limits.ENVIRONMENTS_BYTES_MAX:
        raise OSError(f"{size:,} bytes exceed the cache's limit of {limits.ENVIRONMENTS_BYTES_MAX:,}")
    replace_file(entry / "ready", f"{directory.name} {size}".encode())
    return directory


def _read_ready(entry: Path) -> tuple[Path | None, int]:
    """Return the environment and its size, or `(None, 0)` if it is missing or incomplete."""
    with suppress(FileNotFoundError, ValueError):
        name, size = (entry / "ready").read_text("ascii").split()
        if (entry / name).is_dir():
            return entry / name, int(size)
    return None, 0


def _evict(cache: Path) -> None:
    """Delete unused entries that are incomplete, and the least recently used ones beyond the limits."""
    trash = cache / "trash"
    with lock_file(cache / "lock"):
        trash.mkdir(exist_ok=True)
        in_use = {users.parent for users in cache.glob("*/users") if _has_live_lease(users)}
        entries = [users.parent for users in sorted(cache.glob("*/users"), key=os.path.getmtime)]
        sizes = {entry: _read_ready(entry)[1] for entry in entries}
        for entry in entries:
            is_full = (
                sum(map(bool, sizes.values())) > limits.ENVIRONMENTS_MAX
                or sum(sizes.values()) > limits.ENVIRONMENTS_BYTES_MAX
            )
            if (is_full or not sizes[entry]) and entry not in in_use:
                with suppress(PermissionError):  # Windows: some program has a file open; retried next time
                    entry.rename(trash / uuid.uuid4().hex[:8])  # half deleted, it could pass for complete
                    del sizes[entry]
        shutil.rmtree(trash, ignore_errors=True)


def _has_live_lease(users: Path) -> bool:
    """Delete the files that nobody has locked, and return whether any remain."""
    for path in list(users.iterdir()):
        if (stale := claim_file(path)) is not None:
            stale.close()
            path.unlink()
    return any(users.iterdir())
