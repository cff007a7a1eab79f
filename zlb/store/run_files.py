"""Connects one run on a peer to its submitter's space in the store. `protocols/transfer/file_fetches.py` is the core.

The reactor's thread calls the public methods unless they say otherwise, and writes what arrives. Hashing would make it
miss its heartbeats, so two other threads do that:

    zlb-inputs    one for each run: pins entries, and verifies files while they arrive
    zlb-keep      one for the peer: makes entries of outputs, and of inputs that were sent directly
"""

import logging
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import cached_property, partial

from zlb.core import limits
from zlb.drivers.step_thread import StepThread
from zlb.drivers.system.errors import FULL_DISK_ERRORS
from zlb.protocols.transfer.file_fetches import FileMissing, FileSegment
from zlb.store import upkeep
from zlb.store.blobs import Blob, create_file_blob
from zlb.store.buffers import BUFFER_BYTES_MIN
from zlb.store.digests import BLAKE3, DigestFunction, find_function
from zlb.store.incoming import PARTIAL_SUFFIX, IncomingFile
from zlb.store.moved_inputs import MovedInputs
from zlb.store.peer_store import PeerStore
from zlb.store.seals import seal
from zlb.store.space import Space, remove_file
from zlb.wire.call_messages import BlobCached, BlobStored

IN_MEMORY = "memory"
"""The `BlobStored.location` of a small entry, which no other peer is pointed to."""


@dataclass(eq=False)
class _AwaitedFile:
    """A blob that the submitter has named, and that the run does not have yet."""

    wanted: BlobCached
    blob: Blob | None = None
    incoming: IncomingFile | None = None
    """Set while it is being fetched into the file of `blob`."""


