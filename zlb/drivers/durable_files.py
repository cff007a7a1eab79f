"""Atomic, durable file replacement, and locks between processes."""

from __future__ import annotations

import fcntl
import os
import secrets
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import IO


def replace_file(path: Path, content: bytes, mode: int = 0o666) -> None:
    """Write `content` to `path`. A crash leaves the former file or the new one. Raises `OSError`."""
    draft = path.with_name(f".zlb-{secrets.token_hex(6)}.tmp")  # which fits however long the name is
    file = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode)
    try:
        with open(file, "wb") as opened:
            opened.write(content)
            opened.flush()
            os.fsync(file)
        draft.replace(path)
    finally:
        draft.unlink(missing_ok=True)
    sync_folder(path.parent)


def sync_folder(folder: Path) -> None:
    """Make the names in a directory durable: fsync of a file does not."""
    opened = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(opened)
    finally:
        os.close(opened)


def claim_file(path: Path) -> IO[str] | None:
    """Open or create a file and lock it until it is closed. Return None if it is already locked."""
    file = os.fdopen(os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o666), "r+", errors="replace")
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        file.close()
        return None
    return file


def rewrite_claimed(claimed: IO[str], text: str) -> None:
    """Replace the content of a claimed file in place, because a new file would not have its lock."""
    content = text.encode()
    os.pwrite(claimed.fileno(), content, 0)
    os.ftruncate(claimed.fileno(), len(content))


def lock_file(path: Path) -> AbstractContextManager[None]:
    """Wait for an exclusive lock on a file, which is created if needed, and hold it while entered."""
    return _hold_lock(path, os.O_WRONLY | os.O_CREAT)


def lock_folder(folder: Path) -> AbstractContextManager[None]:
    """Wait for an exclusive lock on a directory, and hold it while entered."""
    return _hold_lock(folder, os.O_RDONLY)


@contextmanager
def _hold_lock(path: Path, flags: int) -> Iterator[None]:
    descriptor = os.open(path, flags | os.O_CLOEXEC, 0o666)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)
