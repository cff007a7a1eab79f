"""Names the temporary entries that zlb renames into place, and removes those that a killed process has left.

A draft lies near its target, in the user's directory. Its name has its host and process. Whoever next changes that
directory can therefore tell whether the draft is abandoned.
"""

import os
import re
import stat
import zlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import lru_cache
from pathlib import Path

from zlb.drivers.system.host_name import read_host_name

_NAME = re.compile(r"\.zlb-[0-9a-f]{8}-([0-9]{1,9})-[0-9a-f]{12}\.part")


def name_draft(target: Path) -> Path:
    remove_abandoned(target.parent)
    return target.with_name(f"{_name_host()}{os.getpid()}-{os.urandom(6).hex()}.part")


@contextmanager
def blame_target(target: Path) -> Iterator[None]:
    """Make an error about a draft name the user's file instead."""
    try:
        yield
    except OSError as error:
        if any(_NAME.search(str(name)) for name in (error.filename, error.filename2)):
            raise OSError(error.errno, error.strerror, os.fspath(target)) from None
        raise


def _name_host() -> str:
    return f".zlb-{zlib.crc32(read_host_name().encode()):08x}-"


@lru_cache(4096)  # a directory may be large, so it is listed once
def remove_abandoned(folder: Path) -> None:
    prefix = _name_host()
    with suppress(OSError):  # a directory that cannot be listed or tidied may still take the output
        for name in os.listdir(folder):
            if name.startswith(prefix) and _has_lost_its_writer(name):
                remove_draft(folder / name)


def remove_draft(draft: Path) -> None:
    with suppress(FileNotFoundError):
        if stat.S_ISDIR(draft.lstat().st_mode):
            draft.rmdir()
        else:
            draft.unlink()


def _has_lost_its_writer(name: str) -> bool:
    from psutil import pid_exists  # slow to import, and rarely needed

    found = _NAME.fullmatch(name)
    return found is not None and not pid_exists(int(found[1]))
