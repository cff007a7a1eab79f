"""Simulates a file server and clients with four kinds of caches, to measure how old the contents are that they read.

The server and the clients' requests are those of production (`nodes.file_server`, `protocols.files.calls`). Caches of
clients exist only here: real clients use those of the program that reads, such as pandas, or of the operating system.
"""

import random
from collections import defaultdict
from collections.abc import Generator
from dataclasses import dataclass, field
from enum import StrEnum
from functools import partial
from typing import NamedTuple

from zlb.core.effects import Effect, Emit, Run
from zlb.core.events import FileAnswered
from zlb.core.files import (
    Attributes,
    Content,
    GetAttributes,
    Handle,
    Operation,
    ReadFile,
    SyncFile,
    WriteFile,
)
from zlb.core.ids import Address, Endpoint, NodeId, RunId
from zlb.core.limits import MS, SECOND
from zlb.core.message import Message
from zlb.core.node import Core, Node
from zlb.core.work import Outcome
from zlb.nodes.file_server import FileServer
from zlb.protocols.files.calls import FileCalls
from zlb.sim.engine.cpu import Cpu
from zlb.sim.engine.file_disk import FileDisk, Writes
from zlb.sim.engine.world import World
from zlb.sim.scenarios.file_reads import FileHistory, FileRead
from zlb.wire.file_messages import FileReply, FileRequest

SERVER = NodeId("server")
WHERE = Endpoint("inproc://server")
READS = 10
"""How often an open file is read, every 0.1 s. A writer writes as often."""
PAUSE_NS = 100 * MS
THINK_NS = SECOND
"""The mean time between closing a file and opening the next."""
WRITERS = 0.1
"""The share of opened files that are written."""
LEASE_NS = 10 * SECOND
TTL_NS_MIN, TTL_NS_MAX = 3 * SECOND, 60 * SECOND
"""The limits of the time for which `Caching.TTL` trusts a copy: a tenth of the time since the file was changed. Linux
does the same with attributes of NFS files."""
DELAY_NS = MS // 2
"""The latency of each message."""
OUTAGE_NS = 5 * SECOND


class Caching(StrEnum):
    """How long a client uses its copy of a file without asking the server."""

    NONE = "none"
    """Never."""
    TTL = "ttl"
    """For some time after it has compared versions."""
    OPEN = "open"
    """Until the file is closed, if versions were equal when it was opened."""
    LEASE = "lease"
    """For 10 s. Meanwhile the server lets nobody write until this client has dropped its copy."""


class Recall(Message, frozen=True):
    """Asks a client to drop its copy of a file, as somebody wants to write it."""

    number: int


class Released(Message, frozen=True):
    """Tells the server that a client has dropped its copy of a file."""

    client: str
    number: int


class CachedCopy(NamedTuple):
    """A client's lease on its copy: the connection to the client, and when the lease ends."""

    src: Address
    until: int


class LeasingServer(FileServer):
    """A file server that grants a lease with each read (Gray and Cheriton 1989). A restart loses all leases."""

    def __init__(self, boot: int, started_at: int) -> None:
        super().__init__(boot)
        self._no_writes_before = started_at + LEASE_NS
        """The time until which clients may have leases from before a restart."""
        self._leases: defaultdict[int, dict[str, CachedCopy]] = defaultdict(dict)
        """The leases, by the number of the file and the name of the client."""
        self._held: dict[tuple[str, int], tuple[Address, FileRequest]] = {}
        """Writes that wait, and later requests for the same files; by client and sequence number."""
        self._writing: dict[RunId, int] = {}
        """The numbers of files that are being written. They cannot be read, as clients would cache the old content."""

    def deadline(self) -> int:
        """Return when the next write does not have to wait any more."""
        first: dict[int, FileRequest] = {}
        for _, request in self._held.values():
            first.setdefault(_get_number(request), request)
        ends = [
            self._find_end_of_leases(one)
            for number, one in first.items()
            if number not in self._writing.values()
        ]
        return min(ends, default=super().deadline())

    def on_tick(self, now: int) -> list[Effect]:
        """Perform the requests that waited for leases which have expired."""
        return self._retry_held(now)

    def on_message(self, now: int, src: Address, message: Message) -> list[Effect]:
        """Let a write wait until nobody else has a lease, and later requests for the same file until it is done."""
        if isinstance(message, Released):
            self._leases[message.number].pop(message.client, None)
            return self._retry_held(now)
        if not isinstance(message, FileRequest):
            return super().on_message(now, src, message)
        number, key = _get_number(message), (message.client, message.sequence)
        if key not in self._held and isinstance(message.operation, WriteFile):
            for client, lease in self._leases[number].items():
                if client != message.client:
                    self._send(lease.src, Recall(number))
        if self._must_hold(now, number, message):
            self._held[key] = src, message
            return self.flush()
        if isinstance(message.operation, ReadFile):
            self._leases[number][message.client] = CachedCopy(src, now + LEASE_NS)
        effects = super().on_message(now, src, message)
        for effect in effects:
            if isinstance(effect, Run) and isinstance(effect.work, WriteFile):
                self._writing[effect.run_id] = number
        return effects

    def _must_hold(self, now: int, number: int, message: FileRequest) -> bool:
        """Return whether a request waits for a write, for an earlier request, or for the leases on its file."""
        if number in self._writing.values():
            return True
        if any(number == _get_number(request) for _, request in self._held.values()):
            return True
        return isinstance(message.operation, WriteFile) and self._find_end_of_leases(message) > now

    def on_done(self, now: int, run_id: RunId, outcome: Outcome) -> list[Effect]:
        """Perform the requests that waited for this write."""
        effects = super().on_done(now, run_id, outcome)
        return effects if self._writing.pop(run_id, None) is None else effects + self._retry_held(now)

    def _find_end_of_leases(self, request: FileRequest) -> int:
        others = [
            lease.until
            for client, lease in self._leases[_get_number(request)].items()
            if client != request.client
        ]
        return max([self._no_writes_before, *others])

    def _retry_held(self, now: int) -> list[Effect]:
        held, self._held = self._held, {}
        return [effect for src, request in held.values() for effect in self.on_message(now, src, request)]


