"""Reads the container in which a call's results travel with its output files.

Its parts (`store/buffers.py`) are the results, one for each row of the manifest, and that manifest as JSON. It comes
from another machine, and is checked like any other input.
"""

import json
import struct
from collections.abc import Iterator
from typing import NamedTuple

import msgspec

from zlb.core.limits import BULK_DATA_BYTES_MAX, OUTPUT_MANIFEST_BYTES_MAX
from zlb.core.message import Count
from zlb.store.blobs import Blob, concatenate
from zlb.store.buffers import join_parts, locate_parts
from zlb.workspace.change_rows import Change
from zlb.workspace.directory.call_files import Writing
from zlb.workspace.moved_in import MovedIn


class OutputRow(msgspec.Struct, array_like=True):
    """An entry of the manifest."""

    name: str
    mode: int
    mtime_ns: int
    writing: Writing = Writing.UNKNOWN
    sent: tuple[Count, int] | None = None
    """The size and time of the version that the call started with."""
    change: Change = Change.FILE
    detail: str = ""
    """The digest of a file's `sent` version if that is known, a link's target, or the old mode in octal."""
    is_log: bool = False
    """Whether a `sent` file gets the appended lines even of a failed call."""
    moved_in: MovedIn | None = None
    second_spares: tuple[str, ...] = ()
    """Further copies of the item's spare directory. Other releases would refuse a longer `MovedIn`."""
    is_from_scratch: bool = False
    """Whether the removed files may all have been the call's own: see `undo/doubtful_outputs.py`."""
    is_consulted: bool = False
    """Whether the call has read the file, or asked if it exists, before it has written it."""


class Output(NamedTuple):
    """A row, and where its bytes are in the container."""

    row: OutputRow
    content: slice


def read_container(container: Blob) -> tuple[list[slice], list[Output]]:
    """Return where the parts of the results are, and the outputs. Raise `ValueError`."""
    try:
        (count,) = struct.unpack_from("<Q", container.read(0, 16), 8)
        *parts, manifest = locate_parts(container.read(0, min(16 + 8 * count, OUTPUT_MANIFEST_BYTES_MAX)))
        if manifest.stop > min(container.size, manifest.start + OUTPUT_MANIFEST_BYTES_MAX):
            raise ValueError("its size is wrong")
        # Only `json` reads the escapes that stand for bytes of a name which are not UTF-8.
        rows = msgspec.convert(json.loads(bytes(read_part(container, manifest))), list[OutputRow])
        if not 0 < len(rows) < len(parts):
            raise ValueError("it does not match the contents")
    except (struct.error, ValueError, RecursionError, msgspec.MsgspecError) as error:
        raise ValueError(f"the list of files is invalid: {error}") from None
    return parts[: -len(rows)], list(map(Output, rows, parts[-len(rows) :], strict=False))


def join_results(container: Blob, parts: list[slice]) -> Blob:
    """Return the results as they would be without files."""
    return concatenate(join_parts([read_part(container, part) for part in parts]))


def read_pieces(container: Blob, part: slice) -> Iterator[memoryview]:
    for offset in range(part.start, part.stop, BULK_DATA_BYTES_MAX):
        yield container.read(offset, min(BULK_DATA_BYTES_MAX, part.stop - offset))


def read_part(container: Blob, part: slice) -> memoryview:
    return container.read(part.start, part.stop - part.start)
