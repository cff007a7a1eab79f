"""Calls of zlb's own functions on one machine of the grid, as a submitter makes them to its job's keeper."""

from collections.abc import Callable, Sequence
from concurrent.futures import Future
from pathlib import Path
from typing import Any

from zlb.calls.client.call_queue import CallQueue
from zlb.calls.client.options import DEFAULT_OPTIONS
from zlb.calls.client.single_call import SingleCall
from zlb.calls.packing.call_batch import NextBatch, OnOutput
from zlb.calls.program.submitter.environment import NamedVariables
from zlb.calls.program.submitter.program_tracker import ProgramTracker
from zlb.calls.runners.peer_options import Delegation, PeerRunOptions
from zlb.calls.runners.peer_runner import PeerRunner
from zlb.core.ids import Endpoint
from zlb.store.blobs import Blob, intern
from zlb.store.incoming import IncomingFile
from zlb.wire.call_batches import RunSetup
from zlb.wire.job_grant import JobGrant
from zlb.workspace.inputs.packed_files import PackedFiles
from zlb.workspace.manifest import ManifestRules, pack_manifest


class MachineCalls:
    """A run on the peers of `machine`, in their own version of Python. Its calls take slots at the nesting `depth`.

    With a `grant`, they have the rights of whoever has signed that.
    """

    def __init__(
        self,
        machine: str,
        endpoints: Sequence[Endpoint],
        state_dir: Path,
        depth: int,
        grant: JobGrant | None = None,
    ) -> None:
        delegation = None
        if grant:
            delegation = Delegation(lambda: grant)
        program = ProgramTracker(RunSetup(depth=depth), None, None, NamedVariables())
        self._runner: PeerRunner | None = None

        def start(feed: NextBatch, on_output: OnOutput) -> PeerRunner:
            options = PeerRunOptions(only_machine=machine, takes_any_python=True, delegation=delegation)
            self._runner = PeerRunner(tuple(endpoints), state_dir, feed, on_output, options)
            return self._runner

        self._queue = CallQueue(start, program)

    def submit[T](self, function: Callable[..., T], *arguments: Any, blobs: Sequence[Blob] = ()) -> Future[T]:
        """The machine has `blobs` in its store before the call starts. Raise `Unreachable` or `Refused`."""
        files = None
        if blobs:
            files = PackedFiles()
            files.packed = intern(pack_manifest((), (), ManifestRules())), *blobs
        future = SingleCall(self._queue, DEFAULT_OPTIONS, function, arguments, {}, files).future
        # Callers report the first failure and drop the calls behind it, which must not be logged as unread.
        future.add_done_callback(lambda ended: ended.cancelled() or ended.exception())
        return future

    @property
    def own_machine(self) -> str:
        """The fingerprint of the machine that makes the calls; empty without keys, or before the first call."""
        return self._runner.grid_name if self._runner else ""

    def count_uploaded(self) -> int:
        return self._runner.count_uploaded() if self._runner else 0

    def fetch(self, file: IncomingFile) -> Future[None]:
        """Fetch an entry of the machine's store, after a first call. See `FetchedFiles.fetch`."""
        assert self._runner is not None
        return self._runner.fetched.fetch(file)

    def close(self) -> None:
        self._queue.shutdown(wait=True, cancel_waiting=True, cancel_running=True)
