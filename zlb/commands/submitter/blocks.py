"""`--pipe` in the submitter: cuts stdin into blocks of whole lines, at the same bytes as GNU parallel.

A block is an item without values. Its data travels as an argument of its call, so retries, peers and keepers need
nothing special. Everything else, such as the journal, knows a block only by its description.
"""

import math
import os
import threading
from collections.abc import Callable, Iterator
from typing import NamedTuple

from zlb.commands.line.placeholders import Item
from zlb.core.limits import PIPE_BLOCK_BYTES_MAX, PIPE_BLOCKS_PER_SLOT, PIPE_WINDOW_BYTES
from zlb.core.text_input import InputError
from zlb.drivers.input_files import CHUNK_BYTES

SOURCE = "<stdin>"
GROWTH = 1.3
"""By this factor GNU parallel enlarges its blocks, for good, when a record does not fit."""


class BlockFormat(NamedTuple):
    """The options that say where stdin is cut."""

    block_bytes: int
    records: int = 0
    """If not 0, each block has this many records, whatever their size."""
    record_lines: int = 0
    """The value of `-L`, if it was given. Otherwise a record is a line."""


class Blocks:
    """The items of `--pipe`, which can be read once. Reading raises `InputError`."""

    def __init__(self, form: BlockFormat, descriptor: int = 0) -> None:
        self._form = form
        self._descriptor = descriptor
        self._unsent = bytearray()

    def __iter__(self) -> Iterator[Item]:
        return (item for item, _ in self.read())

    def read(self) -> Iterator[tuple[Item, bytes]]:
        """Yield the description and the data of each block."""
        blocks = self._cut_by_count() if self._form.records else self._cut_by_size()
        first = 1
        for data in filter(None, blocks):
            last = first + data.count(b"\n", 0, -1)
            yield (f"lines {first}-{last}, {len(data)} bytes",), data
            first = last + 1

    def _cut_by_count(self) -> Iterator[bytes]:
        lines = self._form.records * (self._form.record_lines or 1)
        missing = lines
        while added := self._read_some(CHUNK_BYTES):
            position = len(self._unsent) - added
            available = self._unsent.count(b"\n", position)
            while available >= missing:
                for _ in range(missing):
                    position = self._unsent.index(b"\n", position) + 1
                yield self._take(position)
                available -= missing
                missing = lines
                position = 0
            missing -= available
        yield self._take(len(self._unsent))

    def _cut_by_size(self) -> Iterator[bytes]:
        size = self._form.block_bytes
        while self._read_exactly(size - len(self._unsent) % size):
            if end := self._find_last_record_end():
                yield self._take(end)
            else:
                size = min(math.ceil(size * GROWTH + 1), PIPE_BLOCK_BYTES_MAX)
        if self._form.record_lines:  # an incomplete last record gets a block of its own
            yield self._take(self._find_last_record_end())
        yield self._take(len(self._unsent))

    def _find_last_record_end(self) -> int:
        """Return 0 if no record is complete."""
        newline = self._unsent.rfind(b"\n")
        if self._form.record_lines:
            for _ in range(self._unsent.count(b"\n") % self._form.record_lines):
                newline = self._unsent.rfind(b"\n", 0, newline)
        return newline + 1

    def _read_exactly(self, size: int) -> bool:
        """Return False if the input has ended before that."""
        while size and (added := self._read_some(min(size, CHUNK_BYTES))):
            size -= added
        return not size

    def _read_some(self, size_max: int) -> int:
        room = PIPE_BLOCK_BYTES_MAX - len(self._unsent)
        try:
            chunk = os.read(self._descriptor, min(size_max, room or 1))
        except OSError as error:
            raise InputError(SOURCE, error.strerror or str(error)) from None
        if len(chunk) > room:
            cause = f"the lines of one block exceed the limit of {PIPE_BLOCK_BYTES_MAX:,} bytes"
            raise InputError(SOURCE, cause)
        self._unsent += chunk
        return len(chunk)

    def _take(self, size: int) -> bytes:
        data = bytes(memoryview(self._unsent)[:size])
        del self._unsent[:size]
        return data


def measure_block(item: Item) -> int:
    """Return the size in a block's description."""
    return int(item[0].split()[-2])


class BlockWindow:
    """The blocks that were read and are not yet printed. The map's reader adds them, and its consumer removes them.

    The map itself would go on until results fill an eighth of the memory, if stdout or, with `-k`, one block is slow.
    """

    def __init__(self, count_slots: Callable[[], int]) -> None:
        self._count_slots = count_slots
        self._changed = threading.Condition()
        self._blocks = 0
        self._bytes = 0

    def add(self, item: Item) -> None:
        with self._changed:
            self._blocks += 1
            self._bytes += measure_block(item)

    def remove(self, item: Item) -> None:
        with self._changed:
            self._blocks -= 1
            self._bytes -= measure_block(item)
            self._changed.notify()

    def wait_for_room(self) -> None:
        with self._changed:
            while self._is_full():
                self._changed.wait(1)  # nothing announces the slots of a new peer

    def _is_full(self) -> bool:
        return self._bytes >= PIPE_WINDOW_BYTES and self._blocks >= PIPE_BLOCKS_PER_SLOT * self._count_slots()
