"""Lists and digests the files in a call's results."""

import stat
from itertools import chain
from pathlib import Path

from zlb.store.blobs import Blob
from zlb.store.digests import SHA256, hash_pieces
from zlb.workspace.change_rows import Change
from zlb.workspace.directory.call_files import Writing
from zlb.workspace.outputs.container import Output, join_results, read_container, read_pieces


def shorten_path(path: Path, directory: str) -> str:
    return str(path.relative_to(directory) if path.is_relative_to(directory) else path)


def split_outputs(container: Blob) -> tuple[Blob, dict[str, slice]]:
    """Return the results without the files, and where each of these is in the container. Raise `ValueError`."""
    parts, outputs = read_container(container)
    return join_results(container, parts), {output.row.name: output.content for output in outputs}


def digest_outputs(container: bytes | Blob) -> tuple[Blob, dict[str, bytes]]:
    """Return the results without the files, and a digest of each of these. Raise `OSError` or `ValueError`."""
    results = Blob(container) if isinstance(container, bytes) else container
    parts, outputs = read_container(results)
    digests = {}
    for output in outputs:
        row = output.row
        name = row.name
        kind = b"x" if row.mode & stat.S_IXUSR else b"-"
        if row.writing is Writing.APPENDED:
            kind = f"+{row.sent}".encode() + kind
        if row.change is not Change.FILE:
            name = f"{name}/ ({row.change.name.lower()})"  # it may have a second row
            kind = ascii((row.sent, row.detail)).encode() + kind
        digests[name] = digest_output(results, output, kind)
    if len(digests) < len(outputs):
        raise ValueError("it lists a file twice")
    return join_results(results, parts), digests


def digest_output(results: Blob, output: Output, prefix: bytes = b"") -> bytes:
    return hash_pieces(chain([prefix], read_pieces(results, output.content)), SHA256)
