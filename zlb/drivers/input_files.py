"""Reads users' files and stdin up to a limit. `zlb.core.text_input` decodes what is read.

Certificates, recorded runs and histories are refused at the first invalid line, even on an endless pipe, or after
100,000 consecutive blank lines. Any line is a valid word, so a piped word list is read up to its size limit.
"""

import io
import os
import select
import stat
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path
from typing import IO

from zlb.core.text_input import InputError

CHUNK_BYTES = 1 << 16


class UnreadableInput(InputError):
    """The operating system could not open or read the file. The `OSError` is the exception's `__cause__`."""


def name_input(file: Path | IO[bytes]) -> str:
    """Return what messages call the file."""
    return str(file if isinstance(file, Path) else getattr(file, "name", "<stdin>"))


def read_chunks(file: Path | IO[bytes], bytes_max: int, chunk_bytes: int = CHUNK_BYTES) -> Iterator[bytes]:
    """Yield the whole content, or raise `InputError`.

    A regular file that is too long is refused unread, a pipe or device as soon as it passes the limit.
    """
    too_long = InputError(name_input(file), f"longer than the limit of {bytes_max:,} bytes")
    try:
        with file.open("rb") if isinstance(file, Path) else nullcontext(file) as stream:
            if _count_known_bytes(stream) > bytes_max:
                raise too_long
            remaining = bytes_max
            while (chunk := stream.read(min(chunk_bytes, remaining + 1))) != b"":
                if not chunk:  # None: the parent process left stdin non-blocking
                    select.select([stream], [], [])
                    continue
                remaining -= len(chunk)
                if remaining < 0:
                    raise too_long
                yield chunk
                if len(chunk) < chunk_bytes and stream.isatty():  # one Ctrl-D is enough
                    return
    except OSError as error:
        raise UnreadableInput(name_input(file), error.strerror or str(error)) from error


def _count_known_bytes(stream: IO[bytes]) -> int:
    """Return how much is left of a regular file, and 0 for any other stream."""
    try:
        status = os.fstat(stream.fileno())
    except io.UnsupportedOperation:  # in memory
        return 0
    return status.st_size - stream.tell() if stat.S_ISREG(status.st_mode) else 0
