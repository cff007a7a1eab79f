"""Brings the objects of `Grid.put` to each worker of a cluster once, instead of with every batch.

A batch names the pieces of such an object, and the worker reads them from its machine's store. If they are not there,
it answers with `LackingObjects`, and the submitter delivers them and sends the batch again. Workers keep only bytes, so
each batch loads an object of its own, which the other threads do not see.

This differs from `stored_files.py`, because a program may make a new object for each call:

* A delivery needs no slot, or it would wait behind a long call while other workers are idle. So it cannot use the
  engine's object store, which only tasks can read.
* The pieces are removed with their handle or their run. If the submitter is killed, the store evicts them in time.
* A delivery is wasted if no slot uses the object twice. After such an object, the first batches of the next carry it.
* If a delivery fails, the batch carries the object itself.
"""

import logging
import math
import os
import pickle
import queue
import threading
import time
import weakref
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, InvalidStateError, wait
from contextlib import suppress
from enum import Enum, auto
from typing import Any, NamedTuple

from zlb.calls.engines.adapters import Cluster, describe_engine_error
from zlb.calls.engines.engine_worker import name_worker
from zlb.calls.engines.stored_files import ANY_WORKER, PIECE_BYTES, Delivered, StoredName
from zlb.calls.exchange.pickling import CallOnLoad
from zlb.calls.packing.call_batch import Batch
from zlb.calls.packing.pickled_calls import flatten_function
from zlb.green_threads import make_queue
from zlb.store import upkeep
from zlb.store.blobs import Blob
from zlb.store.digests import BLAKE3, hash_pieces
from zlb.store.space import Space, remove_file
from zlb.workspace.warned import warn_once

CARRIED_BYTES = 4 << 20
"""A delivery's round trips cost about as much as carrying this. Batches carry a smaller object until they have carried
so much of it for each slot."""
FAILURES_MAX = 3
"""After so many failed deliveries of an object, all batches carry it."""
SALT_BYTES = 16
CLOSE_S = 3.0
"""How long the end of a run waits for workers to remove its objects."""
NOT_STORED = "a worker of the engine cannot store objects of put(), so calls carry them"
INCOMPLETE = 0
"""The time of a delivery that has begun and not finished. It lies before every other time."""

Part = bytes | list[StoredName]
"""The content of a blob, or the names of its pieces."""
NamedParts = tuple[list[Part], list[Part]]
"""The blobs of a batch's function, and the buffers of its arguments. A worker of any release can load these types."""


class LackingObjects(NamedTuple):
    """The answer of a worker that has not run a batch, because its store lacks these objects."""

    worker: str
    objects: list[list[StoredName]]


class _Object:
    """What the submitter knows about one object. It must not refer to the blob, whose end removes the pieces."""

    def __init__(self) -> None:
        self.salt = os.urandom(SALT_BYTES)
        """Begins each piece, so that removing it takes nothing from an equal object."""
        self.names: list[StoredName] = []
        """The names of its pieces; empty until a batch names it."""
        self.batches = 0
        """How many batches have used it."""
        self.carrying_batches = 0
        """How many of its first batches carry it."""
        self.failures = 0
        self.delivered_at: dict[str, int] = {}
        """When each worker got the last piece, or `INCOMPLETE`."""

    def name_pieces(self, blob: Blob) -> list[StoredName]:
        self.names = self.names or [
            (hash_pieces((self.salt, piece), BLAKE3), SALT_BYTES + len(piece)) for piece in _cut(blob)
        ]
        return self.names


class _Attempts:
    """The attempts to send one batch."""

    def __init__(self) -> None:
        self.sent_at = 0
        self.deliveries: set[tuple[str, _Object]] = set()
        self.has_failed = False
        """Whether a delivery has failed, so that the batch now carries its objects."""


class _Sending(Enum):
    """How the sending of an object has ended, unless with a `_Failure`."""

    COMPLETE = auto()
    CANCELLED = auto()


class _Failure(NamedTuple):
    """Why a worker has not stored an object."""

    reason: str


