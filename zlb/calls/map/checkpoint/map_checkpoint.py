"""Stores the results of a `map` as they arrive, and finds them again in a later run.

The thread that reads the input looks each row up. A thread of the checkpoint's own does the writing, because the
runner's thread must never wait for a disk. Results pass through it on their way to the consumer, so they are stored as
the call returned them, whatever the program does to them afterwards. It commits at most every `COMMIT_S`.
"""

from __future__ import annotations

import io
import logging
import os
import pickle
import threading
import time
from collections.abc import Callable, Collection, Sequence
from hashlib import sha256
from queue import Empty, SimpleQueue
from typing import NamedTuple

from zlb.calls.client.call_queue import Options
from zlb.calls.client.map_delivery import MapDelivery
from zlb.calls.input_files import File
from zlb.calls.map.checkpoint.store import ResultStore, StoredRow
from zlb.calls.map.checkpoint.stored_outputs import check_output, describe_output
from zlb.calls.map.input_reader import StoredResult
from zlb.calls.packing.output_files import sync_outputs
from zlb.calls.program.digests import FUNCTION, Cache, RowDigest, ValueWalk, digest_files, digest_row
from zlb.calls.program.program_tracker import ProgramTracker
from zlb.calls.worker.numeric_settings import affects_results, capture_settings
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.humanize import escape_controls
from zlb.drivers.system.this_process import DirectoryReader

COMMIT_S = 0.5
NAMED_MAX = 5
ORDER, CONTENTS = "the order of a dict", "the contents of common files"
"""Parts whose change is only reported."""

log = logging.getLogger("zlb")


class CodeChanged(ZlbError):
    """The checkpoint has the results of other code. A command catches this to word its own remedy."""

    def __init__(self, summary: str) -> None:
        remedy = 'Pass if_changed="restart" to start afresh, or if_changed="reuse" to accept the old results'
        super().__init__(f"{summary}. {remedy}", ExitCode.USAGE)


class _Arrival(NamedTuple):
    first: int
    delivery: MapDelivery
    outputs: Sequence[str]
    shared: Collection[str]


def list_code(function: object, options: Options, program: ProgramTracker) -> dict[str, object]:
    """Return all that decides a result besides the arguments, by a name for messages."""
    settings = capture_settings()
    return {
        FUNCTION: function,
        "the initializer": program.initializer,
        "the list of files": program.files.files if program.files else [],
        "the outputs": set(options.outputs),
        "the numeric settings": pickle.loads(settings) if affects_results(settings) else {},
    }


