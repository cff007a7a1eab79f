"""What a search with browsers asks of the worker process that has its kernel, and the answers. Both are MessagePack."""

from typing import Annotated

from msgspec import Meta, Struct

PARTS = 128
"""A slice has so many checksums, of which one is checked. That costs about a hundredth of the browser's time."""
RECORDS_MAX = 1024
"""A browser ends its slice after the block that reaches so many hits and integers that it has given up on."""
Offset = Annotated[int, Meta(ge=0, lt=1 << 32)]
Result = Annotated[str, Meta(pattern=r"\A-?[0-9]{1,19}\Z")]
"""See `Batch`. JavaScript's numbers have only 53 bits."""


class KernelSlice(Struct, frozen=True):
    """The integers that a browser gets."""

    program: str
    start: int
    count: int
    part: int
    """The integers of each checksum: whole vectors, because what a lane gives up on depends on its neighbours."""
    enough: int
    """The hits that are wanted."""


class KernelResult(Struct):
    """What a browser says about the first `stopped` integers of its slice."""

    stopped: Offset
    records: Annotated[list[tuple[Offset, Result]], Meta(max_length=2 * RECORDS_MAX)]
    checksums: Annotated[list[Offset], Meta(max_length=PARTS)]


class Prepare(Struct, tag=True):
    """Asks for the program that searches an integer."""

    n: int


class Review(Struct, tag=True):
    """Asks for the hits of a result."""

    work: KernelSlice
    result: KernelResult


class Prepared(Struct, tag=True):
    """A program for the integers of [start, stop). Its name is a digest of its JSON."""

    name: str
    json: bytes
    start: int
    stop: int
    lanes: int

    def cut(self, start: int, stop: int, hits_max: int) -> KernelSlice:
        count = min(stop, self.stop) - start
        part = -(-count // (PARTS * self.lanes)) * self.lanes
        return KernelSlice(self.name, start, count, part, hits_max)


class Accepted(Struct, tag=True):
    """The hits of all integers before `stopped_at`, as Python has computed them."""

    stopped_at: int
    hits: list[tuple[int, bytes]]
    is_outdated: bool = False
    """Whether `Prepare` would now return better programs."""


class Caught(Struct, tag=True):
    """The result cannot be true."""

    why: str


class Unusable(Struct, tag=True):
    """Browsers cannot help with this kernel."""

    why: str


class Undecided(Struct, tag=True):
    """Others must search this slice, and the programs may be outdated. The browser is not at fault."""


Order = Prepare | Review
Verdict = Accepted | Caught | Unusable | Undecided
Answer = Prepared | Verdict
