"""The files that this process can change through a memory map. Only Linux tells."""

import os
import re
from contextlib import suppress

_WRITABLE = re.compile(rb" .w.s [^/\n]*(/.*)")


def list_mapped() -> set[str]:
    """Return their real paths."""
    with suppress(OSError), open("/proc/self/maps", "rb") as maps:
        return set(map(os.fsdecode, _WRITABLE.findall(maps.read())))
    return set()


def expose_writes(path: str) -> None:
    """Make the next write change the file's time. A write to a page that is dirty already would not."""
    with suppress(FileNotFoundError), open(path, "rb") as file:
        os.fsync(file.fileno())
