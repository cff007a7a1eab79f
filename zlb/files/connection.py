"""Sends requests to file servers in the calling thread, and waits for the answers."""

import errno
import os
import secrets
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from zlb.core.effects import Effect, Emit, HangUp, Send
from zlb.core.endpoints import is_local
from zlb.core.errors import ErrorCode
from zlb.core.events import FileAnswered
from zlb.core.files import Attributes, FileResult, Handle, Listing, Operation
from zlb.core.ids import Address, Endpoint, NodeId
from zlb.core.limits import FILE_CONNECTIONS_IDLE_MAX, MS, SECOND
from zlb.core.message import Message
from zlb.drivers.bus.bus import Bus
from zlb.drivers.system.directories import PEER_STATE_VARIABLE
from zlb.drivers.system.errors import os_error
from zlb.drivers.system.signals import limit_poll
from zlb.files.address import show_address
from zlb.files.unsynced_writes import UnsyncedWrites
from zlb.membership.connections import open_bus
from zlb.protocols.files.calls import FileCalls, limit_in_flight
from zlb.wire.file_messages import FileReply
from zlb.wire.messages import ErrorReply
from zlb.wire.transport_messages import TransferProgress

CONNECT_NS = 5 * SECOND
"""A server that has never answered is waited for this long."""
PATIENCE_NS = 120 * SECOND
"""How long to wait for a server that has answered before: it may be restarting."""
REDIAL_NS = 200 * MS
"""How often to try a server whose name has led nowhere. Once there is a socket, ZeroMQ reconnects by itself."""
LINK_ERRORS = {
    errno.ELOOP: "a symbolic link that the server does not follow: it follows those that stay "
    "inside its directory, and only for reading",
    errno.ENOLINK: "a symbolic link that is broken or circular",
}
"""What a server means by these errors."""


class NoFileServer(OSError):
    """No file server answers."""


class MaybeDone(BlockingIOError):
    """The file does not end there. The server was restarted since the request: it may have written the data before."""


