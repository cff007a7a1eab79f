"""Calls of a Python function that are sent to a child process together, and how they ended."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

FUNCTION_ID_MAX = (1 << 64) - 1


class Returned(NamedTuple):
    """The batch has run. `results` are as `task_child` packs them; if `interrupted`, the last ones are missing."""

    results: bytes
    busy_ns: int
    interrupted: bool


class Died(NamedTuple):
    """The process died: while it ran this batch (`guilty`), or while the batch waited for it."""

    how: str
    peak_bytes: int
    guilty: bool
    memory_bytes: int
    """The memory of the machine."""


class NotRun(NamedTuple):
    """The batch cannot be run here nor elsewhere, and why."""

    why: str


BatchEnd = Returned | Died | NotRun


class Batch:
    """Calls of one function for one child. `on_end` is called once, from another thread, with it and how it ended.

    `buffers` are large parts of the arguments, as of arrays. Others may wait behind it if it `is_short`. It is
    interrupted after `timeout_ns` (0: never), and `expired` then. `where` names the peer that ran it, if one did.
    `modules` is a ZIP file from which the child can import; other batches that it runs have the same one.
    """

    __slots__ = (
        "_on_end",
        "buffers",
        "calls",
        "expired",
        "function",
        "function_id",
        "is_short",
        "memory",
        "modules",
        "output",
        "stopped",
        "timeout_ns",
        "where",
    )

    def __init__(
        self,
        function: bytes,
        calls: bytes,
        on_end: Callable[[Batch, BatchEnd], None],
        memory: int = 0,
        timeout_ns: int = 0,
        is_short: bool = False,
        buffers: Sequence[bytes] = (),
        modules: bytes = b"",
    ) -> None:
        self.buffers, self.modules = buffers, modules
        self.function, self.calls = function, calls
        self.function_id = hash(function) & FUNCTION_ID_MAX
        """Children know the function by it, and keep what it has loaded into their memory."""
        self._on_end, self.memory, self.timeout_ns, self.is_short = on_end, memory, timeout_ns, is_short
        self.output = bytearray()
        self.stopped = self.expired = False
        self.where = ""

    def end(self, how: BatchEnd) -> None:
        """Tell its owner how it ended."""
        self._on_end(self, how)

    @property
    def size(self) -> int:
        """Bytes that are sent."""
        return len(self.function) + len(self.calls) + sum(map(len, self.buffers))
