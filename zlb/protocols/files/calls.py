"""Sends the requests of one client to a file server, and repeats them until each has its answer."""

from collections import deque
from dataclasses import dataclass

from zlb.core import limits
from zlb.core.effects import Effect, Emit, HangUp
from zlb.core.events import FileAnswered
from zlb.core.files import GetAttributes, Lookup, Mutation, Operation, ReadFile, RemoveName, RemoveNumber
from zlb.core.ids import Endpoint
from zlb.core.limits import SECOND
from zlb.core.node import Core
from zlb.core.timers import NEVER
from zlb.protocols.files.replies import MUTATIONS_KEPT
from zlb.wire import codec
from zlb.wire.file_messages import RESTARTED, FileReply, FileRequest

SILENCE_NS = SECOND
"""A server that was silent for this long is dialled anew, and asked again. The wait doubles while it stays silent."""
SILENCE_NS_MAX = 8 * SECOND
IN_FLIGHT_MAX = {
    GetAttributes: limits.FILE_QUESTIONS_PER_CLIENT_MAX,
    Lookup: limits.FILE_QUESTIONS_PER_CLIENT_MAX,
    ReadFile: limits.FILE_READS_PER_CLIENT_MAX,
}
PROBE_SEQUENCE = 0
PATIENCE = 4
"""The wait on a slow link, as a multiple of the longest gap between answers."""


def is_done_already(operation: Operation, error: str) -> bool:
    """Return whether a repeated request failed only because it had removed the file before."""
    gone = {RemoveName: "ENOENT", RemoveNumber: "ESTALE"}
    return gone.get(type(operation)) == error


def limit_in_flight(operation: Operation) -> int:
    """Return how many requests may be in flight when one for that operation is sent."""
    return IN_FLIGHT_MAX.get(type(operation), limits.FILE_REQUESTS_PER_CLIENT_MAX)


@dataclass(slots=True)
class _Request:
    operation: Operation
    boot: int = 0
    is_retry: bool = False


class FileCalls(Core):
    """The requests of one client to the server at `server`."""

    def __init__(self, client: str, server: Endpoint) -> None:
        super().__init__()
        self.client, self.server = client, server
        self.is_answered = False
        """Whether the server has ever answered."""
        self.restarts = 0
        """How many restarts of the server were noticed."""
        self.progress_at = 0
        """When a large request or reply last moved."""
        self._boot = 0
        self._is_probing = False
        """Large requests wait until a small one has opened the bulk lane of a new connection."""
        self._next = 1
        self._waiting: deque[tuple[int, _Request]] = deque()
        self._sent: dict[int, _Request] = {}
        self._heard_at = 0
        self._wait_ns = SILENCE_NS

    def deadline(self) -> int:
        """Return the time in ns at which to repeat requests to a silent server."""
        return self._heard_at + self._wait_ns if self._sent else NEVER

    def ask(self, now: int, operation: Operation) -> tuple[int, list[Effect]]:
        """Request `operation`. Return its sequence, which `FileAnswered` will have."""
        sequence, self._next = self._next, self._next + 1
        self._waiting.append((sequence, _Request(operation)))
        self._send_waiting(now)
        return sequence, self.flush()

    def forget(self, sequence: int) -> None:
        """Ignore the answer to that request."""
        self._sent.pop(sequence, None)
        self._waiting = deque(pair for pair in self._waiting if pair[0] != sequence)

    def on_reply(self, now: int, reply: FileReply) -> list[Effect]:
        """Take in an answer."""
        self.is_answered = True
        gap_ns, self._heard_at = now - self._heard_at, now
        if reply.boot > self._boot:
            self.restarts += self._boot != 0
            self._boot = reply.boot
        if reply.sequence == PROBE_SEQUENCE and self._is_probing:
            self._is_probing = False
            for request in self._list_unanswered():
                self._send(self.server, request)
            self._send_waiting(now)
            return self.flush()
        call = self._sent.get(reply.sequence)
        if call is None:  # answered before
            return []
        self._wait_ns = max(SILENCE_NS, PATIENCE * gap_ns)
        if reply.error == RESTARTED:
            if call.boot < self._boot:  # else this is about an earlier try
                call.is_retry = call.is_retry or call.boot != 0
                self._send_call(reply.sequence, call)
        else:
            del self._sent[reply.sequence]
            error = "" if call.is_retry and is_done_already(call.operation, reply.error) else reply.error
            answer = error, reply.result, Endpoint(reply.files), call.is_retry
            self._out.append(Emit(FileAnswered(reply.sequence, *answer)))
            self._send_waiting(now)
        return self.flush()

    def on_progress(self, now: int) -> None:
        """Keep waiting: a request or reply is in transit."""
        self._heard_at = self.progress_at = now
        self._wait_ns = max(self._wait_ns, limits.BULK_STALL_NS)

    def on_tick(self, now: int) -> list[Effect]:
        """Repeat requests to a silent server over a new connection, as they would queue up in the old one."""
        if now >= self.deadline():
            self._heard_at, self._wait_ns = now, min(2 * self._wait_ns, max(self._wait_ns, SILENCE_NS_MAX))
            self._out.append(HangUp(self.server))
            self._repeat_unanswered()
        return self.flush()

    def on_dialled(self, now: int) -> list[Effect]:
        """Repeat the requests that were lost because the server could not be dialled."""
        self._heard_at = now
        self._repeat_unanswered()
        return self.flush()

    def _repeat_unanswered(self) -> None:
        requests = self._list_unanswered()
        self._is_probing = any(len(codec.encode(request)) > limits.BULK_BYTES_MIN for request in requests)
        if self._is_probing:
            requests = [FileRequest(self.client, PROBE_SEQUENCE, 0, Lookup(b""), has_bulk_lane=True)]
        for request in requests:
            self._send(self.server, request)

    def _list_unanswered(self) -> list[FileRequest]:
        return [
            FileRequest(self.client, sequence, call.boot, call.operation, has_bulk_lane=True)
            for sequence, call in self._sent.items()
        ]

    def _send_waiting(self, now: int) -> None:
        """Send waiting requests while few are in flight. Mutations wait if an older one is too far behind."""
        if not self._sent:
            self._heard_at, self._is_probing = now, False
        while self._waiting and not self._is_probing:
            sequence, call = self._waiting[0]
            if len(self._sent) >= limit_in_flight(call.operation):
                break
            oldest = next(iter(self._sent), sequence)
            if sequence - oldest >= MUTATIONS_KEPT and isinstance(call.operation, Mutation):
                break
            self._waiting.popleft()
            self._sent[sequence] = call
            self._send_call(sequence, call)

    def _send_call(self, sequence: int, call: _Request) -> None:
        call.boot = self._boot if isinstance(call.operation, Mutation) else 0
        self._send(
            self.server, FileRequest(self.client, sequence, call.boot, call.operation, has_bulk_lane=True)
        )