class RunFiles:
    """Adds complete files to `blobs`. `call` runs a function on the reactor's thread, and `report` tells the core."""

    def __init__(
        self,
        store: PeerStore,
        key: bytes,
        blobs: dict[int, Blob],
        call: Callable[[Callable[[], None]], None],
        report: Callable[[BlobStored | FileMissing], None],
    ) -> None:
        self._store = store
        self._key = key
        self._blobs = blobs
        self._call = call
        self._report = report
        self._awaited: dict[int, _AwaitedFile] = {}
        self._has_warned = False
        self.moved = MovedInputs(store, key, blobs)

    @cached_property
    def _space(self) -> Space:
        return Space(self._key)

    @cached_property
    def _thread(self) -> StepThread:
        return StepThread("zlb-inputs", "an input file could not be stored")

    def look_up(self, wanted: BlobCached) -> None:
        file = self._awaited[wanted.blob] = _AwaitedFile(wanted)
        if wanted.size >= BUFFER_BYTES_MIN:
            self._submit(self._pin, file)
            return
        try:
            data = self._space.read(wanted.digest, wanted.size)
        except OSError as error:
            self._warn(error)
            data = None
        self._conclude(file, None if data is None else Blob(data))

    def append(self, segment: FileSegment) -> None:
        file = self._awaited.get(segment.blob)
        if file is None or file.incoming is None:  # writing an earlier segment has failed
            return
        try:
            file.incoming.append(segment.pieces)
        except OSError as error:
            file.incoming = None
            self._submit(partial(self._give_up, error), file)
        else:
            self._submit(partial(self._verify, file.incoming.received == file.wanted.size), file)

    def read(self, number: int, offset: int, size: int) -> bytes:
        """Return a piece for another peer, which turns to the submitter if it is empty."""
        file = self._awaited.get(number)
        blob = file.blob if file else self._blobs.get(number)
        if blob is None:
            return b""
        try:
            with open(self.moved.locate(number) or blob.path, "rb", buffering=0) as opened:
                opened.seek(offset)
                return opened.read(size)
        except OSError:
            return b""

    def create_blob(self, number: int, size: int) -> Blob:
        """Return the file for a blob that the submitter sends directly."""
        file = self._awaited.get(number)
        if file is None:
            return create_file_blob(size)
        self._awaited[number] = _AwaitedFile(file.wanted)  # drops what a failed fetch has written
        return create_file_blob(size, file.wanted.digest)

    def on_sent(self, number: int) -> None:
        """Called when such a blob is complete. Raise `OSError`."""
        blob = self._blobs[number]
        if file := self._awaited.pop(number, None):
            self.moved.on_arrived(file.wanted)
            self.keep(blob, find_function(file.wanted.digest))
        elif blob.size > limits.READ_FILE_BYTES_MAX:
            seal(blob.path)  # items may share it, although it has no name

    def keep(self, blob: Blob, function: DigestFunction) -> None:
        """Make a blob an entry soon. If it is a file, its mode and time change at once. For any thread."""
        try:
            self._store.keep(self._space, blob, function)
        except OSError as error:
            self._warn(error)

    def keep_outputs(self, outputs: Iterable[Blob]) -> None:
        """Make entries of the files that a call returns. For any thread."""
        try:
            for blob in outputs:
                self.keep(blob, BLAKE3)
        except (OSError, ValueError) as error:
            self._warn(error)

    def release(self, number: int) -> None:
        """Called before the blob leaves `blobs`."""
        self._awaited.pop(number, None)
        self.moved.forget(number)
        self.note_unpinned()

    def note_unpinned(self) -> None:
        if "_space" in vars(self):
            self._store.note_change()

    def close(self) -> None:
        """Called before `blobs` is emptied."""
        self._awaited.clear()
        self.moved.close()
        if "_thread" in vars(self):
            self._thread.close()

    def _is_awaited(self, file: _AwaitedFile) -> bool:
        return self._awaited.get(file.wanted.blob) is file

    def _conclude(self, file: _AwaitedFile, blob: Blob | None) -> None:
        """Without a blob, the submitter is asked to send it."""
        number = file.wanted.blob
        if not self._is_awaited(file):
            return
        if blob is None:
            self._awaited[number] = _AwaitedFile(file.wanted)
            self._report(BlobStored(number, ""))
        else:
            del self._awaited[number]
            self._blobs[number] = blob
            self.moved.on_arrived(file.wanted)
            self._report(BlobStored(number, blob.location or IN_MEMORY))

    def _warn(self, error: Exception) -> None:
        if not self._has_warned:
            self._has_warned = True
            logging.getLogger("zlb").warning("a file of a run is not kept in the store: %s", error)

    # -- on the run's own thread

    def _submit(self, step: Callable[[_AwaitedFile], None], file: _AwaitedFile) -> None:
        def run() -> None:
            try:
                if self._is_awaited(file):
                    step(file)
            except OSError as error:
                self._give_up(error, file)

        self._thread.submit(run)

    def _pin(self, file: _AwaitedFile) -> None:
        wanted = file.wanted
        blob = create_file_blob(wanted.size, wanted.digest)
        self._store.await_entry(self._space, wanted.digest, wanted.size)
        if self._space.pin(wanted.digest, wanted.size, blob.path):
            self._call(partial(self._conclude, file, blob))
            return
        if wanted.window or not wanted.secret:
            upkeep.make_room(wanted.size)
        if wanted.secret and wanted.window:
            file.blob = blob
            partial_path = self._space.locate(wanted.digest) + PARTIAL_SUFFIX
            file.incoming = IncomingFile(wanted.digest, wanted.size, blob.path, partial_path)
            self._report(FileMissing(wanted.blob, file.incoming.received))
        else:
            self._call(partial(self._conclude, file, None))

    def _verify(self, is_complete: bool, file: _AwaitedFile) -> None:
        incoming = file.incoming
        if incoming is None or file.blob is None:
            return
        if not is_complete:
            incoming.check_more()
        elif incoming.finish():
            seal(file.blob.path)
            self._space.add(file.blob.path, incoming.digest)
            self._call(partial(self._conclude, file, file.blob))
        else:
            raise OSError("it has arrived with another digest, and is asked for again")

    def _give_up(self, error: OSError, file: _AwaitedFile) -> None:
        self._warn(error)
        try:
            if file.blob:
                remove_file(file.blob.path)
            if error.errno in FULL_DISK_ERRORS:  # the free space does not show a quota
                upkeep.clear(upkeep.list_spaces())
        finally:
            self._call(partial(self._conclude, file, None))
