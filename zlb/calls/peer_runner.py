"""Runs batches of calls on peers that let us: what `TaskProcesses` is for this machine, for a grid."""

from __future__ import annotations

import logging
import random
import threading
import time
from itertools import count
from pathlib import Path
from typing import NamedTuple

import msgspec
import zmq

from zlb.calls.call_batch import Batch, BatchEnd, Died, NotRun, Returned
from zlb.calls.call_queue import NextBatch, OnOutput
from zlb.calls.function_runs import PYTHON
from zlb.calls.own_modules import pack_own_modules
from zlb.core.errors import NobodyAnswers
from zlb.core.events import Event, FunctionsAnswered, NeighbourLost, NeighbourRefused, TaskEnded
from zlb.core.grid_errors import Refused, Unreachable
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import MS, TASK_DATA_BYTES_MAX
from zlb.core.work import SearchRange, Task
from zlb.drivers.random_names import draw_node_id
from zlb.drivers.reactor import Reactor, ReactorThread
from zlb.membership.grid_membership import open_bus
from zlb.membership.signing_key import own_key
from zlb.nodes.function_submitter import LOST, FunctionSubmitter
from zlb.protocols.balancing.task_queue import CANCELLED
from zlb.wire.function_messages import (
    KERNEL,
    CallsEnded,
    ProcessDied,
    PythonCalls,
    SignedCalls,
    name_data,
    write_manifest,
)

CONNECT_S = 5.0
"""How long the first call waits for a peer that runs functions."""
UNNAMED_S = 1.0
"""The same, if the user has not named the grid: this machine can do it, too."""
ALONE_S = 30
"""So long after the last peer was lost, calls wait for one to come back."""
REFUSED_S = 0.5
"""So long after a peer has refused, others may still agree."""
INLINE_BYTES_MAX = 64 * 1024
"""Longer functions and arguments do not travel with their task: peers that lack them fetch them."""
COST_NS = 100 * MS
"""What a batch is taken for: peers learn what it really takes."""

_pack = msgspec.msgpack.Encoder().encode
_read_end = msgspec.msgpack.Decoder(CallsEnded).decode


class _Given(NamedTuple):
    """A batch that a peer has, and what travels apart from it, with its manifests."""

    batch: Batch
    data: list[tuple[bytes, bytes]]


