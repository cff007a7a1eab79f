"""What counts towards `options(memory=...)`, and the worker's part in enforcing it.

A limit on address space would be exact and immediate. But libraries reserve far more than they use, and crash or spin
when that is refused, and each child would get the whole limit again. So the pool measures the worker and its
descendants from outside (`pool/memory_watch.py`), which also works while the call is stuck in C code, and kills them.

A killed worker cannot report an error, and only a worker knows the format of its run's results. So before the call it
sends the pool a note with its `Baseline` and the results that stand for exceeding the limit.
"""

import os
import sys
import time
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from zlb.calls.exchange.results import describe_error, pack_values
from zlb.drivers.system.process_usage import list_processes, measure_processes, measure_writable

FIELD_BYTES = 8


class Baseline(NamedTuple):
    """The bytes that a worker has when a call begins. The limit comes on top of these."""

    own: int
    descendants: int
    writable: int
    """The worker's writable address space."""
    measured_at: int
    """In monotonic ns. Older processes belong to earlier calls."""

    @classmethod
    def measure(cls, pid: int) -> Baseline:
        descendants = list_processes(pid)[0][1:]
        own = measure_processes([pid], is_exact=bool(descendants))
        return cls(
            own,
            measure_processes(descendants, is_exact=True),
            measure_writable(pid) or 0,
            time.monotonic_ns(),
        )

    def find_headroom(self, pid: int, limit: int, others: Sequence[int] = ()) -> int:
        """Return at least how many more bytes the call may use. It is negative only if the limit is exceeded.

        `others` are processes of the call that need not be descendants of the worker.
        """
        processes = list(dict.fromkeys([*list_processes(pid)[0], *others]))
        headroom = self.own + self.descendants + limit - measure_processes(processes, is_exact=False)
        if headroom >= 0:
            return headroom
        added = measure_processes([pid], is_exact=True) - self.own
        if (writable := measure_writable(pid)) is not None:
            # Touching what was mapped before the call, such as its arguments, allocates nothing.
            added = min(added, max(0, writable - self.writable))
        return limit - added - (measure_processes(processes[1:], is_exact=True) - self.descendants)


def describe_excess(limit: int) -> str:
    return f"the call and its child processes used more than their limit of {limit:,} bytes of memory"


def read_note(note: bytes) -> tuple[Baseline | None, bytes]:
    """Return the baseline, if the worker could measure it, and the results. Any bytes are a valid note."""
    end = FIELD_BYTES * len(Baseline._fields)
    baseline = Baseline(*(int.from_bytes(note[at : at + FIELD_BYTES]) for at in range(0, end, FIELD_BYTES)))
    return baseline if baseline.own else None, note[end:]


def limit_calls(
    call: Callable[..., Any], limit: int, send_note: Callable[[bytes], None]
) -> Callable[..., Any]:
    """Have the pool watch this batch. Return `call` with a last check, since a short call may end between polls."""
    error = describe_error(MemoryError(describe_excess(limit)))
    results = pack_values([], {-1: error}, takes_notices=False)
    pid = os.getpid()
    # Elsewhere it takes psutil, so the pool measures instead, a moment later.
    baseline = Baseline.measure(pid) if sys.platform == "linux" else Baseline(0, 0, 0, 0)
    send_note(b"".join(field.to_bytes(FIELD_BYTES) for field in baseline) + results)

    def call_and_check(*arguments: object) -> object:
        value = call(*arguments)
        if baseline.own and baseline.find_headroom(pid, limit) < 0:
            del value  # or the traceback would keep it
            raise MemoryError(describe_excess(limit))
        return value

    return call_and_check
