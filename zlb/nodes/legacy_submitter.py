"""Sends Python calls to peers of release 0.1.0, as tasks of the balancer. `call_submitter.py` builds on it."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterable, Mapping
from types import MappingProxyType

from zlb.core.config import WIDE_LINKS, BalancingConfig
from zlb.core.effects import Effect
from zlb.core.events import DataFetched, Event, FunctionsAnswered, NeighbourLost, NeighbourUp, TaskEnded
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import INTEGERS_MAX, MS
from zlb.core.message import Message
from zlb.core.timers import NEVER
from zlb.core.work import Task
from zlb.nodes.linked_node import LinkedNode
from zlb.protocols.balancing.policy import Policy, Position
from zlb.protocols.balancing.task_data import TaskData
from zlb.protocols.balancing.task_queue import CANCELLED, TaskQueue
from zlb.protocols.membership.links import Links
from zlb.wire.function_messages import (
    DataAsk,
    DataHeld,
    DataPiece,
    DataRequest,
    FunctionsAnswer,
    FunctionsAsk,
    find_result_data,
    name_data,
)
from zlb.wire.messages import JobAdvert, LoadUpdate

ASK_AGAIN_NS = 500 * MS
"""Before a peer that has not answered is asked again whether it runs functions."""
NO_DATA: Mapping[bytes, bytes] = MappingProxyType({})
LOST = "lost"
"""The error of a task whose peer is gone: it may have run, or not."""


class LegacySubmitter(LinkedNode):
    """Links with the peers at `endpoints` and those they name, and gives tasks to those that run functions of `key`.

    `python` is the version that these are written for. Each task gets one `TaskEnded`; if its peer is lost, with the
    error `LOST`: its submitter knows whether it may run twice.
    """

    def __init__(
        self,
        me: NodeId,
        incarnation: int,
        endpoints: Iterable[Endpoint],
        key: bytes,
        python: str,
        rng: random.Random,
    ) -> None:
        super().__init__()
        self.slots: dict[NodeId, int] = {}
        """The slots of each peer that runs our functions."""
        self.neighbours = Links(me, incarnation, "", "", endpoints, WIDE_LINKS, rng, explore=True)
        config = BalancingConfig(suspect_ns=NEVER)  # what may have run is only given up with the link
        self.queue = TaskQueue(me, 0, Policy(self._choose), config, iter(()), rng)
        self._ask = FunctionsAsk(key, python)
        self._lost: set[str] = set()
        self._data = TaskData(rng, self.neighbours.is_linked, keep_ns=NEVER, bytes_max=INTEGERS_MAX)
        self.parts = (self.queue, self._data)
        self._needs: dict[str, tuple[bytes, ...]] = {}
        """Data that a task has come with."""
        self._users: Counter[bytes] = Counter()
        """The number of tasks that need each data."""
        self._incomplete: dict[bytes, list[TaskEnded]] = {}
        """Tasks whose results are on their way, by the hash of these."""

    def submit(self, now: int, task: Task, data: Mapping[bytes, bytes] = NO_DATA) -> list[Effect]:
        """Give a task to the peer with the most free slots. `data`: the manifests of the data that it needs."""
        for manifest, content in data.items():
            self._data.keep(now, manifest, content)
        if data:
            self._needs[task.id] = tuple(map(name_data, data))
            self._users.update(self._needs[task.id])
        self._absorb(now, self.queue.submit(now, [task]))
        return self.flush()

    def cancel(self, now: int, task: str) -> list[Effect]:
        """End a task, wherever it runs."""
        self._absorb(now, self.queue.cancel(now, [task]))
        return self.flush()

    def _choose(self, position: Position, cost_ns: int, rng: random.Random) -> int:
        """Return the peer that has the fewest tasks of ours for its slots; of several one at random. See `Route`."""
        names = sorted(self.slots)
        given = self.queue.count_given()
        least = min(given[name] / self.slots[name] for name in names)
        return rng.choice(
            [index for index, name in enumerate(names) if given[name] / self.slots[name] == least]
        )

    def _on_timer(self, now: int, name: str) -> None:
        """Each timer is named after a peer that has not answered yet."""
        self._ask_node(now, NodeId(name))

    def _ask_node(self, now: int, node: NodeId) -> None:
        self.timers.set(node, now + ASK_AGAIN_NS)
        self._send(node, self._ask)

    def _on_linked(self, now: int, src: NodeId, message: Message) -> None:
        match message:
            case FunctionsAnswer(slots, why):
                self.timers.cancel(src)
                if slots:
                    self.slots[src] = slots
                    self._absorb(now, self.queue.on_load(now, src, 0))
                self._emit(FunctionsAnswered(src, slots, why))
            case LoadUpdate() | JobAdvert():
                pass
            case DataRequest() | DataPiece() | DataAsk() | DataHeld():
                self._absorb(now, self._data.on_message(now, src, message) or [])
            case _ if src not in self.slots:  # a result from somebody else would be unpickled, too
                pass
            case _:
                effects = self.queue.on_message(now, src, message)
                self._absorb(now, effects or [])

    def _intercept(self, now: int, event: Event) -> bool:
        if isinstance(event, TaskEnded):
            self._on_ended(now, event)
        return isinstance(event, TaskEnded)

    def _on_event(self, now: int, event: Event) -> None:
        match event:
            case DataFetched(name, is_here, _, _):
                self._on_fetched(now, name, is_here)
            case NeighbourUp(node) if not self.neighbours.cluster_of(node):
                self._ask_node(now, node)
            case NeighbourLost(node):
                self._on_lost(now, node)

    def _on_ended(self, now: int, event: TaskEnded) -> None:
        """Report the end of a task, once its results are here."""
        for name in self._needs.pop(event.task, ()):
            self._users[name] -= 1
            if not self._users[name]:
                del self._users[name]
                self._data.drop(name)
        if event.task in self._lost:
            self._lost.discard(event.task)
            event = event._replace(error=LOST) if event.error == CANCELLED else event
        name = find_result_data(event.value) if event.value else b""
        if not name:
            self._emit(event)
            return
        self._incomplete.setdefault(name, []).append(event)
        if self._data.find(now, name) is None:
            self._absorb(now, self._data.fetch(now, name, event.worker))
        else:
            self._on_fetched(now, name, is_here=True)

    def _on_fetched(self, now: int, name: bytes, is_here: bool) -> None:
        data = self._data.find(now, name) or b""
        for event in self._incomplete.pop(name, []):
            self._emit(event._replace(data=data) if is_here else event._replace(error=LOST))
        if name not in self._users:
            self._data.drop(name)

    def _on_lost(self, now: int, node: NodeId) -> None:
        """End the tasks that the node had. They may have run, so they are not given to others."""
        self.timers.cancel(node)
        if self.slots.pop(node, 0):
            had = self.queue.list_given(node)
            self._lost.update(had)
            self._absorb(now, self.queue.cancel(now, had))
            self._absorb(now, self.queue.on_lost(now, node))
        self._absorb(now, self._data.on_lost(now, node))
