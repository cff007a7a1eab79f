"""Runs Python functions of other users in child processes, if the owner of this machine allows it; kernels as usual."""

from __future__ import annotations

import pickle
import sys
from collections import deque
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import msgspec

from zlb.calls.call_batch import Batch, BatchEnd, Died, NotRun, Returned
from zlb.calls.named_tasks import read_found, search_in_child
from zlb.calls.task_processes import IDLE_NS, TaskProcesses
from zlb.core.ids import RunId
from zlb.core.limits import TASK_DATA_BYTES_MAX, TASK_VALUE_BYTES_MAX
from zlb.core.work import TASK_FAMILY, Called, CallFunctions, Failed, Outcome, Searched, SearchRange, Work
from zlb.drivers.kernel_threads import Workers
from zlb.drivers.run_executor import RunExecutor
from zlb.membership.signing_key import fingerprint, is_signed, known_key
from zlb.wire.function_messages import (
    CallsReturned,
    ProcessDied,
    PythonCalls,
    SignedCalls,
    name_data,
    write_manifest,
)

MARGIN_BYTES = 1024
"""Room in a message for everything but results and output."""
PYTHON = f"{sys.version_info.major}.{sys.version_info.minor}"
"""Pickled functions run on the same minor version only."""
SEARCH_TASK = pickle.dumps(search_in_child)
"""Pickled by its name: child processes import it."""

_read_signed = msgspec.msgpack.Decoder(SignedCalls).decode
_read_calls = msgspec.msgpack.Decoder(PythonCalls).decode
_pack = msgspec.msgpack.Encoder().encode


class FunctionOwners:
    """Whose functions run here: signed with this user's own keys, or with keys of these `fingerprints`.

    Our user's keys are in `state_dirs`. With a `refusal`, which says why, nobody's do.
    """

    def __init__(
        self, state_dirs: Sequence[Path] = (), fingerprints: Sequence[str] = (), refusal: str = ""
    ) -> None:
        self._state_dirs, self._refusal = state_dirs, refusal
        self._known = set(fingerprints)

    def explain_refusal(self, key: bytes, python: str = PYTHON) -> str:
        """Return a line that says why functions signed with `key` do not run here; empty if they do."""
        if self._refusal:
            return self._refusal
        name = fingerprint(key)
        if name not in self._known:
            self._known.update(own.fingerprint for own in map(known_key, self._state_dirs) if own is not None)
        if name not in self._known:
            return f"it takes no functions from this key (zlb-peer --functions-from {name})"
        if python != PYTHON:
            return f"it has Python {PYTHON}, and the functions come from Python {python}"
        return ""


