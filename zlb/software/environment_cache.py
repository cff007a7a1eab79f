"""The bounded cache of virtual environments, which all zlb processes of a user share.

Each entry is a directory with:

    ready     the name of its environment's directory, and its bytes; written once that is complete and flushed
    users/    one locked file per run that uses it; the directory's modification time is that of the last use
    lock      held while the environment is built
"""

import glob
import os
import shutil
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from zlb.core import limits
from zlb.drivers.system.durable_files import replace_file, sync_tree
from zlb.drivers.system.locks import claim_file, lock_file

CACHE_NAME = "environments-v1"
"""Includes the version of the layout, so that releases with different layouts leave each other's entries alone."""


@contextmanager
def use_environment(
    cache_root: Path, key: str, build: Callable[[Path], None], is_intact: Callable[[Path], bool] = Path.is_dir
) -> Iterator[Path]:
    """Yield an environment's directory, which `build` creates if necessary. It is not evicted while entered."""
    cache = cache_root.absolute() / CACHE_NAME
    entry = cache / key
    cache.mkdir(0o700, parents=True, exist_ok=True)
    with lock_file(cache / "lock"):
        (entry / "users").mkdir(parents=True, exist_ok=True)
        _has_live_lease(entry / "users")  # so that only live ones are counted below
        lease = claim_file(entry / "users" / uuid.uuid4().hex)
    assert lease is not None, "the name is new"
    try:
        with lease:
            with lock_file(entry / "lock"):
                directory = _read_ready(entry)[0]
                if directory is None or not is_intact(directory):
                    directory = _build_entry(entry, build)
                if len(os.listdir(entry / "users")) == 1:  # else another run may still use a former one
                    for former in set(entry.glob("env-*")) - {directory}:
                        shutil.rmtree(former, ignore_errors=True)
            _evict(cache)
            yield directory
    finally:
        _evict(cache)


def list_environments(cache_root: Path) -> list[Path]:
    """Return their directories. Any of them may be incomplete, or vanish."""
    return [
        Path(path) for path in glob.glob(f"{glob.escape(str(cache_root.absolute() / CACHE_NAME))}/*/env-*")
    ]


def _build_entry(entry: Path, build: Callable[[Path], None]) -> Path:
    # A new name, because the installer of a killed process may still be writing.
    directory = entry / f"env-{uuid.uuid4().hex[:6]}"
    build(directory)
    statuses = map(os.lstat, directory.rglob("*"))
    size = sum({status.st_ino: status.st_size for status in statuses}.values())  # hard links count once
    if size > limits.ENVIRONMENTS_BYTES_MAX:
        raise OSError(f"{size:,} bytes exceed the cache's limit of {limits.ENVIRONMENTS_BYTES_MAX:,}")
    sync_tree(directory)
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
