"""How the results of a batch get from a worker to its pool: choose a route, build a reply, send it.

Writing everything into the pipe would be simple. But the pool would then copy each byte of a large array, while it can
take over a file as it is. A file, in turn, costs far more than a short call. So there are four routes:

| Route     | For                                    | The data is                  | Flags                  |
|-----------|----------------------------------------|------------------------------|------------------------|
| INLINE    | small results                          | in the reply                 |                        |
| CONTAINER | small results with small output files  | in the reply, with the files |                        |
| PIPE      | the large results of a confined worker | in the pipe, after the reply | IN_FILE                |
| FILE      | all other results and output files     | at `result_path`             | IN_FILE, [HAS_OUTPUTS] |

*Small* means below `BUFFER_BYTES_MIN`. The output files of a failed batch take FILE, however small they are.

The pool cannot see the files of a confined worker, so that worker copies a FILE into the pipe, after the reply.
`exchange/messages.py` defines the reply and its flags. The classes here are plain ones, because defining an `Enum` or a
dataclass would delay each worker's start.
"""

import os
from collections.abc import Sequence

from zlb.calls.exchange.messages import (
    END,
    ERROR_BYTES_MAX,
    HAS_OUTPUTS,
    IN_FILE,
    REPLY,
    STORE_FAILED,
    ReplyKind,
    pack_interim_reply,
    result_path,
)
from zlb.calls.exchange.results import describe_error, pack_values
from zlb.drivers.system.peak_memory import PeakMeter
from zlb.drivers.system.raw_files import COPIED_BYTES, write_reserved
from zlb.drivers.system.workers.child import ParentLink
from zlb.store.buffers import BUFFER_BYTES_MIN, join_parts, remove_container
from zlb.workspace.directory.call_files import OutputFile, pack_small_container, write_container

INLINE = "inline"
CONTAINER = "container"
PIPE = "pipe"
FILE = "file"

KIB_MAX = (1 << 32) - 1
WHOLE_BATCH = -1
"""The index of an error that belongs to no single call."""
CallErrors = dict[int, tuple[bytes, str]]
"""The pickled exception and the traceback of each failed call, by its index in the batch."""


class BatchResults:
    """What the calls of one batch have produced, whichever route it takes. `WorkerLoop` fills all fields."""

    __slots__ = "buffers", "done", "errors", "flags", "outputs", "packed"

    def __init__(self) -> None:
        self.flags = 0
        """Those that say what has gone wrong."""
        self.done = 0
        """How many calls have succeeded."""
        self.errors: CallErrors = {}
        self.packed = b""
        """The values and the errors, as `pack_values` returns them."""
        self.buffers: list[memoryview] = []
        """The large buffers that `packed` only refers to, such as those of arrays."""
        self.outputs: list[OutputFile] = []
        """The files that go back to the submitter."""

    @property
    def last_error(self) -> tuple[bytes, str]:
        return self.errors[max(self.errors)]

    def list_parts(self) -> list[bytes | memoryview]:
        return [self.packed, *self.buffers]


class WorkerReply:
    """An END that is ready to be sent. At most one of `inline`, `piped` and `piped_file` is set."""

    __slots__ = "done", "failed", "flags", "inline", "piped", "piped_file", "size", "traceback"

    def __init__(self, results: BatchResults, size: int, inline: bytes = b"") -> None:
        self.flags = results.flags
        self.done = results.done
        self.failed = len(results.errors)
        self.traceback = b""
        """Of the last error, for dashboards: a peer never unpickles results."""
        if results.errors:
            _, traceback = results.last_error
            self.traceback = shorten_traceback(traceback)
        self.size = size
        """Of the data, wherever that is."""
        self.inline = inline
        """Data that is written together with the header."""
        self.piped: Sequence[bytes | memoryview] = ()
        """Data that is written after it, part by part."""
        self.piped_file = ""
        """The path of a file that is copied after it, and deleted."""


