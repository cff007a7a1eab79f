"""What `--pipe` and `{%}` add to the call of an item, and what its worker does with that.

Pickles name this module.
"""

import os
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from subprocess import DEVNULL
from typing import Any, NamedTuple

from zlb.calls.exchange.command_errors import CommandFailed
from zlb.drivers.system.errors import is_closed_pipe

WRITER_EXIT_S = 1.0
"""How long to wait for the writer of stdin after a command's end. Only a process that it left behind delays that."""


class ItemExtras(NamedTuple):
    """The last part of an item's row, if it has a slot number or a block."""

    slot_mark: bytes = b""
    """See `maps/slot_numbers.py`. It must precede the fields that may hold any bytes."""
    slot_values: tuple[int, ...] = ()
    """The positions of the values that stand for `{%}`."""
    tag_pieces: tuple[bytes, ...] = ()
    """The tag of live lines, cut at each `{%}`."""
    stdin: Any = None
    """The block, as a buffer."""

    def read_slot(self) -> int:
        return int(self.slot_mark.rpartition(b"=")[2])

    def fill_values(self, values: Sequence[str]) -> list[str]:
        slot = str(self.read_slot())
        return [slot if index in self.slot_values else value for index, value in enumerate(values)]

    def fill_tag(self) -> bytes:
        return str(self.read_slot()).encode().join(self.tag_pieces)


NO_EXTRAS = ItemExtras()


@contextmanager
def open_stdin(block: bytes | memoryview | None) -> Iterator[int]:
    """Yield `stdin` for `Popen`. A thread writes the block while the caller reads the command's output.

    A temporary file would need no thread, but programs such as `wc` and `gzip` print other bytes for a file.
    """
    if block is None:
        yield DEVNULL
        return
    reading, writing = os.pipe()
    errors: list[OSError] = []

    def write() -> None:
        try:
            with open(writing, "wb") as pipe:
                pipe.write(block)
        except OSError as error:
            if not is_closed_pipe(error):  # a command such as `head` need not read all
                errors.append(error)

    writer = threading.Thread(target=write, name="zlb-stdin", daemon=True)
    writer.start()
    try:
        yield reading
    finally:
        os.close(reading)
        writer.join(WRITER_EXIT_S)
    if errors:
        raise CommandFailed(f"cannot write to its stdin: {errors[0].strerror}", None, b"", b"")
