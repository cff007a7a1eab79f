"""The record of the output files that a call has delivered. `receiver.py` writes them."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

from zlb.store.blobs import Blob
from zlb.store.buffers import OUTPUTS_MARK

if TYPE_CHECKING:
    from zlb.workspace.undo.recorder import Receipt


class Written(NamedTuple):
    """The files that a call has delivered, as paths that are absolute or relative to its directory."""

    names: Sequence[str] = ()
    extended: Sequence[str] = ()
    """Those of them that had earlier lines, to which it has appended."""
    spooled: Sequence[str] = ()
    """Further files, which are parts of its result."""
    deleted: Sequence[str] = ()
    """In a project: the files, links and directories that it has deleted."""
    others: Sequence[str] = ()
    """In a project: its new directories and links, and the entries that only have a new mode or time."""
    conflict: str = ""
    """Why the call fails although its files have arrived: one of them could not take its place."""
    receipt: Receipt | None = None
    """Where the record of changes has this delivery."""


def has_outputs(results: bytes | Blob) -> bool:
    return (results[:8] if isinstance(results, bytes) else results.read(0, 8)) == OUTPUTS_MARK
