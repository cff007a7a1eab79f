"""Files that only their owner may read, for keys. They are written whole and durably, or not at all."""

import os
import stat
from collections.abc import Callable
from pathlib import Path

from zlb.core.errors import ExitCode, ZlbError
from zlb.drivers.directory_versions import STATE_FORMAT, check_directory
from zlb.drivers.system.durable_files import replace_file
from zlb.drivers.system.locks import lock_folder
from zlb.drivers.system.private_files import find_exposure
from zlb.drivers.system.raw_files import O_BINARY, O_NOCTTY, O_NONBLOCK

MODE = 0o600
SECRET_BYTES_MAX = 4096
"""Some 120 bytes are a key; whatever is longer than this is not read to its end."""


def read_secret(path: Path) -> bytes | None:
    """Return the content of a file, None if there is no such file.

    Raises `ZlbError` (USAGE) if it cannot be read, is no file, or may be read by others.
    """
    check_directory(path.parent, STATE_FORMAT)
    try:
        # Neither a pipe that nobody writes to nor a terminal is waited for.
        file = os.open(path, os.O_RDONLY | O_BINARY | O_NONBLOCK | O_NOCTTY)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise ZlbError(f"key {path}: {error.strerror}", ExitCode.USAGE) from None
    try:
        about = os.fstat(file)
        if not stat.S_ISREG(about.st_mode):
            raise ZlbError(f"key {path}: not a regular file", ExitCode.USAGE)
        if exposure := find_exposure(path):
            remedy = f"if it leaked, rename it to get a new key; otherwise run: {exposure.fix}"
            why = f"others may use it ({exposure.cause}); {remedy}"
            raise ZlbError(f"key {path}: {why}", ExitCode.USAGE)
        return os.read(file, SECRET_BYTES_MAX)
    except OSError as error:
        raise ZlbError(f"key {path}: {error.strerror}", ExitCode.USAGE) from None
    finally:
        os.close(file)


def create_secret(path: Path, make: Callable[[], bytes]) -> bytes:
    """Return the content of `path`; if there is no such file, create it with what `make` returns.

    All processes that ask at the same time get the same. Raises `ZlbError` (USAGE) if the file cannot be used.
    """
    found = read_secret(path)
    if found is not None:
        return found
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        with lock_folder(path.parent):
            if not path.exists():  # else another process was first
                replace_file(path, make(), MODE)
    except OSError as error:
        raise ZlbError(f"key {path}: {error.strerror}", ExitCode.USAGE) from None
    made = read_secret(path)
    if made is None:
        raise ZlbError(f"key {path}: it was deleted while being created; try again", ExitCode.USAGE)
    return made