class PeerRunner:
    """Gives batches to the peers at `endpoints`, and to those that these know, signed with the key in `state_dir`.

    Raise `Unreachable` if none answers within `patience_s`, `Refused` if none runs our functions.
    """

    def __init__(
        self,
        endpoints: tuple[Endpoint, ...],
        state_dir: Path,
        feed: NextBatch,
        on_output: OnOutput,
        patience_s: float = CONNECT_S,
    ) -> None:
        self._endpoints, self._feed, self._on_output = endpoints, feed, on_output
        self._key = own_key(state_dir)
        self._lock = threading.RLock()
        self._answered = threading.Condition(self._lock)
        self._slots: dict[NodeId, int] = {}
        self._refusals: list[str] = []
        self._has_warned = False
        """Whether our user knows that some peers refuse while others agree."""
        self._given: dict[str, _Given] = {}
        self._long = 0
        """Batches given that may take long."""
        self._numbers = count(1)
        self._closing = False
        bus = open_bus(draw_node_id("g"), zmq.Context.instance(), endpoints, state_dir=state_dir)
        self._name = me = bus.me
        self._node = FunctionSubmitter(
            me, time.time_ns(), endpoints, self._key.public, PYTHON, random.Random()
        )
        self._thread = ReactorThread(Reactor(self._node, bus, self._on_event), "zlb-grid")
        try:
            self._wait_for_peer(patience_s)
        except BaseException:
            self.close()
            raise

    @property
    def slots(self) -> int:
        """How many batches run at once."""
        return sum(self._slots.values())

    def kick(self) -> None:
        """Take from the feed a batch for each slot, and one more that waits there."""
        with self._lock:
            while not self._closing:
                room = self.slots - len(self._given)
                may_wait = (
                    room > -self.slots and not self._long
                )  # else it could be stuck while others are idle
                batch = self._feed(room <= 0) if room > 0 or may_wait else None
                if batch is None:
                    return
                self._give(batch)

    def stop(self, batch: Batch) -> None:
        """Interrupt a batch. `Batch.end` is called all the same."""
        with self._lock:
            for name, given in self._given.items():
                if given.batch is batch:
                    self._thread.reactor.call(lambda now, name=name: self._node.cancel(now, name))  # type: ignore[misc]

    def close(self, kill: bool = False) -> None:
        """Leave the peers, which end what still runs."""
        self._closing = True
        if self._thread.is_current:
            self._thread.reactor.stop()
        else:
            self._thread.join()

    def _wait_for_peer(self, patience_s: float) -> None:
        deadline = time.monotonic() + patience_s
        relayed_by = deadline + 2 * CONNECT_S
        with self._answered:
            while not self._slots:
                if self._node.neighbours.awaits_relayed and time.monotonic() < relayed_by:
                    self._answered.wait(REFUSED_S)
                    deadline = max(deadline, time.monotonic() + REFUSED_S)
                    continue
                left = deadline - time.monotonic()
                if left <= 0 or self._thread.failure is not None:
                    break
                known = len(self._refusals)
                self._answered.wait(min(left, REFUSED_S) if known else left)
                if known and len(self._refusals) == known:
                    break
            if self._slots:
                return
        if self._refusals:
            raise Refused(self._refusals[-1])
        raise Unreachable(str(NobodyAnswers("peer", self._endpoints)))

    def _give(self, batch: Batch) -> None:
        """Sign a batch and have a peer run it."""
        large = [part for part in (batch.function, batch.calls) if len(part) > INLINE_BYTES_MAX]
        modules = pack_own_modules(batch.function)
        apart = [*large, *batch.buffers, *([modules] if modules else ())]
        if (size := max(map(len, apart), default=0)) > TASK_DATA_BYTES_MAX:
            why = f"an argument takes {size:,} bytes, at most {TASK_DATA_BYTES_MAX:,} can be sent"
            batch.end(NotRun(why))
            return
        data = [(self._find_manifest(part), part) for part in apart]
        function, arguments = (None if part in large else part for part in (batch.function, batch.calls))
        names = tuple(name_data(manifest) for manifest, _ in data)
        calls = _pack(PythonCalls(function, arguments, batch.memory, batch.timeout_ns, names, bool(modules)))
        params = _pack(SignedCalls(self._key.public, self._key.sign(calls), calls))
        name = f"{self._name}/{next(self._numbers)}"
        self._given[name] = _Given(batch, data)
        self._long += not batch.is_short
        task = Task(name, SearchRange(KERNEL, params, 0, 1, 1), COST_NS, stays=True)
        self._thread.reactor.call(lambda now: self._node.submit(now, task, dict(data)))

    def _find_manifest(self, part: bytes) -> bytes:
        """Return the manifest of data that comes with many calls; it is hashed once."""
        known = (manifest for given in self._given.values() for manifest, one in given.data if one is part)
        return next(known, None) or write_manifest(part)

    def _on_event(self, event: Event) -> None:
        match event:
            case FunctionsAnswered(node, slots, why):
                with self._answered:
                    if slots:
                        self._slots[node] = slots
                    else:
                        self._refusals.append(f"{node}: {why}")
                    if self._slots and self._refusals and not self._has_warned:
                        self._has_warned = True
                        logging.getLogger("zlb").warning("no functions run on %s", self._refusals[0])
                    self._answered.notify_all()
                self.kick()
            case NeighbourLost(node) if self._slots.pop(node, 0) and not self._slots:
                alarm = threading.Timer(ALONE_S, self._give_up)
                alarm.daemon = True
                alarm.start()
            case NeighbourRefused(where, _, detail):
                with self._answered:
                    self._refusals.append(f"{where} refused: {detail}")
                    self._answered.notify_all()
            case TaskEnded():
                self._on_ended(event)

    def _give_up(self) -> None:
        """Fail all calls if there is still no peer that could run them."""
        while not self._slots and not self._closing:
            with self._lock:
                batch = self._feed(False)
            if batch is None:
                return
            batch.end(NotRun(f"all peers have been gone for {ALONE_S} s"))

    def _on_ended(self, event: TaskEnded) -> None:
        with self._lock:
            batch = self._given.pop(event.task).batch
            self._long -= not batch.is_short
        batch.where = event.worker
        end = self._read(event, batch)
        if batch.output:
            self._on_output(1, bytes(batch.output))
        batch.end(end)
        self.kick()

    def _read(self, event: TaskEnded, batch: Batch) -> BatchEnd:
        """Return how a batch ended, and note what it printed."""
        if event.error == CANCELLED:
            return Returned(b"", 0, interrupted=True)
        if event.error == LOST:
            return Died("the loss of its peer", 0, guilty=True, memory_bytes=0)
        if event.error:
            return NotRun(f"{event.worker}: {event.error}")
        end = _read_end(event.value)
        batch.output += end.output
        batch.expired = end.expired
        if isinstance(end, ProcessDied):
            return Died(end.how, end.peak_bytes, guilty=True, memory_bytes=end.memory_bytes)
        return Returned(event.data or end.results, event.busy_ns, end.interrupted)
