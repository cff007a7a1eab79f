"""`zlb.DetachedJob`: a map that goes on without the program that has started it."""

import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import CancelledError
from contextlib import closing
from pathlib import Path
from typing import Any

from zlb.api.catalog.catalog import Catalog
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.grid_errors import JobFailed
from zlb.core.job_summary import JobAction, JobSummary
from zlb.core.limits import SECOND
from zlb.jobs.folder import JobFolder
from zlb.jobs.submitter.collection import Collection
from zlb.search.job import Job, Progress


class DetachedJob(Job):
    """The `zlb.Job` of a detached map. Iterate over its results in order, or ask for its `result`.

    Waiting for it also writes the output files. Loading the results warns about variables that differed in a worker.

    Results can be read again, also by a later program on this machine: `zlb.Grid().job(id)`. Methods raise
    `zlb.Unreachable` if the keeper does not answer, except those that wait anyway.
    """

    def __init__(self, folder: JobFolder) -> None:
        """No thread follows it, unlike a search, so nothing of `Job` is set up."""
        self._folder = folder
        self._followers: list[threading.Thread] = []
        first = folder.read_record().first_summary
        self.id: str = folder.job
        self.keeper: str = first.keeper
        """The host name of the machine that keeps it."""
        self._total = first.progress.total or 0

    @classmethod
    def find(cls, state_dir: Path, job: str) -> DetachedJob:
        """Raise `JobFailed` unless this machine has submitted a map with that id."""
        folder = JobFolder.locate(state_dir, job)
        if not folder.is_collected_here():
            raise JobFailed(
                f"{job} is not a detached job that was submitted with the state directory {state_dir}"
            )
        if folder.read_record().first_summary.kind != "map":
            raise JobFailed(f"{job} runs commands: collect it with zlb wait {job}")
        return cls(folder)

    def __len__(self) -> int:
        return self._total

    def __iter__(self) -> Iterator[Any]:
        return self._list_results(None, None)

    def _wait_for_batches(self) -> Iterator[Iterable[Any]]:
        """For `async for`. The next result may be far off, so each is a batch."""
        return ([result] for result in self)

    def result(self, timeout: float | None = None, return_exceptions: bool | None = None) -> list[Any]:
        """Wait for the end, and return all results. Raise `TimeoutError` after `timeout` seconds; the job goes on.

        The exception of the first call that has failed is raised, unless `return_exceptions` puts each in the place
        of its result. That defaults to what `map` was given.
        """
        return list(self._list_results(timeout, return_exceptions))

    def _list_results(self, timeout: float | None, return_exceptions: bool | None) -> Iterator[Any]:
        deadline = None if timeout is None else time.monotonic() + timeout
        count = 0
        with (
            closing(Collection(self._folder)) as collection,
            closing(collection.follow(True, True, deadline)) as items,
        ):
            if return_exceptions is None:
                return_exceptions = collection.note.return_exceptions
            for _, outcome in items:
                if outcome.number != count:
                    break
                if isinstance(outcome.error, StopIteration) and not return_exceptions:
                    raise RuntimeError("a call raised StopIteration") from outcome.error
                if outcome.error is not None and not return_exceptions:
                    raise outcome.error
                count += 1
                yield outcome.value if outcome.error is None else outcome.error
        if count < self._total and collection.summary.state == "cancelled":
            raise CancelledError(f"{self.id} was cancelled")
        if count < self._total:
            raise JobFailed(f"{self.id} has ended before call {count}: {collection.summary.detail}")

    def wait(self, timeout: float | None = None) -> bool:
        """Return whether it has ended within `timeout` seconds. This collects what there is, but loads no result."""
        with closing(Collection(self._folder)) as collection:
            try:
                collection.collect(True, None if timeout is None else time.monotonic() + timeout)
            except TimeoutError:
                return False
        return True

    def on_end(self, callback: Callable[[], None]) -> None:
        """Call `callback` in another thread once the job has ended, if this program still runs then."""

        def follow() -> None:
            self.wait()
            callback()

        self._followers.append(threading.Thread(target=follow, name=f"zlb-{self.id}", daemon=True))
        self._followers[-1].start()

    def join(self) -> None:
        self.wait()
        for follower in self._followers:
            follower.join()

    def running(self) -> bool:
        return self._read_summary().is_open

    def done(self) -> bool:
        """Return whether the job has ended."""
        return not self.running()

    @property
    def outcome(self) -> str:
        """`complete`, `failed` or `cancelled`; empty while it is open."""
        summary = self._read_summary()
        return "" if summary.is_open else summary.state

    def progress(self) -> Progress:
        """Count calls. `hits` are those that have succeeded."""
        calls = self._read_summary().progress
        return Progress(
            calls.done, self._total, calls.done - calls.failed, calls.per_s, calls.elapsed_ns / SECOND
        )

    def cancel(self) -> None:
        """Stop it unless it has ended, and keep the results so far."""
        try:
            self._control("cancel")
        except ZlbError as error:
            if error.exit_code is not ExitCode.FAILED or self.running():
                raise

    def retry(self, keeper: str | None = None) -> None:  # type: ignore[override]
        """Run the calls again that have not succeeded. Raise `zlb.ZlbError` if there are none.

        With `keeper`, move the job to that machine, which may be this one. This needs no answer from the present
        keeper, and repeats each call whose success was not collected.
        """
        if keeper is None:
            self._control("retry")
            return
        with Catalog(self._folder.state_dir) as catalog:
            catalog.retry_on(catalog.open_run(self.id), keeper)
        self.keeper = self._folder.read_record().first_summary.keeper

    def _read_summary(self) -> JobSummary:
        with Catalog(self._folder.state_dir) as catalog:
            return catalog.open_run(self.id).view.read_summary()

    def _control(self, action: JobAction) -> None:
        with Catalog(self._folder.state_dir) as catalog:
            catalog.open_run(self.id).control(action)

    def _ipython_display_(self) -> None:
        print(repr(self))

    def __repr__(self) -> str:
        return f"<DetachedJob {self.id}, kept by {self.keeper}>"
