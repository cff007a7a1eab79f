"""Simulates nodes in virtual time: gives them events, performs their effects, and lets them crash between any two.

Nodes run the same code as in production. The same seed gives the same run.
"""

import gc
import heapq
import random
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple

from zlb.core import ids
from zlb.core.effects import Effect, Emit, HangUp, Link, Multicast, Persist, Publish, Run, Send, Stop
from zlb.core.events import Event, Stopped
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import SECOND
from zlb.core.message import Message
from zlb.core.node import Node
from zlb.core.timers import NEVER
from zlb.core.work import Record
from zlb.nodes.linked_node import LinkedNode
from zlb.protocols.membership.permissions import OneAccount
from zlb.protocols.search.worker.states import Transitions
from zlb.sim.engine.cpu import Cpu
from zlb.sim.engine.disk import Disk
from zlb.sim.engine.faults import Faults, stream
from zlb.sim.engine.network import Network, SimulatedConnection
from zlb.sim.engine.protocol_thread import CONNECT_NS, GREETING_NS, ProtocolThread
from zlb.sim.engine.transcript import Transcript
from zlb.wire.messages import Hello, Welcome

Boot = Callable[[int, list[Record], random.Random], Node]
"""Makes a node from its incarnation, the records on its disk, and a generator of random numbers.

Unless it attaches other roles to the node, all machines belong to one account.
"""
Watch = Callable[[NodeId, Event], None]
"""Called with the events that nodes emit."""

Due = tuple[int, int, int]
"""A time, the number of a machine, and what it then does: `RUN`, the end of a run, which comes first, or `TICK`."""

CLOCK_ERRORS_NS = 0, 0, 0, 3600 * SECOND
"""How far a machine's clock may be behind when it starts, like that of a Raspberry Pi without a network."""
TRANSCRIPT_KEPT = 200
RUN, TICK = 0, 1


class Delivery(NamedTuple):
    """A message on its way. Publications have no connection."""

    src: NodeId
    message: Message
    connection: SimulatedConnection | None


class WorldObserver:
    """Is told of everything that happens in a world, to check or measure it. This one ignores it."""

    def on_message(self, machine: SimulatedMachine, src: NodeId, message: Message) -> None:
        """Handle a message that has arrived, before its node gets it."""

    def on_step(self, machine: SimulatedMachine, effects: list[Effect]) -> None:
        """Handle a step of a node, before any of its `effects` is performed."""

    def before_effect(self, machine: SimulatedMachine, effect: Effect) -> None:
        """Handle an effect that is performed next."""

    def after_step(self, machine: SimulatedMachine) -> None:
        """Handle the end of a step in which the machine did not crash. Some effects may still wait for its disk."""

    def on_sync_begun(self, machine: SimulatedMachine, records: list[Record]) -> None:
        """Handle the begin of a sync of `records`: all that were written since the sync before."""

    def on_sync_ended(self, machine: SimulatedMachine) -> None:
        """Handle the success of a sync. The effects that waited for it are performed next."""


@dataclass(slots=True)
class SimulatedMachine:
    """A machine that runs a node, and restarts it after a crash. `node` is None while it is down; `disk` survives."""

    name: NodeId
    boot: Boot
    make_cpu: Callable[[], Cpu]
    crashes: bool
    returns: bool
    disk: Disk
    held: list[Effect] = field(default_factory=list)
    """Effects that wait for a sync: the first `Persist` whose record is not durable, and all after it."""
    node: Node | None = None
    cpu: Cpu | None = None
    boots: int = 0
    incarnation: int = 0
    """The incarnation of the latest start."""
    listens: Callable[[int], Endpoint] | None = None
    """Returns the endpoint at which it listens after a given number of starts."""
    paused_until: int = 0
    stopped: bool = False
    number: int = 0
    """Its place in the order of machines. Of events at the same time, that of the lowest number comes first."""
    due: Due | None = None
    """The next tick or end of a run, if nothing happens before."""
    queued: Due | None = None
    """Its earliest entry in `World._due`, which is never later than `due`."""
    thread: ProtocolThread | None = None
    """None if its protocol code takes no time."""


