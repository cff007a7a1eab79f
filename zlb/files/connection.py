"""Sends requests to file servers in the calling thread, and waits for the answers."""

from __future__ import annotations

import errno
import secrets
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TypeVar

from zlb.core.effects import Effect, Emit, HangUp, Send
from zlb.core.errors import ErrorCode
from zlb.core.events import FileAnswered
from zlb.core.files import Attributes, FileResult, Handle, Listing, Operation
from zlb.core.ids import Address, Endpoint, NodeId
from zlb.core.limits import MS, SECOND
from zlb.core.message import Message
from zlb.drivers.system.errors import os_error
from zlb.drivers.system.signals import limit_poll
from zlb.files.address import show_address
from zlb.membership.connections import open_bus
from zlb.protocols.files.calls import FileCalls, limit_in_flight
from zlb.wire.file_messages import FileReply
from zlb.wire.messages import ErrorReply
from zlb.wire.transport_messages import TransferProgress

T = TypeVar("T")
CONNECT_NS = 5 * SECOND
"""A server that has never answered is waited for this long."""
PATIENCE_NS = 120 * SECOND
"""How long to wait for a server that has answered before: it may be restarting."""


class NoFileServer(OSError):
    """No file server answers."""


class MaybeDone(BlockingIOError):
    """The file does not end there. The server was restarted since the request: it may have written the data before."""


