"""Reads a word list into parts of whole lines, and keeps them until they have been searched."""

import hashlib
import io
import logging
import os
import stat
import time
from bisect import bisect_right
from collections.abc import Iterable, Iterator
from contextlib import nullcontext
from pathlib import Path
from typing import IO, NamedTuple

from zlb.core.limits import DATA_BYTES_MAX
from zlb.core.text_input import (
    HEX_WORD_START,
    SNIFF_BYTES,
    WORD_PATTERNS,
    InputError,
    SuspectWords,
    decode_hex_words,
    decode_words,
)
from zlb.drivers.input_files import CHUNK_BYTES, UnreadableInput, name_input, read_chunks
from zlb.drivers.system.this_process import return_freed_memory
from zlb.kernels.hashes.searching.words import LOOP_ADDRESS_BYTES, load_scan
from zlb.kernels.host import measure_free_address_space
from zlb.kernels.word_lists import PARTS, cut_list
from zlb.store.versions import sign_copy

log = logging.getLogger(__name__)

LONG_BYTES = 1 << 20
"""hashlib searches a shorter list in about the time that compiled loops take to load."""
FAST_PARTS_MIN = 100
"""Even a fast search has enough parts to keep a grid busy."""
HASHLIB_SLOWDOWN = 64
"""hashlib takes about this many times as long as a compiled loop, so its parts are that much smaller."""
DROP_SHARE = 0.05
"""The share of the time that `WordList.drop` may take."""


class Part(NamedTuple):
    """The lines within the `bounds` of `content`, which other parts may share."""

    content: bytes
    bounds: tuple[int, int]

    @property
    def text(self) -> bytes:
        return self.content[slice(*self.bounds)]