def _get_number(request: FileRequest) -> int:
    """Return the number of the file that a request is about."""
    operation = request.operation
    assert isinstance(operation, ReadFile | GetAttributes | WriteFile | SyncFile)
    return operation.handle.number


@dataclass(slots=True)
class Copy:
    """A file in a client's cache, which is used until `until` without asking the server."""

    version: int
    until: int


Step = int | Operation
"""What a client does next: wait for a number of ns, or perform an operation."""


class CachingClient(Core):
    """A client that opens one file after the other, and reads or writes it."""

    def __init__(self, name: str, rng: random.Random, scenario: FileCaches) -> None:
        super().__init__()
        self._rng, self._scenario = rng, scenario
        self._calls = FileCalls(name, WHERE)
        self._copies: dict[int, Copy] = {}
        self._recalled: set[int] = set()
        """Files whose lease was recalled since their last read began."""
        self._now = self._wakes_at = 0
        self._steps = self._open_files()
        self._asked = 0

    def deadline(self) -> int:
        """Return when the next step is due, or a request has to be repeated."""
        return min(self._wakes_at, self._calls.deadline()) if not self._asked else self._calls.deadline()

    def on_start(self, now: int) -> list[Effect]:
        """Take the first step."""
        return self._take_step(now, None)

    def on_tick(self, now: int) -> list[Effect]:
        """Take the next step after a pause."""
        out = self._calls.on_tick(now)
        return out + (self._take_step(now, None) if not self._asked and now >= self._wakes_at else [])

    def on_message(self, now: int, src: Address, message: Message) -> list[Effect]:
        """Handle an answer, or drop a copy."""
        if isinstance(message, Recall):
            self._copies.pop(message.number, None)
            self._recalled.add(message.number)
            self._send(WHERE, Released(self._calls.client, message.number))
            return self.flush()
        out: list[Effect] = []
        for effect in self._calls.on_reply(now, message) if isinstance(message, FileReply) else ():
            if isinstance(effect, Emit) and isinstance(effect.event, FileAnswered):
                assert not effect.event.error, effect.event.error
                self._asked = 0
                out += self._take_step(now, effect.event)
            else:
                out.append(effect)
        return out

    def on_done(self, now: int, run_id: RunId, outcome: Outcome) -> list[Effect]:
        """Do nothing: it has no runs."""
        return []

    def on_stop(self, now: int) -> list[Effect]:
        """Do nothing: it is never stopped."""
        return []

    def _take_step(self, now: int, answer: FileAnswered | None) -> list[Effect]:
        self._now = now
        step = self._steps.send(answer)
        if isinstance(step, int):
            self._wakes_at = now + step
            return []
        self._scenario.read_requests += isinstance(step, ReadFile | GetAttributes)
        self._asked, effects = self._calls.ask(now, step)
        return effects

    def _open_files(self) -> Generator[Step, FileAnswered | None]:
        while True:
            yield int(self._rng.expovariate(1 / THINK_NS))
            # Some files are opened much more often than others.
            number = int(self._scenario.files * self._rng.random() ** 3)
            if self._rng.random() < WRITERS:
                yield from self._write_file(number)
            else:
                yield from self._read_file(number)

    def _read_file(self, number: int) -> Generator[Step, FileAnswered | None]:
        caching, opened_at = self._scenario.caching, self._now
        if caching is Caching.OPEN and number in self._copies:
            yield from self._compare(number, opened_at)
        for _ in range(READS):
            began_at, copy = self._now, self._copies.get(number)
            if copy is not None and copy.until <= began_at and caching is Caching.TTL:
                yield from self._compare(number, began_at)
                copy = self._copies.get(number)
            if is_hit := copy is not None and (copy.until > began_at or caching is Caching.TTL):
                version = copy.version
            else:
                version = yield from self._fetch(number, began_at)
            self._scenario.history.reads.append(FileRead(number, version, opened_at, began_at))
            self._scenario.hits += is_hit
            self._scenario.read_ns.append(self._now - began_at)
            yield PAUSE_NS

    def _compare(self, number: int, asked_at: int) -> Generator[Step, FileAnswered | None]:
        """Ask for the current version, and drop the copy if it is outdated."""
        answer = yield GetAttributes(Handle(1, number, 1))
        assert answer is not None and isinstance(answer.result, Attributes)
        if answer.result.version != self._copies[number].version:
            del self._copies[number]
        else:
            self._copies[number].until = self._find_expiry(asked_at, answer.result.version)

    def _fetch(self, number: int, asked_at: int) -> Generator[Step, FileAnswered | None, int]:
        self._recalled.discard(number)
        answer = yield ReadFile(Handle(1, number, 1), 0, 8)
        assert answer is not None and isinstance(answer.result, Content)
        version = answer.result.version
        if self._scenario.caching is not Caching.NONE and number not in self._recalled:
            self._copies[number] = Copy(version, self._find_expiry(asked_at, version))
        return version

    def _find_expiry(self, asked_at: int, modified_at: int) -> int:
        match self._scenario.caching:
            case Caching.TTL:
                return asked_at + min(max((asked_at - modified_at) // 10, TTL_NS_MIN), TTL_NS_MAX)
            case Caching.LEASE:
                return asked_at + LEASE_NS
        return asked_at + 3600 * SECOND

    def _write_file(self, number: int) -> Generator[Step, FileAnswered | None]:
        """Write a file `READS` times, and close it."""
        scenario, handle, restarts = self._scenario, Handle(1, number, 1), self._calls.restarts
        waited_ns = 0
        for _ in range(READS):
            began_at, version = self._now, scenario.next_version(self._now)
            yield WriteFile(handle, 0, version.to_bytes(8))
            waited_ns += self._now - began_at
            if scenario.writes is not Writes.COMMIT:
                scenario.history.on_acknowledged(self._now, number, version)
            yield PAUSE_NS
        began_at = self._now
        while scenario.writes is Writes.COMMIT:
            yield SyncFile(handle)
            if restarts == self._calls.restarts:
                scenario.history.on_acknowledged(self._now, number, version)
                break
            restarts = self._calls.restarts
            yield WriteFile(handle, 0, version.to_bytes(8))
        scenario.write_ns.append(waited_ns + self._now - began_at)
        self._copies.pop(number, None)


@dataclass
class FileCaches:
    """A server with `files` files, of which `memory` fit its own cache, and its clients."""

    caching: Caching
    memory: int
    writes: Writes
    seed: int = 1
    clients: int = 20
    files: int = 100
    history: FileHistory = field(default_factory=FileHistory)
    hits: int = 0
    read_requests: int = 0
    """Requests that reads have caused: for content, or to revalidate a copy."""
    read_ns: list[int] = field(default_factory=list)
    """The time that each read took."""
    write_ns: list[int] = field(default_factory=list)
    """The time that all writes of an opened file took together."""
    world: World = field(init=False)
    _durable: dict[int, int] = field(default_factory=dict)
    _disk: FileDisk | None = None
    _version: int = 0

    def __post_init__(self) -> None:
        self.world = World(self.seed, None, lambda _node, _event: None, coded_every=1 << 62)
        self.world.network.get_latency_ns = lambda _src, _receiver: DELAY_NS
        self.world.add(SERVER, self._boot_server, self._make_disk, WHERE)
        for number in range(self.clients):
            self.world.add(NodeId(f"c{number}"), partial(self._boot_client, number), lambda: Cpu(1, 1.0, {}))

    def run(self, duration_ns: int) -> None:
        """Simulate that much time."""
        self.world.run(self.world.now + duration_ns)

    def fail_power(self) -> None:
        """Switch the server off for 5 s. It loses everything that is not on its disk."""
        assert self._disk is not None
        self._disk.flush(self.world.now)
        self.world.crash(self.world.machines[SERVER])
        for number in range(self.files):
            self.history.on_power_loss(number, self._durable.get(number, 0))
        self.world.start(self.world.now + OUTAGE_NS, SERVER)

    def next_version(self, now: int) -> int:
        """Return a new version: the time of the write, or one more than the last version."""
        self._version = max(self._version + 1, now)
        return self._version

    def _boot_client(self, number: int, _incarnation: int, _records: object, rng: random.Random) -> Node:
        return CachingClient(f"c{number}", rng, self)

    def _boot_server(self, incarnation: int, _records: object, _rng: object) -> FileServer:
        if self.caching is Caching.LEASE:
            return LeasingServer(incarnation, self.world.now or -LEASE_NS)
        return FileServer(incarnation)

    def _make_disk(self) -> Cpu:
        self._disk = FileDisk(self._durable, self.memory, self.writes, self.history.on_write)
        return self._disk