class ReplySender:
    """Builds and sends the replies of one worker."""

    def __init__(self, parent: ParentLink, scratch: str, uses_files: bool, is_confined: bool) -> None:
        self._parent = parent
        self._scratch = scratch
        self.uses_files = uses_files
        """False for named tasks, whose results must be plain bytes however large they are."""
        self._is_confined = is_confined

    def choose_route(self, results: BatchResults) -> str:
        if not self.uses_files:
            return INLINE
        if results.outputs:
            has_failed = results.flags or results.errors
            if has_failed or results.buffers:
                return FILE
            return CONTAINER
        if len(results.packed) < BUFFER_BYTES_MIN and not results.buffers:
            return INLINE
        if self._is_confined:  # without outputs the size is known, so no file is needed to measure it
            return PIPE
        return FILE

    def build(self, route: str, results: BatchResults, ticket: int) -> WorkerReply:
        """Return the reply. It no longer depends on the output files."""
        if route == INLINE:
            return WorkerReply(results, len(results.packed), results.packed)
        if route == CONTAINER:
            return self._build_container(results, ticket)
        if route == PIPE:
            return self._build_piped(results)
        return self._build_file(results, ticket)

    def _build_container(self, results: BatchResults, ticket: int) -> WorkerReply:
        """Only packing shows whether the files are small enough. If not, they take the route FILE."""
        container = pack_small_container(results.packed, results.outputs)
        if container is None:
            return self._build_file(results, ticket)
        return WorkerReply(results, len(container), container)

    def _build_piped(self, results: BatchResults) -> WorkerReply:
        parts = list(join_parts(results.list_parts()))
        reply = WorkerReply(results, sum(map(len, parts)))
        reply.flags |= IN_FILE
        reply.piped = parts
        return reply

    def _build_file(self, results: BatchResults, ticket: int) -> WorkerReply:
        path = result_path(self._scratch, ticket)
        try:
            size = self._write_file(path, results)
        except OSError as error:
            remove_container(path)
            return _build_store_failure(results, error)
        reply = WorkerReply(results, size)
        reply.flags |= IN_FILE
        if results.outputs:
            reply.flags |= HAS_OUTPUTS
        if self._is_confined:
            reply.piped_file = path
        return reply

    def _write_file(self, path: str, results: BatchResults) -> int:
        """Return the size of the data."""
        parts = results.list_parts()
        with open(path, "wb") as file:
            if results.outputs:
                is_split = not self._is_confined  # large outputs may then stay files of their own
                return write_container(file, parts, results.outputs, is_split)
            return sum(write_reserved(file, part) for part in join_parts(parts))

    def send(self, reply: WorkerReply, spent_ns: int, meter: PeakMeter | None) -> None:
        """Write a reply, after all that its calls have printed. With a `meter`, a PEAK precedes it."""
        traceback = reply.traceback
        header = REPLY.pack(END, reply.flags, spent_ns, reply.size, reply.done, reply.failed, len(traceback))
        if meter:
            header = _pack_peak(meter) + header  # a write of its own would wake the parent twice
        self._parent.wait_until_output_is_read()
        self._parent.write(header + traceback + reply.inline)
        for part in reply.piped:
            self._parent.write(part)
        if reply.piped_file:
            self._send_file(reply.piped_file)

    def _send_file(self, path: str) -> None:
        with open(path, "rb") as file:
            os.unlink(path)
            while piece := file.read(COPIED_BYTES):
                self._parent.write(piece)


def _build_store_failure(results: BatchResults, error: OSError) -> WorkerReply:
    """Return an inline reply that has the error in place of the results."""
    from zlb.store.place import explain_full

    error.add_note(f"the result could not be stored: {explain_full()}")
    packed = pack_values([], {WHOLE_BATCH: describe_error(error)})
    reply = WorkerReply(results, len(packed), packed)
    reply.flags |= STORE_FAILED
    return reply


def _pack_peak(meter: PeakMeter) -> bytes:
    """The worker's own peak counts only if it has run no command."""
    own_peak = 0 if meter.command_peak else meter.read()
    command_kib = min(meter.command_peak >> 10, KIB_MAX)
    own_kib = min(own_peak >> 10, KIB_MAX)
    return pack_interim_reply(ReplyKind.PEAK, command_kib, own_kib)


def shorten_traceback(traceback: str) -> bytes:
    """Keep the innermost frames and the start of the message, which follows the last frame."""
    text = traceback.strip().encode(errors="backslashreplace")
    last_frame = text.rfind(b'\n  File "')
    start = min(len(text) - ERROR_BYTES_MAX, last_frame - ERROR_BYTES_MAX // 3)
    if start <= 0:
        return text[:ERROR_BYTES_MAX]
    start = text.find(b"\n", start)  # keep whole lines
    return text[start : start + ERROR_BYTES_MAX]