class ObjectCourier:
    """The submitter's deliverer of objects, for one run.

    Each refused batch has a thread, and those for one worker take turns. One more thread removes objects, because the
    garbage collector may drop a handle in any thread, including the one that talks to the engine.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._objects: weakref.WeakKeyDictionary[Blob, _Object] = weakref.WeakKeyDictionary()
        self._attempts: weakref.WeakKeyDictionary[Batch, _Attempts] = weakref.WeakKeyDictionary()
        self._latest: _Object | None = None
        """The last large object that has got its first batch."""
        self._lock = threading.Lock()
        """Guards `_objects`, their counts of batches, `_latest` and `_remover`."""
        self._worker_locks: defaultdict[str, threading.Lock] = defaultdict(threading.Lock)
        self._dropped: queue.SimpleQueue[_Object | None] = make_queue()
        self._remover: threading.Thread | None = None

    def name_parts(self, batch: Batch, slots: int) -> NamedParts | None:
        """Return the batch's data with names in place of its objects; None if the batch is to carry all its data."""
        objects = self._list_objects(batch)
        if not objects:
            return None
        if batch not in self._attempts:
            self._count_batch(objects, slots)
        attempts = self._attempts.setdefault(batch, _Attempts())
        if attempts.has_failed:
            return None
        attempts.sent_at = time.perf_counter_ns()
        names: dict[Blob, Part] = {}
        for blob, known in objects.items():
            if known.batches > known.carrying_batches and known.failures < FAILURES_MAX:
                names[blob] = known.name_pieces(blob)
        if not names:
            return None
        function = [names.get(blob) or blob.to_bytes() for blob in batch.function.blobs]
        buffers = [names.get(blob) or blob.to_bytes() for blob in batch.arguments.buffers]
        return function, buffers

    def deliver(self, batch: Batch, lacking: LackingObjects) -> Future[Delivered]:
        """Start to send a worker the objects that it lacks. The future never fails, and cancelling it stops that."""
        future: Future[Delivered] = Future()
        arguments = batch, lacking, future
        threading.Thread(target=self._deliver, args=arguments, name="zlb-engine-objects", daemon=True).start()
        return future

    def close(self) -> None:
        with self._lock:
            for known in self._objects.values():
                self._dropped.put(known)
        self._dropped.put(None)
        if self._remover:
            self._remover.join(CLOSE_S)

    def _count_batch(self, objects: dict[Blob, _Object], slots: int) -> None:
        with self._lock:
            expects_reuse = self._latest is None or self._latest.batches > slots
            for blob, known in objects.items():
                if blob.size < CARRIED_BYTES:
                    known.carrying_batches = math.ceil(CARRIED_BYTES * slots / blob.size)
                elif not known.batches:
                    known.carrying_batches = 0 if expects_reuse else slots
                    self._latest = known
                known.batches += 1

    def _list_objects(self, batch: Batch) -> dict[Blob, _Object]:
        blobs = (*batch.function.blobs, *batch.arguments.buffers)
        return {blob: self._track(blob) for blob in blobs if blob.is_lent}

    def _track(self, blob: Blob) -> _Object:
        with self._lock:
            if self._remover is None:
                self._remover = threading.Thread(
                    target=self._remove_dropped, name="zlb-engine-remover", daemon=True
                )
                self._remover.start()
            if blob not in self._objects:
                self._objects[blob] = _Object()
                # Calls may still need it while the program exits.
                weakref.finalize(blob, self._dropped.put, self._objects[blob]).atexit = False
            return self._objects[blob]

    def _deliver(self, batch: Batch, lacking: LackingObjects, future: Future[Delivered]) -> None:
        attempts = self._attempts[batch]
        preferred = ANY_WORKER
        try:
            with self._worker_locks[lacking.worker]:
                has_sent = self._send_lacking(batch, lacking, future)
            if has_sent and self._cluster.steals_tasks:  # or the batch might wait there while others are idle
                preferred = lacking.worker
        except BaseException:
            attempts.has_failed = True  # or the batch would ask for the same delivery again
            raise
        finally:
            with suppress(InvalidStateError):  # the batch has been stopped
                future.set_result(Delivered(preferred))

    def _send_lacking(self, batch: Batch, lacking: LackingObjects, future: Future[Delivered]) -> bool:
        """Send the objects in turn, until one fails. Return whether any has arrived."""
        worker = lacking.worker
        attempts = self._attempts[batch]
        has_sent = False
        for blob, known in self._list_objects(batch).items():
            has_arrived = known.delivered_at.get(worker, INCOMPLETE) > attempts.sent_at  # for another batch
            if has_arrived or known.names not in lacking.objects or known.failures >= FAILURES_MAX:
                continue
            outcome: _Sending | _Failure
            if (worker, known) in attempts.deliveries:
                outcome = _Failure("its store does not keep them")
            else:
                attempts.deliveries.add((worker, known))
                outcome = self._send(blob, known, worker, future)
            match outcome:
                case _Sending.COMPLETE:
                    has_sent = True
                case _Sending.CANCELLED:
                    break
                case _Failure(reason):
                    known.failures += 1
                    attempts.has_failed = True
                    warn_once("engine objects", f"{NOT_STORED}: {reason}")
                    break
        return has_sent

    def _send(
        self, blob: Blob, known: _Object, worker: str, future: Future[Delivered]
    ) -> _Sending | _Failure:
        """Store the pieces of one object on a worker."""
        known.delivered_at[worker] = INCOMPLETE
        remaining = blob.size
        try:
            for piece in _cut(blob):
                if future.cancelled():
                    return _Sending.CANCELLED
                reason: str = self._call(worker, store_piece, known.salt + piece, remaining).result()
                if reason:
                    self._call(worker, remove_pieces, known.names).result()
                    return _Failure(reason)
                remaining -= len(piece)
        except Exception as error:  # noqa: BLE001 - any error of any engine, such as the loss of the worker
            return _Failure(describe_engine_error(error))
        known.delivered_at[worker] = time.perf_counter_ns()
        return _Sending.COMPLETE

    def _remove_dropped(self) -> None:
        removals: list[Future[Any]] = []
        while known := self._dropped.get():
            removals = [removal for removal in removals if not removal.done()]
            try:
                removals += [
                    self._call(worker, remove_pieces, known.names) for worker in list(known.delivered_at)
                ]
            except Exception:  # the cluster is gone, and its stores evict the pieces in time
                logging.getLogger("zlb").debug("cannot remove an object from the engine", exc_info=True)
        wait(removals, CLOSE_S)

    def _call(self, worker: str, function: Callable[..., object], *arguments: object) -> Future[Any]:
        return self._cluster.load_at_once(pickle.dumps(CallOnLoad(function, *arguments), 5), worker)


