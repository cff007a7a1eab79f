"""What a worker reports about a path outside the project. It needs only the standard library.

`directory/path_observer.py` collects these facts, and `project/path_comparison.py` compares them with the user's disk.
"""

import os
import stat
import zlib
from functools import lru_cache
from typing import Literal, NamedTuple

ADDRESS_SUFFIX = "-paths"
"""Follows the address of a program's other reports."""

COMMANDS_ADDRESS = "commands"
"""For the facts of `zlb run`, of which a process has only one at a time."""

Access = Literal["missed", "read", "written", "refused", "mentioned", "program"]
"""The last three are about something that the worker lacks:

* refused: a path that the call was not allowed to create
* mentioned: a path that the call may have used unobserved. If nobody has it, it may be an output.
* program: a name that is not in `PATH`
"""


class PathFact(NamedTuple):
    """One access of a call. It travels as a JSON array, to which fields with defaults can be appended."""

    access: Access
    path: str
    """Absolute, and as it would have been without a copy of the project. A program has only its name."""
    contents: int
    """See `summarize_contents`. It is 0 for a missed path, and for a directory that was made."""
    time_ns: int
    """The modification time of a written path, and otherwise the time of the access."""
    depth: int
    """How many levels above the path the nearest existing directory is."""
    inode: int
    """Of that directory. It is the same on machines that share it."""
    home: str
    """What `~` means in the worker."""
    is_same_machine: bool
    is_of_import: bool = False
    """Whether it has happened while the calls were loaded. They then get the program's values of the module."""

    def encode(self) -> str:
        """Return one word."""
        import json

        return json.dumps(self, separators=(",", ":")).replace(" ", r"\u0020")


def summarize_contents(path: str, status: os.stat_result) -> int:
    """Return the size of a file, or a checksum of a directory's visible names. Raise `OSError`."""
    if stat.S_ISDIR(status.st_mode):
        return _hash_names(path, status.st_ctime_ns)
    return status.st_size


@lru_cache
def _hash_names(directory: str, version: int) -> int:
    names = sorted(name for name in os.listdir(directory) if not name.startswith("."))
    return zlib.crc32(os.fsencode("/".join(names)))