class MapCheckpoint:
    """`code` is from `list_code`. Raise `ZlbError`."""

    def __init__(self, path: str | os.PathLike[str], if_changed: str, code: dict[str, object]) -> None:
        walk = ValueWalk()
        for name, value in code.items():
            walk.add(name, value)
        self._classes = {name: kind for name, kind in walk.classes.items() if kind and "<locals>" in name}
        self._salt = sha256(digest_files(walk.files)).digest()
        """Files that all calls read count as arguments: results of other contents are kept, but not found."""
        self._common_files = [file for file, _ in walk.files]
        self._cache = Cache()
        self._directory = DirectoryReader().read()
        self._digests: dict[int, RowDigest] = {}
        """Of the calls that have to run, by their number."""
        self._arrivals: SimpleQueue[_Arrival | None] = SimpleQueue()
        self._lock = threading.RLock()
        self._is_finishing = False
        self._warned: set[str] = set()
        self._store = ResultStore(path)
        try:
            self._compare(walk.parts | {ORDER: walk.order.digest(), CONTENTS: self._salt}, if_changed)
            self._shared_outputs = self._store.read_shared_outputs()
            self._check_outside_inputs([File(path).name])
        except BaseException:
            self._store.close()
            raise

    def _compare(self, parts: dict[str, bytes], if_changed: str) -> None:
        store = self._store
        known = {} if store.is_empty else store.read_code()
        # A part comes or goes only with a change to another, or because a module has been imported meanwhile.
        changed = sorted(name for name in parts.keys() & known.keys() if parts[name] != known[name])
        if changed == [ORDER]:
            log.warning("reusing %s, although a dict that the function uses has another order", store.name)
        elif CONTENTS in changed and {*changed} <= {ORDER, CONTENTS}:
            log.warning(
                "%s: stored results are not used, because a file that all calls get has changed",
                store.name,
            )
        changed = sorted({*changed} - {ORDER, CONTENTS}, key=lambda name: (name != FUNCTION, name))
        if changed and if_changed == "error":
            more = f" and {len(changed) - NAMED_MAX} more" if len(changed) > NAMED_MAX else ""
            raise CodeChanged(
                f"{store.name} was written before a change to {', '.join(changed[:NAMED_MAX])}{more}"
            )
        if changed and if_changed == "restart":
            store.write_code(parts, keeps_results=False)
        else:
            store.write_code(known | parts, keeps_results=True)

    def _check_outside_inputs(self, written: Sequence[str]) -> None:
        """Warn at once if this run changes its own common files, rather than after it has crashed."""
        for name in written:
            if any(file.includes(name) for file in self._common_files):
                self._warn(
                    "this run will not resume, because it writes among the files that all calls get", name
                )

    def start(
        self, deliver: Callable[[int, MapDelivery], None], on_closed: Callable[[ZlbError | None], None]
    ) -> None:
        """Both callbacks run in the writing thread. An error ends the writing, and is passed to `on_closed` at once."""
        self._deliver, self._on_closed = deliver, on_closed
        threading.Thread(target=self._write, name="zlb-checkpoint", daemon=True).start()

    def discard(self) -> None:
        """Close the file instead of calling `start`."""
        self._store.close()

    # -- reading

    def find(self, first: int, rows: Sequence[Sequence[object]]) -> list[StoredResult | None]:
        """Return the stored result of each row, or None if the call has to run."""
        digests = [self._digest(number, row) for number, row in enumerate(rows, first)]
        taken = self._store.take([digest.key if digest else None for digest in digests])
        found: list[StoredResult | None] = []
        for number, (digest, stored) in enumerate(zip(digests, taken, strict=True), first):
            found.append(result := self._load(stored) if stored else None)
            if digest and not result:
                self._digests[number] = digest
            elif digest and stored and stored.order != digest.order:
                self._warn(
                    "reusing results although a dict among the arguments has another order", f"call {number}"
                )
        return found

    def _digest(self, number: int, row: Sequence[object]) -> RowDigest | None:
        try:
            return digest_row(row, self._cache, self._salt)
        except Exception as error:  # noqa: BLE001 - a missing file or a failed future also fails the call
            self._warn(
                "calls are not stored if their arguments cannot be compared", f"call {number}: {error!r}"
            )
            return None

    def _load(self, stored: StoredRow) -> StoredResult | None:
        try:
            for output in stored.outputs:
                check_output(self._directory, output, output.name in self._shared_outputs)
            data = stored.data
            value = _LocalUnpickler(data, self._classes).load() if self._classes else pickle.loads(data)
        except Exception as error:  # noqa: BLE001 - a class was renamed, for example
            self._warn(
                "calls run again if their output files are missing or changed, or their results cannot be loaded",
                str(error),
            )
            self._store.remove(stored.row)
            return None
        return StoredResult(value, len(data))

    def _warn(self, text: str, example: str) -> None:
        if text not in self._warned:
            self._warned.add(text)
            log.warning("%s: %s (%s)", self._store.name, text, escape_controls(example))

    # -- writing

    def add(self, first: int, delivery: MapDelivery, outputs: Sequence[str], shared: Collection[str]) -> None:
        """Store the results that are no failures, and then deliver all. Other calls have written `shared` too."""
        with self._lock:
            if not self._is_finishing:
                self._arrivals.put(_Arrival(first, delivery, outputs, shared))
                return
        self._deliver(first, delivery)

    def finish(self) -> None:
        """Commit what was added, and close the file. This does not wait."""
        with self._lock:
            self._is_finishing = True
            self._arrivals.put(None)

    def _write(self) -> None:
        failure = None
        try:
            self._write_arrivals()
        except ZlbError as error:
            failure = error
        except BaseException as error:  # noqa: BLE001 - the map must end in any case
            failure = ZlbError(f"{self._store.name} cannot be written: {error!r}", ExitCode.FAILED)
        self.finish()
        self._store.close()
        self._on_closed(failure)
        while not self._arrivals.empty():
            if arrival := self._arrivals.get():
                self._deliver(arrival.first, arrival.delivery)

    def _write_arrivals(self) -> None:
        commit_at: float | None = None
        unsynced: list[str] = []
        is_open = True
        while is_open:
            try:
                arrival = self._arrivals.get(timeout=commit_at and max(0, commit_at - time.monotonic()))
            except Empty:
                pass
            else:
                is_open = arrival is not None
                if arrival:
                    commit_at = commit_at or time.monotonic() + COMMIT_S
                    unsynced += arrival.outputs
                    self._store_arrival(arrival)
            if commit_at and (not is_open or time.monotonic() >= commit_at):
                sync_outputs(self._directory, unsynced)
                self._store.commit()
                commit_at, unsynced = None, []

    def _store_arrival(self, arrival: _Arrival) -> None:
        first, delivery, outputs, shared = arrival
        unpacked = delivery.unpack()
        try:
            self._check_outside_inputs(outputs)
            digests = [self._digests.pop(first + index, None) for index in range(delivery.calls)]
            results = [
                (
                    first + index,
                    (digest.after(outputs) if outputs else digest).key + digest.order,
                    self._dump(value),
                )
                for index, (digest, value) in enumerate(zip(digests, unpacked.values, strict=True))
                if digest and index not in unpacked.errors
            ]
            self._store.add(results, [describe_output(self._directory, name) for name in outputs])
            if shared:
                self._store.add_shared_outputs(shared)
        finally:
            self._deliver(first, delivery._replace(results=unpacked))

    def _dump(self, value: object) -> bytes:
        """Name the program's classes instead of copying them, so that a stored result is an instance of today's."""
        try:
            return pickle.dumps(value, 5)
        except (pickle.PicklingError, AttributeError, TypeError):
            import cloudpickle

        names = {id(kind): name for name, kind in self._classes.items()}

        class LocalPickler(cloudpickle.Pickler):  # type: ignore[misc]
            def persistent_id(self, part: object) -> str | None:
                return names.get(id(part))

        LocalPickler(file := io.BytesIO(), 5).dump(value)
        return file.getvalue()


class _LocalUnpickler(pickle.Unpickler):
    """Finds classes that were defined inside a function, which pickle cannot look up."""

    def __init__(self, data: bytes, classes: dict[str, type]) -> None:
        super().__init__(io.BytesIO(data))
        self._classes = classes

    def persistent_load(self, name: str) -> type:
        return self._classes[name]
