"""Brings large files to each worker of a cluster once, instead of with every batch.

A batch names such a file by its digest, and the worker takes it from its machine's store, as a peer does. If it is not
there, the worker answers with `Lacking`. The submitter then puts the file into the engine's object store, and a task on
that worker copies it into zlb's. Further workers get it from the object store, without another upload.

Batches do not depend on those objects, for two reasons. Dask would crowd the batches on the workers that hold them. And
an object dies with its worker, which would cancel batches that may or may not have started. A delivery can simply be
repeated, and it begins only when there is a worker to receive it.
"""

import pickle
import threading
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from typing import NamedTuple
from weakref import WeakKeyDictionary, WeakSet

from zlb.calls.engines.adapters import Cluster
from zlb.calls.exchange.pickling import CallOnLoad
from zlb.calls.packing.call_batch import Batch
from zlb.core.errors import ZlbError
from zlb.drivers.system.raw_files import write_reserved
from zlb.store import place, seals, upkeep
from zlb.store.blobs import Blob, create_file_blob
from zlb.store.buffers import BUFFER_BYTES_MIN
from zlb.store.digests import has_digest
from zlb.store.space import Space

PIECE_BYTES = 8 << 20
"""An object passes through the memory of Dask's scheduler. Dask also warns of a task that is larger than 10 MB."""
DELIVERY_BYTES = 64 << 20
"""A worker holds one delivery in memory: files up to this total, or one larger file."""
DELIVERY_TRIES = 5
PINNED_S = 60
"""How long a worker keeps a delivered file from being evicted, until a batch holds it."""

StoredName = tuple[bytes, int]
"""The digest and the size of a file."""


class Lacking(NamedTuple):
    """The answer of a worker that has not run a batch, because its store lacks these digests."""

    worker: str
    digests: list[bytes]


ANY_WORKER = ""
"""The `Delivered.worker` of a batch that may go anywhere."""


class Delivered(NamedTuple):
    """The batch can be sent again, preferably to this worker."""

    worker: str