class FunctionRuns(RunExecutor):
    """Performs the runs of a node: Python functions in up to `slots` child processes, everything else by `kernels`."""

    def __init__(self, kernels: Workers, slots: int, owners: FunctionOwners, nice: int) -> None:
        super().__init__()
        self.kernels = kernels
        kernels.wake = lambda: self.wake()  # noqa: PLW0108 - `wake` is set later
        self._slots, self._owners, self._nice = slots, owners, nice
        self._batches: dict[RunId, Batch] = {}
        self._waiting: deque[Batch] = deque()
        self._processes: TaskProcesses | None = None

    def run(self, run_id: RunId, work: Work) -> None:
        """Begin `work`."""
        if isinstance(work, SearchRange) and work.kernel.startswith(f"{TASK_FAMILY}:"):
            given = pickle.dumps(([work[:5]], {}))
            self._begin(run_id, Batch(SEARCH_TASK, given, partial(self._on_searched, run_id, work)))
            return
        if not isinstance(work, CallFunctions):
            self.kernels.run(run_id, work)
            return
        try:
            calls = self._open(work.params)
            if len(calls.data) != len(work.data):
                raise PermissionError("its arguments could not be fetched")
        except (msgspec.MsgspecError, PermissionError) as error:
            self._end(run_id, Failed(str(error)))
            return
        data = list(work.data)
        modules = data.pop() if calls.has_modules else b""
        function = calls.function if calls.function is not None else data.pop(0)
        arguments = calls.arguments if calls.arguments is not None else data.pop(0)
        limits = calls.memory, calls.timeout_ns
        on_end = partial(self._on_end, run_id)
        self._begin(run_id, Batch(function, arguments, on_end, *limits, buffers=data, modules=modules))

    def stop(self, run_id: RunId) -> None:
        """Have a run end soon."""
        batch = self._batches.get(run_id)
        if batch is None:
            self.kernels.stop(run_id)
        elif batch in self._waiting:
            self._waiting.remove(batch)
            batch.end(Returned(b"", 0, interrupted=True))
        elif self._processes is not None:
            self._processes.stop(batch)

    def take(self) -> tuple[RunId, Outcome] | None:
        """Return a finished run and its outcome; None if there is none yet."""
        return super().take() or self.kernels.take()

    def children(self) -> list[int]:
        """The ids of all child processes."""
        return self.kernels.children() + ([] if self._processes is None else self._processes.pids())

    def close(self) -> None:
        """Stop all runs, and wait for their end."""
        if self._processes is not None:
            self._processes.close(kill=True)
        self.kernels.close()

    def _begin(self, run_id: RunId, batch: Batch) -> None:
        """Give a batch to the next free child process."""
        if self._processes is None:
            self._processes = TaskProcesses(
                self._slots, self._take_waiting, lambda stream, data: None, self._nice, idle_ns=IDLE_NS
            )
        self._batches[run_id] = batch
        self._waiting.append(batch)
        self._processes.kick()

    def _open(self, params: bytes) -> PythonCalls:
        """Return the calls. Raise `PermissionError` if functions of that owner do not run here."""
        signed = _read_signed(params)
        why = self._owners.explain_refusal(signed.key)
        if not why and not is_signed(signed.key, signed.signature, signed.calls):
            why = "the signature of the functions is wrong"
        if why:
            raise PermissionError(why)
        return _read_calls(signed.calls)

    def _take_waiting(self, ahead: bool) -> Batch | None:
        try:
            return None if ahead else self._waiting.popleft()
        except IndexError:
            return None

    def _on_end(self, run_id: RunId, batch: Batch, end: BatchEnd) -> None:
        """Pack the result of a batch. Called from the thread that watches the processes, or by `stop`."""
        self._batches.pop(run_id, None)
        output = bytes(batch.output)
        if isinstance(end, NotRun):
            self._end(run_id, Failed(end.why))
            return
        if isinstance(end, Died):
            died = ProcessDied(end.how, output, end.peak_bytes, end.memory_bytes, batch.expired)
            self._end(run_id, Called(_pack(died), 0))
            return
        size = len(end.results)
        flags = output, end.interrupted, batch.expired
        if size > TASK_DATA_BYTES_MAX:
            self._end(
                run_id,
                Failed(f"its results take {size:,} bytes, at most {TASK_DATA_BYTES_MAX:,} can be sent"),
            )
        elif size + len(output) > TASK_VALUE_BYTES_MAX - MARGIN_BYTES:
            manifest = write_manifest(end.results)
            value = _pack(CallsReturned(b"", *flags, name_data(manifest)))
            self._end(run_id, Called(value, end.busy_ns, manifest, end.results))
        else:
            self._end(run_id, Called(_pack(CallsReturned(end.results, *flags)), end.busy_ns))

    def _on_searched(self, run_id: RunId, work: SearchRange, batch: Batch, end: BatchEnd) -> None:
        """Take the results of a named task. Called from the thread that watches the processes, or by `stop`."""
        self._batches.pop(run_id, None)
        if batch.stopped or (isinstance(end, Returned) and end.interrupted):
            self._end(run_id, Searched(work.start, (), 0))
        elif isinstance(end, NotRun):
            self._end(run_id, Failed(end.why))
        elif isinstance(end, Returned):
            found = read_found(end.results) if end.results else "its process could not call it"
            if isinstance(found, str):
                self._end(run_id, Failed(found))
            else:
                self._end(run_id, Searched(*found, end.busy_ns))
        else:
            last = bytes(batch.output).decode(errors="replace").strip().rpartition("\n")[2]
            said = f" ({last})" if last else ""
            self._end(run_id, Failed(f"{work.kernel} ended its process by {end.how}{said}"))
