"""The large results of batches, which arrive as blobs apart from the message that ends the batch.

The scheduler is pure, so it passes each piece on, and later names the blob in `AttemptEnded`. The bytes wait here until
`ResultsDropped`. The peer keeps its copy for as long as the program has the result, so that passing it to a further
call costs no upload.
"""

import weakref
from functools import cached_property, partial
from pathlib import Path
from typing import NamedTuple

from zlb.calls.runners.peer_connection import NodeAccess
from zlb.core.effects import Effect
from zlb.core.ids import NodeId
from zlb.drivers.system.errors import FULL_DISK_ERRORS
from zlb.drivers.system.memory import allocate
from zlb.store.blobs import Blob, create_file_blob
from zlb.store.buffers import OUTPUTS_MARK
from zlb.store.result_origins import RemoteResult
from zlb.store.scratch import scratch_directory
from zlb.wire.call_messages import BlobNearby, BlobPiece
from zlb.workspace.undo.arrivals import ArrivalRoom


class UnreceivedResults(NamedTuple):
    """Results for which this process had no room."""

    size: int
    disk_error: OSError | None
    """Set if the reason is a full disk."""


ResultBuffer = memoryview | Blob | UnreceivedResults


class ResultBuffers:
    """The results that are arriving, and those that peers keep for us. For the node's thread."""

    def __init__(self, access: NodeAccess, splits_files: bool, room: ArrivalRoom | None) -> None:
        self._room = room
        self._access = access
        self._splits_files = splits_files
        """See `Delegation`."""
        self._buffers: dict[NodeId, dict[int, ResultBuffer]] = {}
        """By peer and blob."""
        self._kept: dict[tuple[NodeId, int], weakref.ref[RemoteResult]] = {}
        """The same. When the program drops a result, its reference releases the peer's copy."""

    @cached_property
    def _scratch(self) -> Path:
        """A lasting directory on the disk of the temporary files."""
        return Path(scratch_directory()).parent

    def store(self, node: NodeId, piece: BlobPiece) -> None:
        buffers = self._buffers.setdefault(node, {})
        try:
            if piece.offset == 0:
                buffers[piece.blob] = self._allocate(piece)
            buffer = buffers[piece.blob]
            if isinstance(buffer, Blob):
                if self._room:
                    self._room.make(self._scratch, len(piece.data), piece.size - piece.offset)
                buffer.write(piece.offset, piece.data)
            elif isinstance(buffer, memoryview):
                buffer[piece.offset : piece.offset + len(piece.data)] = piece.data
        except (MemoryError, OSError, OverflowError) as error:
            disk_error = None
            if isinstance(error, OSError) and error.errno in FULL_DISK_ERRORS:
                disk_error = error
            buffers[piece.blob] = UnreceivedResults(piece.size, disk_error)

    def _allocate(self, first: BlobPiece) -> memoryview | Blob:
        """Results go to memory. With output files, which may be larger than that, they go to a temporary file."""
        has_files = first.data[: len(OUTPUTS_MARK)] == OUTPUTS_MARK
        if first.is_last or not has_files:
            return allocate(first.size)
        blob = create_file_blob(first.size)
        blob.is_streamed = True
        if not self._splits_files:
            return blob
        from zlb.workspace.outputs.split_container import split_temporary

        return split_temporary(blob, first.data)

    def link(self, node: NodeId, results: BlobNearby) -> bool:
        """See `SchedulerDriver.link_results`."""
        from zlb.workspace.outputs.split_container import link_container

        try:
            self._buffers.setdefault(node, {})[results.blob] = link_container(results.location)
        except OSError:  # a file system without links, or another account: the peer sends them
            return False
        return True

    def get(self, node: NodeId, blob: int) -> Blob | UnreceivedResults:
        buffer = self._buffers[node][blob]
        if isinstance(buffer, memoryview):
            return Blob(buffer)
        return buffer

    def keep_on_peer(self, node: NodeId, blob: int, results: Blob) -> None:
        """Let later arguments come from the peer's copy of a result."""
        session = self._access.node.calls.sessions.get(node)
        if session is None or not session.blobs.keeps_results:
            return
        if results.read(0, len(OUTPUTS_MARK)) == OUTPUTS_MARK:
            return
        results.remote = RemoteResult(node, blob, results.view())
        self._kept[node, blob] = weakref.ref(results.remote, partial(self._release, node, blob))

    def drop(self, node: NodeId, blob: int) -> None:
        """See `ResultsDropped`."""
        if blob == 0:
            self._buffers.pop(node, None)
            return
        del self._buffers[node][blob]
        if (node, blob) not in self._kept:
            self._release(node, blob)

    def _release(self, node: NodeId, blob: int, _reference: object = None) -> None:
        """Let the peer free its copy. The garbage collector may call this in any thread."""
        submitter = self._access.node

        def step(now: int) -> list[Effect]:
            self._kept.pop((node, blob), None)
            if session := submitter.calls.sessions.get(node):
                session.blobs.release_result(blob)
            return submitter.dispatch(now)

        if not self._access.failure:
            self._access.call(step)
