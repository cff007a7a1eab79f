"""Collects what a command prints, in a worker process: in memory while it is small, and then in a temporary file.

That output travels with the result. So that a journal can show a long command meanwhile, the end of each stream is
also sent ahead from time to time.
"""

import os
import subprocess
import tempfile
from collections.abc import Callable, Mapping
from typing import IO, TYPE_CHECKING, NamedTuple

from zlb.drivers.system.child_pipes import ChildPipes
from zlb.workspace.directory.running_call import running, spool

if TYPE_CHECKING:
    from zlb.workspace.project_paths import StreamReplacer

MEMORY_BYTES = 1 << 20
KEPT_BYTES = 1 << 16
"""What is returned of output that has passed the limit."""
ATOMIC_BYTES = 4096
"""A write of this size reaches the reader of a pipe in one piece, so it cannot mix with the lines of other workers."""
TAIL_BYTES = 1024
"""A dozen lines. With its header it is below `ATOMIC_BYTES`, so an interrupt cannot leave half a reply in the pipe."""
TAIL_PAUSE_S_MIN = 1.0
"""A shorter command sends no tail."""
TAIL_BYTES_PER_S = 400

Output = bytes | str
"""A `str` names a file: see `running_call.spool`."""


class OutputTooLarge(Exception):
    """The error for a command that prints more than its limit. Its text is for the user."""


class StreamRules(NamedTuple):
    """The rules for what a command prints."""

    bytes_max: int
    """With 0 there is no limit, and all stays in memory."""
    tag: bytes | None
    """Unless it is None, lines are printed as they come, each behind it."""
    is_kept: bool
    originals: Mapping[str, str] = {}
    """The user's path for each of this worker's, replaced in this order."""


class _Stream:
    """A command's stdout (1) or stderr (2)."""

    def __init__(self, number: int, rules: StreamRules) -> None:
        self._number = number
        self._bytes_max, self._tag, self._is_kept, originals = rules
        self.start = bytearray()
        """All of the output, until there is a file."""
        self.file: IO[bytes] | None = None
        self.size = 0
        self._unfinished = b""
        self._head = self._tail = self._sent_tail = b""
        self._paths: StreamReplacer | None = None
        if originals:
            from zlb.workspace import project_paths  # most commands never need it

            self._paths = project_paths.StreamReplacer(originals)

    def send_tail(self, send: Callable[[int, bytes], None]) -> int:
        """Send the end of the output if it has changed. Return the bytes sent."""
        if self._tail == self._sent_tail:
            return 0
        self._sent_tail = self._tail
        mark = "…".encode() if self.size > TAIL_BYTES else b""
        send(self._number, mark + self._tail)
        return len(self._tail)

    @property
    def ends(self) -> bytes:
        return self._head if len(self._head) == self.size else self._head + b"\n" + self._tail

    def add(self, data: bytes) -> None:
        self._take(self._paths.feed(data) if self._paths else data)

    def end(self) -> None:
        """Take what was held back as the possible start of a path."""
        if self._paths and self._paths.held:
            held, self._paths.held = self._paths.held, b""
            self._take(held)

    def _take(self, data: bytes) -> None:
        if self.size < KEPT_BYTES:
            self._head += data
        self.size += len(data)
        self._tail = (self._tail + data[-TAIL_BYTES:])[-TAIL_BYTES:]
        if 0 < self._bytes_max < self.size:
            raise OutputTooLarge(
                f"killed for printing more than {self._bytes_max:,} bytes: raise --max-output"
            )
        if self._tag is not None:
            lines, end, self._unfinished = (self._unfinished + data).rpartition(b"\n")
            self._print(lines + end)
            if len(self._unfinished) > MEMORY_BYTES:
                self._print_unfinished()
        if self._is_kept and (self.size <= MEMORY_BYTES or not self._bytes_max):
            self.start += data
        elif self._is_kept:
            self._store(data)

    def _store(self, data: bytes) -> None:
        try:
            if self.file is None:
                self.file = tempfile.TemporaryFile()  # noqa: SIM115 - `OutputCapture` closes it
                self.file.write(self.start)
            self.file.write(data)
            self.file.flush()
        except OSError as error:
            raise OutputTooLarge(f"killed because its output does not fit TMPDIR: {error.strerror}") from None

    def finish(self) -> Output:
        self._print_unfinished()
        return bytes(self.start) if self.file is None else spool(self.file)

    def _print_unfinished(self) -> None:
        self._print(self._unfinished)
        self._unfinished = b""

    def _print(self, lines: bytes) -> None:
        if lines and self._tag:
            lines = self._tag + lines[:-1].replace(b"\n", b"\n" + self._tag) + lines[-1:]
        start = 0
        while start < len(lines):
            end = lines.rfind(b"\n", start, start + ATOMIC_BYTES) + 1 or lines.find(b"\n", start) + 1
            start += os.write(self._number, lines[start : end or len(lines)])


class OutputCapture:
    """A reader of a process's stdout and stderr. On exit it kills the process if that still runs."""

    def __init__(self, process: subprocess.Popen[bytes], rules: StreamRules) -> None:
        self._process = process
        self._pipes = ChildPipes(process)
        self._streams = _Stream(1, rules), _Stream(2, rules)

    def read(self, timeout_s: float | None) -> None:
        """Read until both pipes are closed. Raise `OutputTooLarge`."""
        pool = running.pool
        if timeout_s is not None or pool is None or not running.batch.has_journal:
            self._read_for(timeout_s)
            return
        self._read_for(TAIL_PAUSE_S_MIN)
        while self._pipes.is_open:
            sent_bytes = sum(stream.send_tail(pool.send_tail) for stream in self._streams)
            self._read_for(max(TAIL_PAUSE_S_MIN, sent_bytes / TAIL_BYTES_PER_S))

    def _read_for(self, timeout_s: float | None) -> None:
        for index, data in self._pipes.read(timeout_s):
            self._streams[index].add(data)
        if not self._pipes.is_open:
            for stream in self._streams:
                stream.end()

    @property
    def has_printed(self) -> bool:
        """Whether anything was written to stdout, even if that is not kept."""
        return self._streams[0].size > 0

    @property
    def stderr_ends(self) -> bytes:
        """The beginning and the end of stderr, even if that is not kept."""
        return self._streams[1].ends

    def finish(self) -> tuple[Output, Output]:
        return self._streams[0].finish(), self._streams[1].finish()

    def cut(self) -> tuple[Output, Output]:
        """Return only the beginning of each stream."""
        stdout, stderr = (bytes(stream.start[:KEPT_BYTES]) for stream in self._streams)
        return stdout, stderr

    def __enter__(self) -> OutputCapture:
        return self

    def __exit__(self, *error: object) -> None:
        if self._process.returncode is None:
            self._process.kill()
            self._process.wait()
        self._pipes.close()
        for stream in self._streams:
            if stream.file is not None:
                stream.file.raw.close()  # type: ignore[attr-defined]  # a full disk would fail another flush
