"""The submitter's side of `keeper_disk.py`: its calls for one job, on this machine or on another."""

import math
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, wait
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from zlb.core.errors import ZlbError
from zlb.core.grid_errors import JobFailed, Unreachable
from zlb.core.ids import Endpoint
from zlb.core.job_summary import JobSummary
from zlb.core.limits import JOB_PIECE_BYTES, KEEPER_CALL_DEPTH
from zlb.jobs import keeper_disk
from zlb.jobs.folder import JobFolder, JobRecord
from zlb.jobs.stored.formats import Delivery, KeptPin, decode_page
from zlb.protocols.jobs.life import JobControl

if TYPE_CHECKING:
    from zlb.calls.runners.machine_calls import MachineCalls
    from zlb.store.blobs import Blob

PIECES_IN_FLIGHT = 4
DELAY_S = 1.0


class KeeperDiskError(OSError):
    """An error of the keeper's disk, and not of this machine's."""


class LocalCalls:
    """The counterpart of `MachineCalls` for a keeper that is this machine."""

    def submit[T](self, function: Callable[..., T], *arguments: Any) -> Future[T]:
        future: Future[T] = Future()
        future.set_result(function(*arguments))
        return future

    def count_uploaded(self) -> int:
        return 0

    def close(self) -> None:
        """No call is ever under way."""


def open_calls(machine: str, endpoints: Sequence[Endpoint], state_dir: Path) -> MachineCalls:
    """Calls to another machine have a nesting depth of their own, so they never wait behind the job's."""
    from zlb.calls.runners.machine_calls import MachineCalls

    return MachineCalls(machine, endpoints, state_dir, KEEPER_CALL_DEPTH)


class KeptPage(NamedTuple):
    """Some deliveries from the keeper."""

    position: int
    """The next request continues behind it."""
    deliveries: list[Delivery]
    name: str = ""
    """Its file on the keeper."""


class PageReply(NamedTuple):
    """An answer of the keeper."""

    summary: JobSummary
    """As it was before the pages were read."""
    pages: list[KeptPage]


class KeeperLink:
    """The folder of one job on its keeper. Methods raise `ZlbError`, or `OSError` for the keeper's disk.

    A cut link is awaited for 10 minutes. `on_delay` is called every second meanwhile, and may raise to end the wait.
    """

    deletes_collected = True
    """Whether the keeper deletes what it is told to, so that reading can always begin at the start."""

    def __init__(
        self,
        calls: LocalCalls | MachineCalls,
        keeper_state_dir: str,
        job: str,
        on_delay: Callable[[], None] | None = None,
    ) -> None:
        self.calls = calls
        self._on_delay = on_delay
        self._state_dir = keeper_state_dir
        self._job = job

    def close(self) -> None:
        self.calls.close()

    @property
    def folder(self) -> Path:
        """The job's folder, as its keeper names it."""
        return JobFolder.locate(Path(self._state_dir), self._job).path

    def submit[T](self, function: Callable[..., T], *arguments: Any) -> Future[T]:
        """Call a function of `keeper_disk`, which gets the keeper's state directory and the job before `arguments`."""
        return self.calls.submit(function, self._state_dir, self._job, *arguments)

    def call[T](self, function: Callable[..., T], *arguments: Any) -> T:
        """The same, and wait for its result."""
        return self._await(self.submit(function, *arguments))

    def submit_with_blob[T](self, blob: Blob, function: Callable[..., T], *arguments: Any) -> Future[T]:
        """The same, once the blob is in the store of the keeper, which must be another machine."""
        assert not isinstance(self.calls, LocalCalls)
        return self.calls.submit(function, self._state_dir, self._job, *arguments, blobs=[blob])

    def commit(self, record: JobRecord, control: JobControl) -> None:
        encode = msgspec.msgpack.encode
        self.submit(keeper_disk.commit_records, encode(record), encode(control)).result()

    def read_pages(self, after: int, timeout_s: float | None) -> PageReply | None:
        """Return None if the keeper has no such job. Raise `TimeoutError`."""
        reply = self._await(self.submit(keeper_disk.read_results, after), timeout_s)
        if reply is None:
            return None
        summary, pages = reply
        return PageReply(
            msgspec.msgpack.decode(summary, type=JobSummary),
            [KeptPage(position, decode_page(data), name) for position, name, data in pages],
        )

    def evict(self, pins: list[KeptPin]) -> None:
        if pins:
            self._await(self.submit(keeper_disk.evict_results, [(pin.name, pin.digest) for pin in pins]))

    def delete(self, names: list[str]) -> None:
        self.call(keeper_disk.delete_results, names)

    def release(self) -> None:
        self.call(keeper_disk.release_job)

    def read_files(self, names: Sequence[str]) -> Iterator[Iterator[bytes]]:
        """Yield the pieces of each file in turn, through calls. Small files share one."""
        waiting = deque(names)
        while waiting:
            pieces = self._await(self.submit(keeper_disk.read_pieces, list(waiting), 0))
            for data, is_whole in pieces:
                name = waiting.popleft()
                yield chain([data], () if is_whole else self._read_rest(name, len(data)))

    def _read_rest(self, name: str, offset: int) -> Iterator[bytes]:
        requests: deque[Future[list[tuple[bytes, bool]]]] = deque()
        is_whole = False
        while not is_whole:
            while len(requests) < PIECES_IN_FLIGHT:
                requests.append(self.submit(keeper_disk.read_pieces, [name], offset))
                offset += JOB_PIECE_BYTES
            ((data, is_whole),) = self._await(requests.popleft())
            yield data

    def wait_for[T](self, future: Future[T], timeout_s: float | None = None) -> None:
        """Return when it is done. Raise `TimeoutError`."""
        deadline = time.monotonic() + (math.inf if timeout_s is None else timeout_s)
        while not (future.done() or wait([future], DELAY_S).done):
            if time.monotonic() >= deadline:
                raise TimeoutError(f"the keeper of {self._job} has not answered yet")
            if self._on_delay:
                self._on_delay()

    def _await[T](self, future: Future[T], timeout_s: float | None = None) -> T:
        """A call that no peer of the keeper has taken fails as `JobFailed`."""
        self.wait_for(future, timeout_s)
        try:
            return future.result()
        except JobFailed as error:
            raise Unreachable(error.reason) from None
        except OSError as error:
            if isinstance(error, ZlbError):
                raise
            raise KeeperDiskError(f"the keeper reports: {error}") from None
