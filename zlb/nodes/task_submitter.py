"""The node of a submitter of single tasks. It gives them to peers, which share them, and collects the results."""

import random
from collections import Counter, deque
from collections.abc import Iterable, Sequence

from zlb.core import humanize
from zlb.core.config import QUIET_LINKS, BalancingConfig
from zlb.core.effects import Effect
from zlb.core.events import Event, LoadHeard, NeighbourLost, Notice, Stopped, TaskEnded
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import SECOND, TASKS_PER_MESSAGE_MAX, TASKS_WINDOW, TASKS_WINDOW_PER_SLOT
from zlb.core.message import Message
from zlb.core.timers import NEVER
from zlb.core.work import Checker, Task
from zlb.nodes.linked_node import LinkedNode
from zlb.protocols.balancing.policy_names import find_policy
from zlb.protocols.balancing.task_queue import TaskQueue
from zlb.protocols.membership.links import Links
from zlb.wire.messages import LoadUpdate

POLICY = "two-choices+trust"
QUIET_NS = 30 * SECOND
"""After this time without a result the user is told who has the tasks. It doubles each time, as tasks may be long."""


class TaskSubmitter(LinkedNode):
    """Has the peers at `endpoints` complete all `tasks`; then it stops.

    With `explore`, peers that these know get tasks from here, too. Without it they only get what others give them.
    Hits are checked by one hash each. It gives up if no peer answers within `connect_ns`.
    """

    def __init__(
        self,
        me: NodeId,
        incarnation: int,
        endpoints: Iterable[Endpoint],
        tasks: Sequence[Task],
        checker: Checker,
        rng: random.Random,
        connect_ns: int,
        explore: bool = True,
    ) -> None:
        super().__init__()
        self.neighbours = Links(me, incarnation, "", "", endpoints, QUIET_LINKS, rng, explore)
        self.queue = TaskQueue(me, 0, find_policy(POLICY), BalancingConfig(), iter(()), rng, checker)
        self.parts = (self.queue,)
        self._tasks = {task.id: task for task in tasks}
        """Tasks without a result, including the backlog."""
        self._backlog = deque(self._tasks.values())
        """Tasks that are not in the queue yet."""
        self._slots: Counter[NodeId] = Counter()
        self._connect_ns = connect_ns
        self._give_up_at = NEVER
        self._quiet_ns = QUIET_NS
        self._stopped = False

    def deadline(self) -> int:
        return min(super().deadline(), self._give_up_at)

    def on_start(self, now: int) -> list[Effect]:
        """Call the peers."""
        self._give_up_at = now + self._connect_ns
        self.timers.set("quiet", now + self._quiet_ns)
        self._absorb(now, self.neighbours.on_start(now))
        self._settle(now)
        return self.flush()

    def on_tick(self, now: int) -> list[Effect]:
        return self.on_stop(now) if now >= self._give_up_at else super().on_tick(now)

    def on_stop(self, now: int) -> list[Effect]:
        """Leave. Peers then drop the tasks."""
        self._tasks.clear()
        self._backlog.clear()
        self._settle(now)
        return self.flush()

    def _on_linked(self, now: int, src: NodeId, message: Message) -> None:
        if isinstance(message, LoadUpdate):
            if message.node == src and message.slots:
                self._slots[src] = message.slots
                self._give_up_at = NEVER
                self._absorb(now, self.queue.on_load(now, src, message.tasks_ns))
                self._emit(LoadHeard(src, message.load))
            elif message.node == src:
                self._absorb(now, self.queue.on_resting(now, src))
            return
        effects = self.queue.on_message(now, src, message)
        self._absorb(now, effects or [])

    def _on_timer(self, now: int, name: str) -> None:
        """A stuck kernel cannot be told from a long task, so it is only reported."""
        given = self.queue.count_given()
        if given:
            holders = ", ".join(f"{count} to {node}" for node, count in given.most_common(3))
            quiet = humanize.seconds(self._quiet_ns / SECOND)
            text = f"no result for {quiet}; open tasks were given: {holders}"
            self._emit(Notice(f"{text}. If a peer is stuck, stop it, and its tasks run elsewhere"))
        self._quiet_ns *= 2

    def _fill_window(self, now: int) -> None:
        """Move tasks from the backlog to the queue once there is room for a full message of them."""
        queued = len(self._tasks) - len(self._backlog)
        room = TASKS_WINDOW + TASKS_WINDOW_PER_SLOT * self._slots.total() - queued
        if room >= TASKS_PER_MESSAGE_MAX:
            batch = [self._backlog.popleft() for _ in range(min(room, len(self._backlog)))]
            self._absorb(now, self.queue.submit(now, batch))

    def _settle(self, now: int) -> None:
        if self._backlog:
            self._fill_window(now)
        if not self._tasks and not self._stopped:
            self._stopped = True
            self._give_up_at = NEVER
            self.timers.cancel("quiet")
            self._absorb(now, self.neighbours.on_stop(now))
            self._emit(Stopped())

    def _on_event(self, now: int, event: Event) -> None:
        if isinstance(event, TaskEnded):
            self._tasks.pop(event.task, None)
            self.timers.set("quiet", now + self._quiet_ns)
        elif isinstance(event, NeighbourLost):
            del self._slots[event.node]
            self._absorb(now, self.queue.on_lost(now, event.node))