class World:
    """Simulated machines and their network, in virtual time. There are no faults once `faults` is None."""

    def __init__(self, seed: int, faults: Faults | None, watch: Watch, coded_every: int = 1) -> None:
        Transitions.is_strict = True
        self.seed, self.faults, self.watch = seed, faults, watch
        self.observer = WorldObserver()
        self.counts: Counter[str] = Counter()
        """How often each kind of fault occurred."""
        self.now = 0
        self.machines: dict[NodeId, SimulatedMachine] = {}
        self.steps = 0
        """The number of events that nodes were given."""
        self.stopwatch: Callable[[], int] | None = None
        """Reads this process's CPU time in ns, to measure the steps of machines with a `thread`. Runs then differ."""
        self.transcript = Transcript(TRANSCRIPT_KEPT)
        self.network = Network(faults, stream(seed, "network"), self._deliver, coded_every, lambda: self.now)
        self._fault_rng = stream(seed, "faults")
        self._heap: list[tuple[int, int, NodeId, Callable[[SimulatedMachine], None] | Delivery]] = []
        self._count = 0
        self._numbered: list[SimulatedMachine] = []
        self._halted = False
        self._due: list[Due] = []
        """A heap of ticks and ends of runs. For each machine, only the entry `SimulatedMachine.queued` is valid.

        Almost every step changes a deadline. So entries are not updated before they come to the top of the heap.
        """

    def add(
        self,
        name: NodeId,
        boot: Boot,
        make_cpu: Callable[[], Cpu],
        listen: Endpoint | Callable[[int], Endpoint] | None = None,
        crashes: bool = True,
        returns: bool = True,
        syncs: bool = False,
        starts: bool = True,
    ) -> SimulatedMachine:
        """Add a machine, and start it unless `starts` is false.

        Without `syncs`, its records are durable at once. `listen` may be a function, for another endpoint at each
        start.
        """
        assert name not in self.machines, f"two machines called {name}"
        disk = Disk(stream(self.seed, f"disk/{name}")) if syncs else Disk()
        machine = SimulatedMachine(name, boot, make_cpu, crashes, returns, disk, number=len(self._numbered))
        self.machines[name] = machine
        self._numbered.append(machine)
        if callable(listen):
            machine.listens = listen
        elif listen is not None:
            self.network.listeners[listen] = name
        if starts:
            self.start(self.now, name)
        return machine

    def start(self, at: int, name: NodeId) -> None:
        """Start a machine at `at`, if it is down then."""
        self._schedule(at, name, self._start)

    def call(self, at: int, name: NodeId, step: Callable[[Any, int], list[Effect]]) -> None:
        """Call `step(node, now)` at `at`, if the node is running then, and perform the effects that it returns."""

        def act(machine: SimulatedMachine) -> None:
            if machine.node is not None:
                self._perform(machine, step(machine.node, self.now))

        self._schedule(at, name, act)

    def end_faults(self) -> None:
        """End all faults: no node crashes and no message is lost from now on. Nodes that are down start now."""
        self.faults = self.network.faults = None
        for machine in self.machines.values():
            machine.paused_until = 0
            if machine.node is None and machine.returns and not machine.stopped:
                self._schedule(self.now, machine.name, self._start)
            self._update_due(machine)

    def crash(self, machine: SimulatedMachine) -> None:
        """End the process of a machine, and close its sockets. While there are faults, it restarts after a while."""
        self.transcript.add(self.now, machine.name, "crash")
        self.counts["crashes"] += 1
        machine.node = machine.cpu = None
        machine.disk.crash(sum(isinstance(effect, Persist) for effect in machine.held))
        machine.held = []
        machine.due = None
        self.network.on_crash(machine.name)
        if machine.returns and self.faults is not None:
            delay = self._fault_rng.randint(1_000_000, self.faults.restart_ns_max)
            self._schedule(self.now + delay, machine.name, self._start)

    def run(self, until: int) -> None:
        """Simulate up to and including the time `until`, or until `halt` is called."""
        with pause_garbage_collection():
            self._run(until)

    def _run(self, until: int) -> None:
        self._halted = False
        for machine in self._numbered:
            self._update_due(machine)
        while not self._halted:
            due = self._find_first_due()
            at = self._heap[0][0] if self._heap else NEVER
            if due is not None and due[0] < at:  # ties go to messages, then to the machine that came first
                at = due[0]
            else:
                due = None
            if at > until or at >= NEVER:
                self.now = until
                return
            self.now = max(self.now, at)
            self._step(due)

    def _step(self, due: Due | None) -> None:
        """Perform `due`, or else the next event, and charge its machine for it."""
        steps, sent, stopwatch = self.steps, self.network.sent, self.stopwatch
        began = 0 if stopwatch is None else stopwatch()
        machine = self._perform_next_event() if due is None else self._perform_due(due)
        self._update_due(machine)
        if machine.thread is not None and self.steps > steps:
            measured_ns = None if stopwatch is None else stopwatch() - began
            machine.thread.add_step(self.now, self.network.sent - sent, measured_ns)

    def halt(self) -> None:
        """Let `run` return after this step. The next `run` continues from there."""
        self._halted = True

    # -- the next event

    def _update_due(self, machine: SimulatedMachine) -> None:
        """Update the next tick or end of a run of `machine`. Call this whenever its node or CPU may have changed."""
        node, cpu = machine.node, machine.cpu
        if node is None or cpu is None:
            machine.due = None
            return
        paused_until, number = machine.paused_until, machine.number
        deadline = node.deadline()
        if self.network.bandwidth is not None:
            deadline = min(deadline, self.network.bandwidth.deadline(machine.name))
        due = (max(deadline, paused_until), number, TICK)
        ended_at = cpu.next_at()
        if ended_at is not None:
            due = min(due, (max(ended_at, paused_until, self.now), number, RUN))
        machine.due = due
        if machine.queued is None or due < machine.queued:
            machine.queued = due
            heapq.heappush(self._due, due)

    def _find_first_due(self) -> Due | None:
        """Return the earliest tick or end of a run. Outdated entries of the heap are updated or removed on the way."""
        heap = self._due
        while heap:
            first = heap[0]
            machine = self._numbered[first[1]]
            if first == machine.queued:
                if first == machine.due:
                    return first
                machine.queued = machine.due
                if machine.due is not None:
                    heapq.heapreplace(heap, machine.due)
                    continue
            heapq.heappop(heap)
        return None

    def _perform_next_event(self) -> SimulatedMachine:
        at, _, name, act = heapq.heappop(self._heap)
        machine = self.machines[name]
        if machine.paused_until > at:
            self._schedule(machine.paused_until, name, act)
        elif not isinstance(act, Delivery):
            act(machine)
        elif machine.thread is None:
            self._arrive(machine, act)
        else:
            self._enqueue(machine, machine.thread, act)
        return machine

    def _enqueue(self, machine: SimulatedMachine, thread: ProtocolThread, delivery: Delivery) -> None:
        connection = delivery.connection
        handshake_ns = 0
        if thread.has_keys and connection is not None and isinstance(delivery.message, Hello | Welcome):
            handshake_ns = GREETING_NS
            if machine.name not in connection.greeted:
                if not connection.is_open:  # the dialler gave up before the keys were exchanged
                    return
                connection.greeted.add(machine.name)
                handshake_ns += CONNECT_NS
        starts_at = thread.enqueue(self.now, handshake_ns)
        self._schedule(starts_at, machine.name, partial(self._arrive, delivery=delivery))

    def _perform_due(self, due: Due) -> SimulatedMachine:
        _, number, what = due
        machine = self._numbered[number]
        heapq.heappop(self._due)
        machine.queued = None
        if what == RUN:
            self._finish(machine)
        else:
            self._tick(machine)
        return machine

    def _finish(self, machine: SimulatedMachine) -> None:
        assert machine.cpu is not None and machine.node is not None
        run_id, outcome = machine.cpu.finish(self.now)
        self._perform(machine, machine.node.on_done(self.now, run_id, outcome))

    def _tick(self, machine: SimulatedMachine) -> None:
        assert machine.node is not None
        bandwidth = self.network.bandwidth
        if bandwidth is not None and self.now >= bandwidth.deadline(machine.name):
            bandwidth.lanes_of(machine.name).on_tick(self.now)
        self._perform(machine, machine.node.on_tick(self.now))

    def _start(self, machine: SimulatedMachine) -> None:
        if machine.node is not None or machine.stopped:
            return
        machine.boots += 1
        rng = stream(self.seed, f"{machine.name}/{machine.boots}")
        if machine.listens is not None:
            self.network.listeners.pop(machine.listens(machine.boots - 1), None)
            self.network.listeners[machine.listens(machine.boots)] = machine.name
        clock = self.now - stream(self.seed, f"{machine.name}/{machine.boots}/clock").choice(CLOCK_ERRORS_NS)
        machine.incarnation = ids.next_incarnation(max(clock, 0), machine.incarnation)
        machine.cpu = machine.make_cpu()
        machine.node = machine.boot(machine.incarnation, machine.disk.read(), rng)
        if isinstance(machine.node, LinkedNode) and not machine.node.neighbours.is_attached:
            machine.node.attach(OneAccount())
        self.transcript.add(self.now, machine.name, "start")
        self._perform(machine, machine.node.on_start(self.now))

    def _deliver(
        self,
        delay: int,
        src: NodeId,
        receiver: NodeId,
        message: Message,
        connection: SimulatedConnection | None,
    ) -> None:
        self._schedule(self.now + delay, receiver, Delivery(src, message, connection))

    def _arrive(self, machine: SimulatedMachine, delivery: Delivery) -> None:
        src, message, connection = delivery
        if connection is not None:
            connection.in_flight -= 1
        if machine.node is None:
            return
        if self.network.bandwidth is not None and connection is not None:
            received = self.network.bandwidth.receive(machine.name, connection, message)
            if received is None:
                return
            message = received
        source = self.network.find_source(machine.name, src, message, connection)
        if source is not None:
            self.observer.on_message(machine, src, message)
            self._perform(machine, machine.node.on_message(self.now, source, message))

    def _schedule(self, at: int, name: NodeId, act: Callable[[SimulatedMachine], None] | Delivery) -> None:
        self._count += 1
        heapq.heappush(self._heap, (at, self._count, name, act))

    # -- effects

    def _perform(self, machine: SimulatedMachine, effects: list[Effect]) -> None:
        """Perform the effects of a step. They wait if earlier ones do."""
        self.steps += 1
        self.observer.on_step(machine, effects)
        if effects and not (
            self._hold_back(machine, effects) if machine.held else self._perform_in_order(machine, effects, 0)
        ):
            return
        self.observer.after_step(machine)
        if self.faults is not None and self._fault_rng.random() < self.faults.pause:
            self.counts["pauses"] += 1
            machine.paused_until = self.now + self._fault_rng.randint(0, self.faults.pause_ns_max)

    def _hold_back(self, machine: SimulatedMachine, effects: list[Effect]) -> bool:
        """Let effects wait for the current sync. Return False if the machine crashes."""
        machine.held += effects
        for _ in effects:
            if self._draw_crash(machine):
                self.crash(machine)
                return False
        return True

    def _perform_in_order(self, machine: SimulatedMachine, effects: list[Effect], durable: int) -> bool:
        """Perform effects in order, up to the first record that is not durable; then sync. Return False after a crash.

        The first `durable` records are durable already.
        """
        for number, effect in enumerate(effects):
            if self._draw_crash(machine):
                self.crash(machine)
                return False
            if isinstance(effect, Persist) and not machine.disk.needs_no_sync:
                if durable == 0:
                    self._sync(machine, effects[number:])
                    return True
                durable -= 1
            self.transcript.add(self.now, machine.name, effect)
            self.observer.before_effect(machine, effect)
            self._perform_effect(machine, effect)
            if machine.node is None:
                return False
        return True

    def _draw_crash(self, machine: SimulatedMachine) -> bool:
        return self.faults is not None and machine.crashes and self._fault_rng.random() < self.faults.crash

    def _sync(self, machine: SimulatedMachine, held: list[Effect]) -> None:
        """Begin to sync all records in `held`. These effects wait until that is done."""
        records = [effect.record for effect in held if isinstance(effect, Persist)]
        machine.held = held
        boots, ends_at = machine.boots, self.now + machine.disk.begin(records, self.faults)
        self.transcript.add(self.now, machine.name, f"sync {len(records)}")
        self.observer.on_sync_begun(machine, records)

        def end(machine: SimulatedMachine) -> None:
            if machine.node is not None and machine.boots == boots:
                self._end_sync(machine, len(records))

        self._schedule(ends_at, machine.name, end)
        if self.faults is not None and self.faults.sync_blocks:
            machine.paused_until = max(machine.paused_until, ends_at)

    def _end_sync(self, machine: SimulatedMachine, count: int) -> None:
        if not machine.disk.end(self.faults):
            self.crash(machine)  # it does not know what is on its disk
            return
        self.transcript.add(self.now, machine.name, "synced")
        self.observer.on_sync_ended(machine)
        held, machine.held = machine.held, []
        self._perform_in_order(machine, held, count)

    def _perform_effect(self, machine: SimulatedMachine, effect: Effect) -> None:
        cpu = machine.cpu
        assert cpu is not None
        match effect:
            case Send(to, message):
                self.network.send(machine.name, to, message)
            case Multicast(nodes, message):
                for node in nodes:
                    self.network.send(machine.name, node, message)
            case Publish(message):
                self.network.publish(machine.name, message)
            case Link():
                self.network.link(machine.name, *effect)
            case HangUp(who):
                self.network.hang_up(machine.name, who)
            case Persist(record):
                if machine.disk.needs_no_sync:
                    machine.disk.write(record)
            case Run(run_id, work):
                cpu.run(self.now, run_id, work)
            case Stop(run_id):
                cpu.stop(self.now, run_id)
            case Emit(event):
                self.watch(machine.name, event)
                if isinstance(event, Stopped):
                    self.network.on_crash(machine.name)
                    machine.node = machine.cpu = None
                    machine.stopped = True


@contextmanager
def pause_garbage_collection() -> Iterator[None]:
    """Switch Python's search for reference cycles off within the `with` block.

    With thousands of nodes it takes long, and finds nothing, as steps leave no cycles behind. Nodes that crash do:
    their memory is freed after the block.
    """
    was_on = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_on:
            gc.enable()
