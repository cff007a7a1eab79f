"""The thread that stores the results of a `map`, for a checkpoint or for a keeper.

The runner's thread must never wait for a disk. So results pass through this one on their way to the consumer, and are
stored as the call returned them, whatever the program does to them afterwards. It commits at most every `COMMIT_S`.
"""

import queue
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Sequence
from typing import NamedTuple

from zlb.calls.client.map_delivery import MapDelivery
from zlb.core.errors import ExitCode, ZlbError
from zlb.green_threads import make_queue
from zlb.maps.journal import Journal
from zlb.workspace.outputs.written_files import Written

COMMIT_S = 0.5


class FinishedCalls(NamedTuple):
    """An attempt that has ended."""

    first: int
    delivery: MapDelivery
    """It has no calls if only the files count, because another attempt follows."""
    outputs: Sequence[str]
    shared: Collection[str]
    """Those of the output files that other calls have written too."""
    written: Written = Written()


class ResultWriter(ABC):
    """`name` is for messages. The abstract methods run in the writing thread, and may raise `ZlbError`."""

    journal: Journal | None = None
    """Set by the map before it starts."""

    def __init__(self, name: str) -> None:
        self.name = name
        self._arrivals: queue.SimpleQueue[FinishedCalls | None] = make_queue()
        self._lock = threading.RLock()
        self._is_finishing = False

    @abstractmethod
    def _store_arrival(self, arrival: FinishedCalls) -> None:
        """Add results to the open transaction, and pass them to `_deliver` whatever happens."""

    @abstractmethod
    def _commit(self, outputs: Sequence[str], has_results: bool, is_last: bool) -> None:
        """Make these output files durable, and then the transaction. Without results there may be no news."""

    @abstractmethod
    def discard(self) -> None:
        """Close the file. The owner calls this instead of `start`, if the map does not begin."""

    def start(
        self,
        deliver: Callable[[int, MapDelivery], None],
        on_written: Callable[[], None],
        on_closed: Callable[[ZlbError | None], None],
    ) -> None:
        """The callbacks run in the writing thread.

        `on_written` is called when all results are stored, before the last commit. An error ends the writing, and is
        passed to `on_closed` at once.
        """
        self._deliver = deliver
        self._on_written = on_written
        self._on_closed = on_closed
        threading.Thread(target=self._write, name="zlb-checkpoint", daemon=True).start()

    def add(self, first: int, delivery: MapDelivery, written: Written, shared: Collection[str]) -> None:
        """Store results, and then deliver them."""
        with self._lock:
            if not self._is_finishing:
                outputs = [*written.names, *written.spooled]
                self._arrivals.put(FinishedCalls(first, delivery, outputs, shared, written))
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
            failure = ZlbError(f"{self.name} cannot be written: {error!r}", ExitCode.FAILED)
        self.finish()
        self.discard()
        self._on_closed(failure)
        while not self._arrivals.empty():
            if arrival := self._arrivals.get():
                self._deliver(arrival.first, arrival.delivery)

    def _write_arrivals(self) -> None:
        is_open = True
        while is_open:
            commit_at = time.monotonic() + COMMIT_S
            outputs: list[str] = []
            has_results = False
            while is_open and (left_s := commit_at - time.monotonic()) > 0:
                try:
                    arrival = self._arrivals.get(timeout=left_s)
                except queue.Empty:
                    break
                is_open = arrival is not None
                if arrival:
                    has_results = True
                    outputs += *arrival.outputs, *arrival.written.deleted, *arrival.written.others
                    self._store_arrival(arrival)
            if not is_open:
                self._on_written()
            self._commit(outputs, has_results, is_last=not is_open)
