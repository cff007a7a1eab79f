"""What the search with a user's kernel asks of a device's process. It imports nothing heavy."""

from typing import Literal

from msgspec import Struct


class RangeOrder(Struct, frozen=True):
    """An order to test [start, stop) with one translation. If the range is empty, that is only compiled."""

    key: str
    """Names the translation with its tables."""
    start: int
    stop: int
    hits_max: int
    floor: int = 0
    translation: bytes = b""
    """A pickled `Translation`, if the process has said that it lacks this one."""


class RangeAnswer(Struct, frozen=True):
    """The integers before `stopped_at` whose results are not 0, as in a `Batch`."""

    state: Literal["unknown", "compiling", "tested"]
    stopped_at: int = 0
    integers: tuple[int, ...] = ()
    results: tuple[int, ...] = ()
    device_ns: int = 0
    """How long the range has had the device, which includes `twin_ns` if the device has waited for that."""
    twin_ns: int = 0
    """How long native code has taken for those results."""