def _cut(blob: Blob) -> Iterator[memoryview]:
    return (blob.read(at, PIECE_BYTES) for at in range(0, blob.size, PIECE_BYTES))


# -- in a worker


def read_parts(parts: NamedParts) -> tuple[bytes, tuple[bytes, ...]] | LackingObjects:
    """Return the function and the buffers as `Batch.flatten` does."""
    lacking = []

    def read(part: Part) -> bytes:
        if isinstance(part, bytes):
            return part
        content = _read_object(part)
        if content is None:
            lacking.append(part)
            return b""
        return content

    function, buffers = (tuple(map(read, some)) for some in parts)
    if lacking:
        return LackingObjects(name_worker(), lacking)
    return flatten_function(*function), buffers


def _read_object(names: Sequence[StoredName]) -> bytes | None:
    """Return the content of an object; None unless all its pieces are here and intact."""
    pieces = []
    for digest, size in names:
        try:
            piece = Space().read(digest, size)
        except OSError:  # the delivery reports what is wrong with the store
            return None
        if piece is None:
            return None
        pieces.append(memoryview(piece)[SALT_BYTES:])
    return b"".join(pieces)


def store_piece(piece: bytes, remaining: int) -> str:
    """Add a piece to this machine's store. `remaining` counts the object's bytes from this piece on.

    Return why that has failed, or an empty text. Dask would log an exception, and submitters of other releases read
    the answer.
    """
    needed = 2 * remaining  # calls may need the disk too
    try:
        upkeep.trim_if_due()
        upkeep.make_room(needed)
        if upkeep.measure_free() < needed:
            return "its disk is too full"
        Space().add_bytes(piece)
    except OSError as error:
        return str(error)
    return ""


def remove_pieces(names: Sequence[StoredName]) -> None:
    with suppress(OSError):  # the store is unusable, or evicts them in time
        for digest, _ in names:
            remove_file(Space().locate(digest))