class WordList:
    """The words of a file or an open stream, once `load` has ended. A later change of the file has no effect on them.

    `fast_part_bytes` is the best size of a part for compiled loops, or 0 if the search would gain little from them.
    """

    def __init__(self, file: Path | IO[bytes], fast_part_bytes: int = 0) -> None:
        self._file = file
        self._fast_part_bytes = fast_part_bytes
        self.is_fast = False
        """Whether the list is long, and compiled loops will search it. Otherwise all parts share one content."""
        self.spare_address_bytes = 0.0
        """What `ulimit -v` leaves beside the list and compiled loops. It is known from the first part on."""
        self.parts: dict[int, Part] = {}
        """By index, without those that were dropped."""
        self.lines_before = [0]
        """For each part; the last item is the number of all lines."""
        self._dropped = 0
        self._digest_of_dropped = hashlib.sha256()
        self._next_drop_at = 0.0
        self._last_split: tuple[int, list[bytes]] = -1, []

    def load(self) -> Iterator[Part]:
        """Yield each part as soon as it is read. Raise `ValueError` if the file is too large, no text, or changes."""
        whole = None
        if isinstance(self._file, Path) and self._file.is_file():
            size = self._file.stat().st_size
        else:  # the size of a pipe is known only at its end
            whole = self._read_whole()
            size = len(whole)
        self.spare_address_bytes = measure_free_address_space() - 2 * size - LOOP_ADDRESS_BYTES
        may_be_fast = self._fast_part_bytes and size >= LONG_BYTES and self.spare_address_bytes > 0
        scan = load_scan(WORD_PATTERNS) if may_be_fast else None
        self.is_fast = scan is not None
        # With more than `PARTS`, the work for each would slow the reading.
        part_bytes = max(SNIFF_BYTES, size // PARTS, min(self._fast_part_bytes, size // FAST_PARTS_MIN))
        blocks: Iterable[bytes]
        if whole is not None:
            blocks = [whole]
        elif self.is_fast:
            blocks = self._read_blocks(part_bytes)
        else:
            blocks = [self._read_whole()]
        suspects = SuspectWords(name_input(self._file))
        for block in blocks:
            if scan is None:
                yield from self._add_plainly(block, suspects)
                continue
            # Only a pipe or a list without LF comes in a block that needs cutting.
            for bounds in cut_list(block, part_bytes + SNIFF_BYTES):
                part = Part(block, bounds)
                lines, patterns = scan(block, *bounds)
                suspects.check(part.text, self.lines_before[-1], patterns)
                if HEX_WORD_START in patterns or block.startswith(HEX_WORD_START[1:], bounds[0]):
                    decoded = decode_hex_words(part.text, name_input(self._file), self.lines_before[-1])
                    part = Part(decoded, (0, len(decoded)))
                yield self._add(part, lines)
        suspects.report(log.warning)

    def _add_plainly(self, content: bytes, suspects: SuspectWords) -> Iterator[Part]:
        suspects.check(content)
        content = decode_hex_words(content, name_input(self._file))
        part_bytes = max(len(content) // PARTS, self._fast_part_bytes // HASHLIB_SLOWDOWN)
        for bounds in cut_list(content, part_bytes):
            yield self._add(Part(content, bounds), content.count(b"\n", *bounds))

    def _add(self, part: Part, lines: int) -> Part:
        self.parts[len(self.parts)] = part
        self.lines_before.append(self.lines_before[-1] + lines)
        return part

    def _read_whole(self) -> bytes:
        buffer = io.BytesIO()  # `join` would need twice the memory
        buffer.writelines(self._read_blocks(CHUNK_BYTES))
        return buffer.getvalue()

    def _read_blocks(self, chunk_bytes: int) -> Iterator[bytes]:
        source = name_input(self._file)
        size = 0
        with self._file.open("rb") if isinstance(self._file, Path) else nullcontext(self._file) as stream:
            version = _read_version(stream)
            try:
                for block in decode_words(read_chunks(stream, DATA_BYTES_MAX, chunk_bytes), source):
                    size += len(block)
                    if size > DATA_BYTES_MAX:
                        raise InputError(
                            source, f"longer than the limit of {DATA_BYTES_MAX:,} bytes in UTF-8"
                        )
                    yield block
            except UnreadableInput as error:
                raise error.__cause__ or error from None  # programs expect an OSError
            if _read_version(stream) != version:
                raise InputError(
                    source, "the list changed while it was read: search again when it is complete"
                )

    def find_part(self, line: int) -> int:
        """Return the index of the part that holds a line, which is counted from 1."""
        return bisect_right(self.lines_before, line - 1) - 1

    def read(self, line: int) -> bytes:
        """Return a word. Reading in ascending order splits each part once."""
        index = self.find_part(line)
        if self._last_split[0] != index:
            self._last_split = index, self.parts[index].text.split(b"\n")
        return self._last_split[1][line - 1 - self.lines_before[index]]

    def drop(self, searched_lines: int) -> None:
        """Free parts that lie within the first lines.

        An interrupted search needs the digest of the whole list for its checkpoint, so each part is added to that
        first. That is slower than the fastest searches, which therefore end before much has been dropped.
        """
        if not self.is_fast:
            return
        self._next_drop_at = self._next_drop_at or time.monotonic()
        while self._dropped < self.find_part(searched_lines + 1) and time.monotonic() >= self._next_drop_at:
            started = time.monotonic()
            self._digest_of_dropped.update(self.parts.pop(self._dropped).text)
            self._dropped += 1
            return_freed_memory()
            self._next_drop_at += (time.monotonic() - started) / DROP_SHARE

    def compute_digest(self) -> str:
        """Return the SHA-256 digest of the decoded list."""
        digest = self._digest_of_dropped.copy()
        for part in self.parts.values():
            digest.update(part.text)
        return digest.hexdigest()


def _read_version(stream: IO[bytes]) -> tuple[int, int] | None:
    """Return the size and time of a regular file. Removing or replacing its path does not affect its reader."""
    try:
        status = os.fstat(stream.fileno())
    except io.UnsupportedOperation:  # in memory
        return None
    return sign_copy(status) if stat.S_ISREG(status.st_mode) else None