class FileConnection:
    """The connections of one thread with file servers. All methods block, and raise `OSError` as system calls do.

    `server` is where names are looked up. Handles may belong to other servers, which it names. `answered` holds the
    servers that have answered any connection of the same client, and are therefore worth `patience_ns`.
    """

    def __init__(
        self,
        server: Endpoint,
        state_dir: Path,
        patience_ns: int = PATIENCE_NS,
        answered: set[Endpoint] | None = None,
        servers: dict[int, Endpoint] | None = None,
    ) -> None:
        self.server, self.patience_ns = server, patience_ns
        self._answered = set() if answered is None else answered
        self._lock = threading.RLock()
        """A file that is being written keeps its connection, even if another thread continues it."""
        self.requests = 0
        """The number of requests sent, for statistics."""
        self.restarts = 0
        """How many restarts of servers were noticed."""
        self.unsynced = weakref.WeakValueDictionary[tuple[int, int, int], UnsyncedWrites]()
        """For each file that has a `StableWriter`, by server, number and generation."""
        name = f"f-{secrets.token_hex(8)}"
        self._name = name
        self._problems: deque[str] = deque(maxlen=1)
        """The latest reason why the bus could not dial a server."""
        self._state_dir = state_dir
        self._open_bus()
        self._calls: dict[Endpoint, FileCalls] = {}
        self._servers = {} if servers is None else servers
        """Which endpoint serves the handles of a server. A client's connections share it, as they share handles."""
        self._answers: dict[tuple[Endpoint, int], FileAnswered] = {}
        self._unwanted: deque[tuple[Endpoint, int]] = deque()
        """Requests that were given up, by whatever thread."""

    def _open_bus(self) -> None:
        self._bus = open_bus(
            NodeId(self._name), self._state_dir, (self.server,), on_problem=self._problems.append
        )
        # The threads of libraries never call `close`. At exit, an open file may still need the bus.
        self._close_bus = weakref.finalize(self, _close_unless_forked, self._bus, os.getpid())
        self._close_bus.atexit = False

    def close(self) -> None:
        """Close all connections. The next request dials again."""
        self._close_bus()

    def ask(self, operation: Operation, name: str | bytes | None = None) -> FileResult | None:
        """Have one operation performed, and return its result. `name` is for errors."""
        with self._lock:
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

    def _pipeline[T](
        self,
        operations: Iterable[Operation],
        finish: Callable[[Endpoint, int, str | bytes | None], T],
        name: str | bytes | None,
    ) -> Iterator[T]:
        started: deque[tuple[Endpoint, int]] = deque()

        def finish_oldest() -> T:
            with self._lock:
                return finish(*started.popleft(), name)

        try:
            for operation in operations:
                with self._lock:
                    started.append(self._start(operation))
                if len(started) >= (most := limit_in_flight(operation)):
                    while len(started) > most - most // 4:  # sent together, requests wake fewer threads
                        yield finish_oldest()
            while started:
                yield finish_oldest()
        finally:
            self._unwanted.extend(started)

    def _start(self, operation: Operation) -> tuple[Endpoint, int]:
        if not self._close_bus.alive:
            self._open_bus()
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
            self._look_up(endpoint)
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
                self.patience_ns if endpoint in self._answered else min(CONNECT_NS, self.patience_ns)
            ):
                calls.forget(sequence)
                raise self._give_up(self._explain_silence(endpoint))
            try:
                self._poll(now)
            except BaseException:  # A refused request must not be repeated later, when it may be allowed.
                self._unwanted.append((endpoint, sequence))
                raise
        if answer.error:
            number = getattr(errno, answer.error, errno.EIO)
            kind = MaybeDone if number == errno.EAGAIN and answer.is_retry else OSError
            raise kind(number, LINK_ERRORS.get(number, os_error(number).strerror), name)
        if answer.files:
            for handle in _find_handles(answer.result):
                self._servers[handle.server] = answer.files
        return answer.result

    def _look_up(self, endpoint: Endpoint) -> None:
        """A directory server may refer us to its file server by a member's name."""
        keys = self._bus.keys
        if keys is None or keys.names is None:
            return
        try:
            keys.names.add(endpoint)
        except ValueError as error:
            raise NoFileServer(
                errno.EHOSTUNREACH, f"{self.server} names no valid file server: {error}"
            ) from None

    def _explain_silence(self, endpoint: Endpoint) -> NoFileServer:
        if self._problems and endpoint not in self._answered:
            return NoFileServer(
                errno.EHOSTUNREACH, f"cannot reach {show_address(endpoint)}: {self._problems[0]}"
            )
        if mismatch := self._bus.explain_silence(endpoint):
            return NoFileServer(errno.EPROTO, f"{endpoint} refused: {mismatch}")
        why = f"no file server answers at {show_address(endpoint)}: is zlb files serve running there?"
        names = self._bus.keys.names if self._bus.keys else None
        if names is not None and names.is_member(endpoint):
            why += " If so, that machine may have another name in the grid: use the URL that it has printed"
        if PEER_STATE_VARIABLE in os.environ and is_local(endpoint):
            why += " In a call on a peer, that address is the peer's own"
        return NoFileServer(errno.EHOSTUNREACH, why)

    def _give_up(self, error: NoFileServer) -> NoFileServer:
        """Close the bus, which has hung up, and which no thread polls from now on.

        A closed DEALER keeps redialling until its ZAP socket is polled or closed, and libzmq then aborts the process.
        """
        self.close()
        return error

    def _poll(self, now: int) -> None:
        if not self._close_bus.alive:  # another pipeline of this thread has given up
            self._open_bus()
        deadline = min((calls.deadline() for calls in self._calls.values()), default=now)
        wait_ms = max(0, min(deadline - now, REDIAL_NS)) // MS
        ready = self._bus.poller.poll(limit_poll(wait_ms))
        for socket, _ in ready:
            for src, message in self._bus.receive(socket):
                self._on_message(src, message)
        now = self._resume_bus()
        for calls in self._calls.values():
            if now >= calls.deadline():
                self._perform(calls.server, calls.on_tick(now))
            elif not ready and self._bus.redial(calls.server):
                self._perform(calls.server, calls.on_dialled(now))

    def _resume_bus(self) -> int:
        """Run the timers of the bus, and return the time."""
        now = time.monotonic_ns()
        for src, message in self._bus.resume(now):
            self._on_message(src, message)
        return now

    def _on_message(self, src: Address, message: Message) -> None:
        calls = self._calls.get(Endpoint(src))
        if isinstance(message, FileReply) and calls is not None:
            self._answered.add(calls.server)
            known_restarts = calls.restarts
            effects = calls.on_reply(time.monotonic_ns(), message)
            self.restarts += calls.restarts - known_restarts
            self._perform(calls.server, effects)
        elif isinstance(message, TransferProgress) and calls is not None:
            calls.on_progress(time.monotonic_ns())
        elif isinstance(message, ErrorReply):
            # a peer or a tracker, which wants a HELLO first
            is_other = message.code == ErrorCode.NOT_LINKED
            why = "is not a file server" if is_other else f"refused: {message.detail}"
            raise self._give_up(NoFileServer(errno.EPROTO, f"{src} {why}"))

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


class ThreadConnections:
    """The connections of one client in one process. Each thread borrows one until it ends.

    To Python, a thread of a C++ library such as pyarrow ends after every callback. Without reuse, each of its reads
    would dial the server again.
    """

    def __init__(
        self, server: Endpoint, state_dir: Path, patience_ns: int, servers: dict[int, Endpoint]
    ) -> None:
        self.process = os.getpid()
        self.servers = servers
        self._settings = server, state_dir, patience_ns
        self._answered: set[Endpoint] = set()
        self._idle: deque[FileConnection] = deque(maxlen=FILE_CONNECTIONS_IDLE_MAX)
        self._local = threading.local()

    def get(self) -> FileConnection:
        """Return the connection of this thread."""
        loan: _Loan | None = getattr(self._local, "loan", None)
        if loan is None:
            try:
                connection = self._idle.pop()
            except IndexError:
                connection = FileConnection(*self._settings, self._answered, self.servers)
            loan = self._local.loan = _Loan(connection, self._idle)
        return loan.connection

    def close(self) -> None:
        """Close the connection of this thread, and drop the idle ones."""
        loan: _Loan | None = vars(self._local).pop("loan", None)
        if loan is not None:
            loan.returns_to = None
            loan.connection.close()
        self._idle.clear()


@dataclass
class _Loan:
    """A connection in a thread's local storage, which Python clears when the thread ends."""

    connection: FileConnection
    returns_to: deque[FileConnection] | None

    def __del__(self) -> None:
        if self.returns_to is not None:
            self.returns_to.append(self.connection)


def _close_unless_forked(bus: Bus, owner: int) -> None:
    if os.getpid() == owner:
        bus.close()


def _find_handles(result: FileResult | None) -> list[Handle]:
    """Return the handle of the file that a result is about, if there is one."""
    if isinstance(result, Listing):
        return [entry.attributes.handle for entry in result.entries[:1]]
    return [result.handle] if isinstance(result, Attributes) else []