class FileCourier:
    """The submitter's side, for one run. Each waiting batch has a thread, and those for one worker take turns."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._seen: WeakSet[Blob] = WeakSet()
        self._objects: WeakKeyDictionary[Blob, list[object]] = WeakKeyDictionary()
        """The pieces of each file in the object store. The engine frees them with their handles."""
        self._upload_lock = threading.Lock()
        self._worker_locks: defaultdict[str, threading.Lock] = defaultdict(threading.Lock)
        self._received: defaultdict[str, WeakSet[Blob]] = defaultdict(WeakSet)
        """By worker. Its lock guards each set."""
        self._refusals: WeakKeyDictionary[Batch, Counter[str]] = WeakKeyDictionary()
        """How often each worker has lacked files of a batch."""
        self._failures: WeakKeyDictionary[Batch, int] = WeakKeyDictionary()

    def name_common(self, blob: Blob) -> bytes | StoredName:
        """Return what a batch carries for a blob that all batches have. Raise `OSError`."""
        return blob.to_bytes() if blob.size < BUFFER_BYTES_MIN else (blob.digest, blob.size)

    def name_own(self, blob: Blob) -> bytes | StoredName:
        """A delivery costs two round trips, which pays only for a large file or one that is used again."""
        if blob.size > PIECE_BYTES or blob in self._seen:
            return self.name_common(blob)
        self._seen.add(blob)
        return blob.to_bytes()

    def deliver(self, batch: Batch, lacking: Lacking) -> Future[Delivered]:
        """The future fails once the batch has had too many deliveries in vain."""
        future: Future[Delivered] = Future()
        arguments = batch, lacking, future
        threading.Thread(target=self._deliver, args=arguments, name="zlb-engine-files", daemon=True).start()
        return future

    def close(self) -> None:
        self._objects.clear()

    def _deliver(self, batch: Batch, lacking: Lacking, future: Future[Delivered]) -> None:
        with suppress(InvalidStateError):  # the batch has been stopped
            try:
                with self._worker_locks[lacking.worker]:
                    self._send_missing(batch, lacking, future)
            except Exception as error:  # noqa: BLE001 - any error of any engine, such as the loss of a worker
                self._failures[batch] = self._failures.get(batch, 0) + 1
                if self._failures[batch] >= DELIVERY_TRIES or isinstance(error, ZlbError):
                    future.set_exception(error)
                else:
                    future.set_result(Delivered(ANY_WORKER))
            else:
                future.set_result(Delivered(lacking.worker))

    def _send_missing(self, batch: Batch, lacking: Lacking, future: Future[Delivered]) -> None:
        worker = lacking.worker
        received = self._received[worker]
        refusals = self._refusals.setdefault(batch, Counter())
        refusals[worker] += 1
        if refusals[worker] > DELIVERY_TRIES:
            raise OSError("the store of a worker does not keep the files that it is sent")
        wanted = set(lacking.digests)
        large = (
            blob for blob in (*batch.program.blobs.values(), *batch.files) if blob.size >= BUFFER_BYTES_MIN
        )
        blobs = list({blob.digest: blob for blob in large if blob.digest in wanted}.values())
        if refusals[worker] == 1:  # another batch may have brought them since this one was refused
            blobs = [blob for blob in blobs if blob not in received]
        for group in _group(blobs):
            if future.cancelled():
                return
            self._send(group, worker)
            received.update(group)

    def _send(self, blobs: Sequence[Blob], worker: str) -> None:
        try:
            objects = [self._upload(blob, worker) for blob in blobs]
            files = [
                (blob.digest, [pickle.PickleBuffer(b"") for _ in pieces])
                for blob, pieces in zip(blobs, objects, strict=True)
            ]
            packed = pickle.dumps(CallOnLoad(receive_files, files), 5, buffer_callback=lambda _: False)
            self._cluster.load(packed, [piece for pieces in objects for piece in pieces], worker).result()
        except Exception:  # they may have died with their worker
            for blob in blobs:
                self._objects.pop(blob, None)
            raise

    def _upload(self, blob: Blob, worker: str) -> list[object]:
        with self._upload_lock:
            pieces = self._objects.get(blob)
            if pieces is None:
                offsets = range(0, blob.size, PIECE_BYTES)
                uploads = (self._cluster.store(bytes(blob.read(at, PIECE_BYTES)), worker) for at in offsets)
                pieces = self._objects[blob] = [upload.result() for upload in uploads]
            return pieces


def _group(blobs: Sequence[Blob]) -> Iterator[list[Blob]]:
    group: list[Blob] = []
    size = 0
    for blob in blobs:
        if group and size + blob.size > DELIVERY_BYTES:
            yield group
            group = []
            size = 0
        group.append(blob)
        size += blob.size
    if group:
        yield group


# -- in a worker


def pin_stored(name: StoredName) -> Blob | None:
    """Return a file of this machine's store, if it is there and intact. Raise `OSError`."""
    digest, size = name
    blob = create_file_blob(size, digest)
    return blob if Space().pin(digest, size, blob.path) else None


def receive_files(files: Sequence[tuple[bytes, Sequence[bytes]]]) -> None:
    """Add files to this machine's store. Each comes as its digest and its pieces."""
    pins = []
    try:
        for digest, pieces in files:
            pins.append(_add_to_store(digest, pieces))
        upkeep.trim_if_due()
    except OSError as error:
        raise OSError(f"a worker cannot store the files ({error}): {place.explain_full()}") from None
    timer = threading.Timer(PINNED_S, pins.clear)
    timer.daemon = True
    timer.start()


def _add_to_store(digest: bytes, pieces: Sequence[bytes]) -> Blob:
    blob = create_file_blob(sum(map(len, pieces)), digest)
    upkeep.make_room(blob.size)
    with open(blob.path, "wb") as file:
        for piece in pieces:
            write_reserved(file, memoryview(piece))
    if not has_digest(blob.path, digest):
        raise ValueError("a file has changed while it was being sent")
    seals.seal(blob.path)
    Space().add(blob.path, digest)
    return blob
