"""Keeps local copies of files on other machines, so that each version is transferred once."""

import os
import shutil
import time
from contextlib import suppress
from hashlib import blake2b
from pathlib import Path

from zlb.core.limits import FILE_COPIES_BYTES_MAX
from zlb.drivers.file_names import check_name
from zlb.drivers.system.directories import cache_directory
from zlb.drivers.system.locks import lock_file
from zlb.files.address import parse_address
from zlb.files.client import FileClient
from zlb.files.transfers import download


def fetch(
    address: str,
    directory: Path | None = None,
    bytes_max: int = FILE_COPIES_BYTES_MAX,
    state_dir: str | Path | None = None,
) -> Path:
    """Return the path of a local copy of the file at `address`, `zlb://HOST/path`. It must not be changed.

    The server is asked whether the copy is still what is there. All processes of this machine share the copies in
    `directory`, by default `~/.cache/zlb/files`; what was not used for longest is removed if they have more than
    `bytes_max`. Raises `OSError` as `open` does.
    """
    _, path = parse_address(address)
    directory = directory or cache_directory() / "files"
    directory.mkdir(parents=True, exist_ok=True)
    with FileClient(address, state_dir=state_dir) as client:
        try:
            found = client.stat(path, follow_links=True)
        except OSError as error:
            if error.filename:  # even None would appear in the message
                error.filename = address
            raise
        key = f"{found.handle.server} {found.handle.number} {found.handle.generation} {found.version} {found.size}"
        name = blake2b(key.encode(), digest_size=16).hexdigest()
        file_name = path.rstrip(b"/").rpartition(b"/")[2]
        check_name(file_name)
        copy = directory / name / os.fsdecode(file_name)
        with lock_file(directory / f"lock-{name[0]}"):  # all files share sixteen locks
            if not copy.exists():
                copy.parent.mkdir(exist_ok=True)
                download(client, path, copy, lambda _done, _size: None, is_durable=True)
                copy.chmod(copy.stat().st_mode & 0o555 | 0o400)
            now = time.time_ns()  # finer than the kernel's own stamp, which several copies may share
            os.utime(copy.parent, ns=(now, now))
    _remove_oldest(directory, bytes_max, keep=copy.parent)
    return copy


def _remove_oldest(directory: Path, bytes_max: int, keep: Path) -> None:
    """Remove the least recently used copies. Programs that have one open can read on."""
    copies = []
    for parent in directory.iterdir():
        try:
            if parent.is_dir():
                size = sum(copy.stat().st_size for copy in parent.iterdir())
                copies.append((parent.stat().st_mtime_ns, size, parent))
        except FileNotFoundError:  # another process removes it, too
            continue
    total = sum(size for _, size, _ in copies)
    for _, size, parent in sorted(copies):
        if total > bytes_max and parent != keep:
            for copy in parent.glob("*"):
                with suppress(OSError):
                    copy.chmod(0o644)  # Windows does not remove read-only files
            shutil.rmtree(parent, ignore_errors=True)
            total -= size
