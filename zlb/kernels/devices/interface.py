"""What the runtimes offer, and what they need of a loop.

A loop is the kernel `search` of a program in OpenCL C or PTX. Its arguments are `found`, its tables, and its scalars.
`found` has 64-bit words: the number of records, which the runtime clears, and then the records.
"""

from collections.abc import Hashable, Sequence
from typing import Any, NamedTuple, Protocol

import numpy as np
import numpy.typing as npt

from zlb.kernels.devices.description import DeviceInfo

KERNEL_NAME = "search"
RECORDS_MAX = 4095
"""Integers that one launch can report. It still counts the others, so the host knows that it must search again."""
RECORD_BYTES = 8 * (1 + RECORDS_MAX)
GROUP_ITEMS = 64
"""Work items in a work group: a multiple of every vendor's SIMD width."""
GPU_ITEMS_PER_UNIT = 1 << 13
CPU_ITEMS_PER_UNIT = 1 << 9
"""Work items that a launch should have for each compute unit: several times as many as it runs at once."""


class Program(NamedTuple):
    """The source of a loop. Loops that differ only in their arguments share one."""

    name: str
    """What messages and files call it."""
    text: str
    table_count: int
    scalar_types: tuple[np.dtype[Any], ...]
    scratch_bytes: int = 0
    is_ptx: bool = False
    """Only CUDA runs such a text. After its tables it gets the address of `scratch_bytes` with any content."""


class LaunchArguments(NamedTuple):
    """What differs between the launches of a loop."""

    items: int
    runs: int
    """The sizes of dimensions 0 and 1. Additional work items return at once."""
    scalars: list[int]


class Loop(Protocol):
    """A program with its tables."""

    @property
    def program(self) -> Program: ...

    @property
    def tables(self) -> Sequence[npt.NDArray[Any]]: ...

    @property
    def blocks(self) -> int:
        """The work for one integer, in hashed blocks."""

    @property
    def cost_key(self) -> Hashable:
        """Loops with the same key take about equally long for an integer."""


class Launch(Protocol):
    """A kernel that was enqueued, followed by the read of its records."""

    @property
    def is_done(self) -> bool:
        """It never blocks, and raises `DeviceError` if the launch has failed."""

    @property
    def duration_s(self) -> float | None:
        """How long the kernel has run, once it `is_done`. None if the driver cannot tell."""

    def take_offsets(self) -> list[int] | None:
        """Return what the launch has found, ascending, or None if that did not fit. Call it once, when `is_done`."""


class Device[Code](Protocol):
    """An open device. Launches run in order. After any error, the process must end: a driver's errors may persist."""

    items_wanted: int
    """The work items that fill it."""

    def compile(self, program: Program) -> Code:
        """Return what `launch` needs of a program. Several threads may call this, also while launches run."""

    def launch(self, code: Code, loop: Loop, arguments: LaunchArguments) -> Launch: ...


def count_items_wanted(info: DeviceInfo) -> int:
    return info.units * (GPU_ITEMS_PER_UNIT if info.is_gpu else CPU_ITEMS_PER_UNIT)


def read_offsets(found: npt.NDArray[np.uint64]) -> list[int] | None:
    """Return the result of `Launch.take_offsets`, given the host's copy of `found`."""
    count = int(found[0])
    if count > RECORDS_MAX:
        return None
    return sorted(found[1 : 1 + count].tolist())
