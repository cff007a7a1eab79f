"""The one place that counts attempts. A batch that may have started has used one for each of its calls."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import CancelledError

from zlb.calls.call_batch import Batch, BatchEnd, Program
from zlb.calls.call_queue import Options
from zlb.calls.pickled_calls import PackedArguments, PackedFunction
from zlb.core.grid_errors import JobFailed, WorkerLost
from zlb.wire.call_messages import Died, NotRun

GIB = 1 << 30
LAST_LINES = 5
"""Lines of a lost process's output that its error shows."""
OVERHEAD_NS = 30_000
"""What a batch costs besides its calls."""


def may_prefetch(options: Options, attempts: int) -> bool:
    """A call queued on a peer that is then lost may have started. So only a first attempt of several takes the risk."""
    return (
        not attempts
        and options.retries > 0
        and options.timeout is None
        and not (options.memory or options.cores)
    )


def make_batch(
    options: Options,
    attempts: int,
    expected_ns: float,
    *parts: *tuple[Program, PackedFunction, PackedArguments, Callable[[Batch, BatchEnd], None]],
) -> Batch:
    """Return the next attempt after `attempts` failed ones. `expected_ns` is 0 if unknown."""
    cost_ns = int(expected_ns) + OVERHEAD_NS if expected_ns and may_prefetch(options, attempts) else 0
    needs = "" if options.retries else "retries=0"
    batch = Batch(*parts, options.memory, options.timeout_ns, cost_ns, options.retries - attempts, needs)
    batch.cores = options.cores
    return batch


def should_retry(batch: Batch, end: BatchEnd) -> bool:
    return isinstance(end, Died) and batch.retries_left > 0 and not batch.expired


def explain_failure(call: str, options: Options, batch: Batch, end: BatchEnd) -> BaseException:
    """Return the exception for a call that has no result and is not retried."""
    if batch.expired:
        return TimeoutError(f"{call} took longer than {options.timeout:g} s")
    if batch.dropped_bytes:
        return MemoryError(
            f"{call} returned {batch.dropped_bytes:,} bytes, which this program cannot allocate"
        )
    if isinstance(end, NotRun):
        return JobFailed(f"{call} was not run: {end.why}")
    if isinstance(end, Died):
        times = f"{options.retries + 1} times, the last time " if options.retries else ""
        return WorkerLost(f"{call} ended its process {times}{_describe_death(end, batch)}")
    return CancelledError(f"{call} was interrupted by SIGINT")


def _describe_death(died: Died, batch: Batch) -> str:
    """Return how a process ended and what may have been the reason, in a line or a few."""
    if not died.memory_bytes:  # it was lost with its machine
        return f"by {died.how}"
    peak, memory = died.peak_bytes / GIB, died.memory_bytes / GIB
    on = f" on {batch.where}" if batch.where else ""
    text = f"by {died.how}{on} with {peak:.1f} of {memory:.1f} GiB in use"
    if died.how == "SIGKILL" and peak > memory / 2:
        text += ": out of memory?"
    printed = batch.output.decode(errors="replace").strip().splitlines()[-LAST_LINES:]
    return "\n  ".join([text, *printed])
