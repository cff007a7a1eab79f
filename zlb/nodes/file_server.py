"""A file server: it answers each request independently, and performs a repeated mutation once."""

from collections import deque
from typing import NamedTuple

from zlb.core.effects import Effect, Emit
from zlb.core.errors import ErrorCode
from zlb.core.events import Stopped
from zlb.core.files import FileOutcome, Mutation, ReadFile
from zlb.core.ids import Address, Endpoint, RunId
from zlb.core.limits import FILE_READING_BYTES_MAX, FILE_REQUESTS_MAX
from zlb.core.message import Message
from zlb.core.node import Core
from zlb.core.timers import NEVER
from zlb.core.work import Outcome
from zlb.protocols.files.replies import RecentReplies
from zlb.wire.file_messages import RESTARTED, FileReply, FileRequest
from zlb.wire.messages import ErrorReply
from zlb.wire.transport_messages import TransferProgress

NOWHERE = Endpoint("")


class _Running(NamedTuple):
    """A request that is being performed, and where to send the answer."""

    src: Address
    request: FileRequest


class FileServer(Core):
    """Has a store perform each operation (`Run`), and sends the result to the client.

    It knows no open files and no links, and answers where a request came from. `boot` numbers its starts.
    `files` is the endpoint that serves the handles in its answers, if that is another one.
    """

    def __init__(self, boot: int, files: Endpoint = NOWHERE) -> None:
        super().__init__()
        self.boot, self._files = boot, files
        self._replies = RecentReplies()
        self._running: dict[RunId, _Running] = {}
        self._waiting: deque[_Running] = deque()
        """Reads that begin when what is read now has been sent."""
        self._reading = 0
        """Bytes that are being read."""
        self._mutating: dict[tuple[str, int], RunId] = {}
        self._next = RunId(1)

    def deadline(self) -> int:
        """Return `NEVER`: it waits for nothing."""
        return NEVER

    def on_start(self, now: int) -> list[Effect]:
        return []

    def on_tick(self, now: int) -> list[Effect]:
        return []

    def on_message(self, now: int, src: Address, message: Message) -> list[Effect]:
        """Begin a request, or repeat its answer."""
        if not isinstance(message, FileRequest):
            if not isinstance(message, ErrorReply | TransferProgress):
                self._send(src, ErrorReply(ErrorCode.KIND, "this is a file server: see zlb files --help"))
        elif not isinstance(message.operation, Mutation):
            self._begin(src, message)
        elif message.boot != self.boot:
            self._send(src, FileReply(message.sequence, self.boot, RESTARTED, None))
        else:
            self._on_mutation(src, message)
        return self.flush()

    def on_done(self, now: int, run_id: RunId, outcome: Outcome) -> list[Effect]:
        """Send the result to the client."""
        assert isinstance(outcome, FileOutcome)
        src, request = self._running.pop(run_id)
        reply = FileReply(request.sequence, self.boot, outcome.error, outcome.result, self._files)
        if isinstance(request.operation, Mutation):
            self._replies.end(request.client, reply)
            self._mutating.pop((request.client, request.sequence), None)
        self._send(src, reply)
        if isinstance(request.operation, ReadFile):
            self._reading -= request.operation.count
            while self._waiting and self._reading < FILE_READING_BYTES_MAX:
                self._start(self._waiting.popleft())
        return self.flush()

    def on_stop(self, now: int) -> list[Effect]:
        """End at once. Clients repeat their requests when the server is back."""
        return [Emit(Stopped())]

    def _on_mutation(self, src: Address, request: FileRequest) -> None:
        known = self._replies.find(request.client, request.sequence)
        running = self._mutating.get((request.client, request.sequence))
        if known is not None:
            self._send(src, known)
        elif running is not None:  # the client may have a new connection
            self._running[running] = _Running(src, request)
        elif len(self._running) < FILE_REQUESTS_MAX and self._replies.begin(request.client, request.sequence):
            self._mutating[request.client, request.sequence] = self._next
            self._begin(src, request)

    def _begin(self, src: Address, request: FileRequest) -> None:
        if len(self._running) + len(self._waiting) >= FILE_REQUESTS_MAX:
            return  # the client asks again
        if isinstance(request.operation, ReadFile) and self._reading >= FILE_READING_BYTES_MAX:
            self._waiting.append(_Running(src, request))
        else:
            self._start(_Running(src, request))

    def _start(self, running: _Running) -> None:
        operation = running.request.operation
        if isinstance(operation, ReadFile):
            self._reading += operation.count
        run_id, self._next = self._next, RunId(self._next + 1)
        self._running[run_id] = running
        self._run(run_id, operation)
