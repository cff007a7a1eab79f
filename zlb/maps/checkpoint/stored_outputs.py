"""Tells whether an output file is still the one that a stored call wrote.

That it exists is not enough: a run with another version of the input, or another command, may have replaced it.
"""

import os
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from zlb.drivers.system.fresh_status import fresh_stat
from zlb.store.digests import SHA256, hash_file
from zlb.store.signature_trust import is_in_memory
from zlb.store.versions import format_output
from zlb.workspace.parts import show_name


class StoredOutput(NamedTuple):
    name: str
    signature: str
    """Its size and times. While they are the same, the file is not read."""
    digest: str

    def is_untouched(self, status: os.stat_result) -> bool:
        """Return whether the file need not be read. One that was shared has no digest to compare instead."""
        return format_output(status) == self.signature and not (self.digest and is_in_memory(status))


def hash_for_checkpoint(path: Path) -> bytes:
    return hash_file(path, SHA256)


def describe_output(
    directory: str,
    name: str,
    is_shared: bool = False,
    find_digest: Callable[[Path], bytes] = hash_for_checkpoint,
) -> StoredOutput:
    """One that several calls write, such as a growing log, is not read."""
    path = Path(directory, name)
    try:
        return StoredOutput(name, format_output(path.stat()), "" if is_shared else find_digest(path).hex())
    except FileNotFoundError:  # the program has moved it already
        return StoredOutput(name, "", "")


def check_output(directory: str, output: StoredOutput, is_shared: bool) -> None:
    """Raise `OSError` unless the file is unchanged. One that several calls have written only has to exist."""
    name = show_name(output.name, Path(directory, output.name))
    path = Path(directory, name)
    if (
        not output.is_untouched(fresh_stat(path))
        and not is_shared
        and hash_for_checkpoint(path).hex() != output.digest
    ):
        raise OSError(f"{name} has other contents now")