class FileConnection:
    """The connections of one thread with file servers. All methods block, and raise `OSError` as system calls do.

    `server` is where names are looked up. Handles may belong to other servers, which it names.
    """

    def __init__(self, server: Endpoint, state_dir: Path, patience_ns: int = PATIENCE_NS) -> None:
        self.server, self.patience_ns = server, patience_ns
        self.requests = 0
        """The number of requests sent, for statistics."""
        name = f"f-{secrets.token_hex(8)}"
        self._name = name
        self._bus = open_bus(NodeId(name), state_dir, (server,))
        self._calls: dict[Endpoint, FileCalls] = {}
        self._servers: dict[int, Endpoint] = {}
        """Which endpoint serves the handles of a server."""
        self._answers: dict[tuple[Endpoint, int], FileAnswered] = {}
        self._unwanted: deque[tuple[Endpoint, int]] = deque()
        """Requests that were given up, by whatever thread."""

    @property
    def restarts(self) -> int:
        """How many restarts of servers were noticed."""
        return sum(calls.restarts for calls in self._calls.values())

    def close(self) -> None:
        """Close all connections."""
        self._bus.close()

    def ask(self, operation: Operation, name: str | bytes | None = None) -> FileResult | None:
        """Have one operation performed, and return its result. `name` is for errors."""
        endpoint, sequence = self._start(operation)
        return self._finish(endpoint, sequence, name)

    def ask_all(
        self, operations: Iterable[Operation], name: str | bytes | None = None
    ) -> Iterator[FileResult | None]:
        """Have several operations performed at the same time. Return their results in order."""
        return self._pipeline(operations, self._finish, name)

    def try_all(self, operations: Iterable[Operation]) -> Iterator[FileResult | OSError | None]:
        """Like `ask_all`, but yield the error of a failed operation and continue. Raises `NoFileServer`."""
        return self._pipeline(operations, self._try_finish, None)

    @contextmanager
    def impatient(self) -> Iterator[None]:
        """While entered, do not wait for a server to restart."""
        usual_ns, self.patience_ns = self.patience_ns, min(self.patience_ns, CONNECT_NS)
        try:
            yield
        finally:
            self.patience_ns = usual_ns

    def _try_finish(
        self, endpoint: Endpoint, sequence: int, name: str | bytes | None
    ) -> FileResult | OSError | None:
        try:
            return self._finish(endpoint, sequence, name)
        except NoFileServer:
            raise
        except OSError as error:
            return error

    def _pipeline(
        self,
        operations: Iterable[Operation],
        finish: Callable[[Endpoint, int, str | bytes | None], T],
        name: str | bytes | None,
    ) -> Iterator[T]:
        started: deque[tuple[Endpoint, int]] = deque()
        try:
            for operation in operations:
                started.append(self._start(operation))
                if len(started) >= (most := limit_in_flight(operation)):
                    while len(started) > most - most // 4:  # sent together, requests wake fewer threads
                        yield finish(*started.popleft(), name)
            while started:
                yield finish(*started.popleft(), name)
        finally:
            self._unwanted.extend(started)

    def _start(self, operation: Operation) -> tuple[Endpoint, int]:
        while self._unwanted:
            endpoint, sequence = self._unwanted.popleft()
            self._calls[endpoint].forget(sequence)
            self._answers.pop((endpoint, sequence), None)
        handle = getattr(operation, "handle", None)
        path = getattr(operation, "path", None)
        endpoint = self.server
        if isinstance(handle, Handle) and path is None:
            endpoint = self._servers.get(handle.server, self.server)
        calls = self._calls.get(endpoint)
        if calls is None:
            calls = self._calls[endpoint] = FileCalls(self._name, endpoint)
        # No thread serves an idle connection, so its certificate and revocations may be out of date.
        sequence, effects = calls.ask(self._resume_bus(), operation)
        self.requests += 1
        self._perform(endpoint, effects)
        return endpoint, sequence

    def _finish(self, endpoint: Endpoint, sequence: int, name: str | bytes | None) -> FileResult | None:
        began = time.monotonic_ns()
        calls = self._calls[endpoint]
        while (answer := self._answers.pop((endpoint, sequence), None)) is None:
            now = time.monotonic_ns()
            if now - max(began, calls.progress_at) >= (
                self.patience_ns if calls.is_answered else min(CONNECT_NS, self.patience_ns)
            ):
                calls.forget(sequence)
                if mismatch := self._bus.explain_silence(endpoint):
                    raise NoFileServer(errno.EPROTO, f"{endpoint} refused: {mismatch}")
                why = f"no file server answers at {show_address(endpoint)}: is zlb files serve running there?"
                raise NoFileServer(errno.EHOSTUNREACH, why)
            try:
                self._poll(now)
            except BaseException:  # A refused request must not be repeated later, when it may be allowed.
                self._unwanted.append((endpoint, sequence))
                raise
        if answer.error:
            number = getattr(errno, answer.error, errno.EIO)
            kind = MaybeDone if number == errno.EAGAIN and answer.is_retry else OSError
            raise kind(number, os_error(number).strerror, name)
        if answer.files:
            for handle in _find_handles(answer.result):
                self._servers[handle.server] = answer.files
        return answer.result

    def _poll(self, now: int) -> None:
        deadline = min((calls.deadline() for calls in self._calls.values()), default=now)
        wait_ms = max(0, min(deadline - now, SECOND)) // MS
        for socket, _ in self._bus.poller.poll(limit_poll(wait_ms)):
            for src, message in self._bus.receive(socket):
                self._on_message(src, message)
        now = self._resume_bus()
        for calls in self._calls.values():
            if now >= calls.deadline():
                self._perform(calls.server, calls.on_tick(now))

    def _resume_bus(self) -> int:
        """Run the timers of the bus, and return the time."""
        now = time.monotonic_ns()
        for src, message in self._bus.resume(now):
            self._on_message(src, message)
        return now

    def _on_message(self, src: Address, message: Message) -> None:
        calls = self._calls.get(Endpoint(src))
        if isinstance(message, FileReply) and calls is not None:
            self._perform(calls.server, calls.on_reply(time.monotonic_ns(), message))
        elif isinstance(message, TransferProgress) and calls is not None:
            calls.on_progress(time.monotonic_ns())
        elif isinstance(message, ErrorReply):
            # a peer or a tracker, which wants a HELLO first
            is_other = message.code == ErrorCode.NOT_LINKED
            why = "is not a file server" if is_other else f"refused: {message.detail}"
            raise NoFileServer(errno.EPROTO, f"{src} {why}")

    def _perform(self, endpoint: Endpoint, effects: list[Effect]) -> None:
        for effect in effects:
            if type(effect) is Send:  # most are, and a match takes longer
                self._bus.send(effect.to, effect.message)
                continue
            match effect:
                case HangUp(who):
                    self._bus.hang_up(who)
                case Emit(FileAnswered() as answered):
                    self._answers[endpoint, answered.sequence] = answered


def _find_handles(result: FileResult | None) -> list[Handle]:
    """Return the handle of the file that a result is about, if there is one."""
    if isinstance(result, Listing):
        return [entry.attributes.handle for entry in result.entries[:1]]
    return [result.handle] if isinstance(result, Attributes) else []
