"""Chooses the outputs that stay in the store of the peer that has made them, so that a next stage uploads nothing."""

import os
from collections.abc import Iterator

from zlb.core import limits
from zlb.store.blobs import Blob, create_file_blob
from zlb.workspace.outputs.container import read_container, read_part
from zlb.workspace.outputs.split_container import SplitContainer
from zlb.workspace.outputs.spool import SPOOLED_NAME

SMALL_FILES_MAX = 16
"""Of one call. The peer waits while they are copied, and a directory of them would travel in batches anyway."""


def list_made_files(results: bytes | Blob, includes_large: bool = True) -> Iterator[Blob]:
    """Yield the contents of files among a call's results. Raise `OSError` or `ValueError`."""
    container = Blob(results) if isinstance(results, bytes) else results
    if container.size < limits.STORED_FILE_BYTES_MIN:
        return
    small = []
    for row, content in read_container(container)[1]:
        size = content.stop - content.start
        if size < limits.STORED_FILE_BYTES_MIN or SPOOLED_NAME.fullmatch(row.name):
            continue
        path = container.find_separate(content) if isinstance(container, SplitContainer) else None
        if not path:
            small.append(content)
        elif includes_large:
            blob = create_file_blob(size)  # it may outlive the container
            os.link(path, blob.path)
            yield blob
    for content in small[:SMALL_FILES_MAX]:
        yield Blob(read_part(container, content))
