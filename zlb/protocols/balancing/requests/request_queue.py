"""The task queue of a peer that also serves requests.

Requests and single tasks share the order of the queue, the slots, the load reports and the policy. This file has the
differences: a request is referred instead of given away, and nothing but its timeout stops it once it has started.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import cast

from zlb.core.capacity import Capacity
from zlb.core.config import BalancingConfig
from zlb.core.effects import Effect
from zlb.core.ids import NodeId, RunId
from zlb.core.limits import COUNT_MAX, LOAD_NS_MAX, MS, SECOND, TASK_HOPS_MAX
from zlb.core.message import Message
from zlb.core.work import Checker, Ending, Outcome, SearchRange, Served, Task
from zlb.protocols.balancing.policy import Move, Policy, Position
from zlb.protocols.balancing.requests.desk import OfferTerms, RequestDesk, Service
from zlb.protocols.balancing.requests.steal_hints import MOVE_NS, StealHints
from zlb.protocols.balancing.task_queue import TaskQueue
from zlb.protocols.balancing.task_table import PACE_GAIN, HeldTask
from zlb.wire.balancing_messages import TasksCancel, TasksDoneAck
from zlb.wire.request_messages import (
    RequestReply,
    RequestsAsk,
    RequestsDone,
    RequestsSent,
    RequestsWaiting,
    SentRequest,
    ServiceState,
)
from zlb.wire.status_messages import TaskStatus
from zlb.wire.transport_messages import TransferProgress

FIRST_COST_NS = 100 * MS
"""The estimated run time of a task until its first request has ended."""
LOCKED_OUT_NS = 10 * SECOND
"""The least load of a peer whose slots all run Python calls, which may take hours."""


@dataclass(slots=True)
class _TaskRecord:
    """The requests of one task that have ended here."""

    cost_ns: float = FIRST_COST_NS
    """A moving average of their run times."""
    done: int = 0
    failed: int = 0

    def add(self, served: Served) -> None:
        if served.ending is Ending.RETURNED:
            self.done += 1
        else:
            self.failed += 1
        gain = max(PACE_GAIN, 1 / (self.done + self.failed))
        self.cost_ns += gain * (served.busy_ns - self.cost_ns)


class RequestQueue(TaskQueue):
    """A `TaskQueue` that takes requests once `on_service` has reported workers for them.

    `takes_requests` returns whether a neighbour's release and role let it take part in requests.
    """

    def __init__(
        self,
        me: NodeId,
        incarnation: int,
        policy: Policy,
        run_ids: Iterator[int],
        rng: random.Random,
        checker: Checker,
        capacity: Capacity,
        takes_requests: Callable[[NodeId], bool],
        has_tasks: bool,
    ) -> None:
        super().__init__(me, capacity.slots, policy, BalancingConfig(), run_ids, rng, checker, capacity)
        self._capacity = capacity
        self._takes_requests = takes_requests
        self._has_tasks = has_tasks
        self._service = Service(ServiceState.IMPORTING if has_tasks else ServiceState.NONE)
        terms = OfferTerms(incarnation, capacity.labels, policy.move is not None)
        self._desk = RequestDesk(self, terms, rng, self.estimate_wait_ns)
        self._desk.announce(0, self._service)
        self._hints = StealHints(self)
        self._records: dict[str, _TaskRecord] = {}
        self._was_active = False

    @property
    def is_serving(self) -> bool:
        """Whether a request is running."""
        return bool(self._runs.requests)

    @property
    def drained(self) -> bool:
        """Whether no request is running, and all replies have arrived."""
        return not self.is_serving and self._desk.is_delivered

    @property
    def _is_free(self) -> bool:
        """Whether a new request would start at once."""
        if self._tasks.waiting or self._rests:
            return False
        return len(self._runs.requests) < self._service.workers and self._capacity.has_slot_soon()

    def check_activity(self) -> bool:
        """Return whether a request has arrived since the last call."""
        was_active, self._was_active = self._was_active, False
        return was_active

    def estimate_wait_ns(self, now: int) -> int:
        """On a peer with request workers, it is 0 exactly if a request would start at once."""
        if not self._service.workers or self._rests:
            return super().estimate_wait_ns(now)
        if self._is_free:
            return 0
        least_ns = LOCKED_OUT_NS if self._runs.is_locked_out else 1
        return max(least_ns, super().estimate_wait_ns(now))

    def list_status(self) -> tuple[TaskStatus, ...]:
        """Describe each task for dashboards."""
        if not self._service.tasks:
            return ()
        waiting = Counter(held.request.task for held in self._tasks.waiting.values() if held.request)
        running = Counter(sent.task for sent in self._runs.requests.values())
        rows = []
        for task in self._service.tasks:
            workers = self._service.workers if self._desk.is_offered(task) else 0
            queued = min(waiting[task] + self._desk.count_backlog(task), COUNT_MAX)
            record = self._records[task]
            rows.append(TaskStatus(task, workers, running[task], queued, record.done, record.failed))
        return tuple(rows)

    def deadline(self) -> int:
        at = min(super().deadline(), self._desk.deadline())
        if self._hints.is_active:
            return min(at, self._hints.deadline(self._is_free))
        return at

    # -- events

    def on_service(self, now: int, service: Service) -> list[Effect]:
        """Handle a change of the workers. The driver reports a worker's loss before the end of its run."""
        self._service = service
        for task in service.tasks:
            self._records.setdefault(task, _TaskRecord())
        self._update_offer(now)
        return self._end_step(now)

    def on_rest(self, now: int) -> list[Effect]:
        self._rests = True
        self._update_offer(now)
        return super().on_rest(now)

    def on_resume(self, now: int) -> list[Effect]:
        self._rests = False
        self._update_offer(now)
        return super().on_resume(now)

    def on_exit(self, now: int) -> list[Effect]:
        """Tell the clients that attempts which are still on their way will not start. The queue must be resting."""
        if self._has_tasks:
            self._desk.close(now, {held.source for held in self._tasks.held.values()})
        return self.flush()

    def on_lost(self, now: int, node: NodeId) -> list[Effect]:
        self._desk.on_lost(node)
        self._hints.forget(node)
        return super().on_lost(now, node)

    def on_progress(self, now: int, src: NodeId, progress: TransferProgress) -> None:
        if progress.kind is RequestsDone and src in self._desk:
            self._desk.on_progress(now, src)
        super().on_progress(now, src, progress)

    def on_message(self, now: int, src: NodeId, message: Message) -> list[Effect] | None:
        match message:
            case RequestsSent():
                self._was_active = True
                for sent in self._desk.on_sent(now, src, message):
                    self._take_request(now, src, sent)
                    self._start_waiting(now)  # so that the next one is routed by the true load
            case TasksDoneAck(numbers) if src in self._desk:
                self._desk.on_acknowledged(src, numbers)
            case TasksCancel(numbers) if src in self._desk:
                for number in numbers:
                    if held := self._tasks.waiting.get(_name_attempt(src, number)):
                        self._hand_back(now, held)
            case RequestsAsk():
                self._desk.on_ask(now, src, message)
            case RequestsWaiting(is_waiting):
                if self._steals:
                    self._hints.on_hint(src, is_waiting)
            case _:
                return super().on_message(now, src, message)
        return self._end_step(now)

    def on_done(self, now: int, run_id: RunId, outcome: Outcome) -> list[Effect] | None:
        if not isinstance(outcome, Served):
            return super().on_done(now, run_id, outcome)
        held = self._runs.end(now, run_id)
        assert held is not None and held.request is not None
        if outcome.ending is not Ending.HANDED_BACK:
            self._records[held.request.task].add(outcome)
        if self._tasks.held.get(held.task.id) is held:  # else its client has left
            busy_ns = min(outcome.busy_ns, LOAD_NS_MAX)
            self._reply(now, held, RequestReply(held.request.number, outcome.ending, outcome.value, busy_ns))
        return self._end_step(now)

    def _update_offer(self, now: int) -> None:
        service = self._service
        if self._rests and self._has_tasks:
            service = service._replace(state=ServiceState.RESTING)
        self._desk.announce(now, service)
        for held in list(self._tasks.waiting.values()):
            if held.request and not self._desk.is_offered(held.request.task):
                self._hand_back(now, held)

    # -- routing

    def _take_request(self, now: int, client: NodeId, sent: SentRequest) -> None:
        cost_ns = max(1, int(self._records[sent.task].cost_ns))
        to = self._choose_replica(now, sent, cost_ns)
        if to != self.me:
            self._view.note_referral(now, to, cost_ns)
        if to != self.me or not sent.params:
            referral = RequestReply(sent.number, Ending.HANDED_BACK, to=to, is_placed=to == self.me)
            self._desk.reply(now, client, referral)
        elif not self._tasks.has_room(sent):
            self._desk.reply(now, client, RequestReply(sent.number, Ending.OVERLOADED))
        else:
            # The table counts the bytes of `params`, and multiplies all costs by the pace of searches.
            search = SearchRange("", sent.params, 0, 1, 1)
            task = Task(_name_attempt(client, sent.number), search, int(cost_ns / self._runs.pace))
            self._tasks.wait(self._tasks.hold(task, client, sent.hops, sent))
            if self._steals:
                self._hints.on_queued(now, cast("tuple[NodeId, ...]", sent.others))

    def _choose_replica(self, now: int, sent: SentRequest, cost_ns: int) -> NodeId:
        """Let the policy choose among this peer and those of its neighbours that the client would use."""
        route = self.policy.route
        if route is None or sent.is_placed or sent.hops >= TASK_HOPS_MAX:
            return self.me
        own_ns = self.estimate_wait_ns(now)
        if self.policy.seeks_short_wait and own_ns <= MOVE_NS:
            return self.me
        names = sorted({self.me, *filter(self._may_give, map(NodeId, sent.others))})
        candidates = [self._view.see(now, name) for name in names]
        index = route(Position(candidates, names.index(self.me), sent.hops), cost_ns, self._rng)
        if self.policy.seeks_short_wait and own_ns <= candidates[index].wait_ns + MOVE_NS:
            return self.me
        self._view.note_turn(names[index])
        return names[index]

    # -- moving

    @property
    def _steals(self) -> bool:
        """Whether the policy lets peers ask for work."""
        return self.policy.move is not None and not self.policy.move.pushes

    def _has_request_for(self, node: NodeId) -> bool:
        return self._takes_requests(node) and any(
            held.request and node in held.request.others and held.hops < TASK_HOPS_MAX
            for held in self._tasks.waiting.values()
        )

    def _admits(self, now: int, node: NodeId, held: HeldTask) -> bool:
        """A busy thief gets no request: it might wait longer there, and would have used up a move."""
        if held.request is None:
            return super()._admits(now, node, held)
        if self._steals and self._view.reported_ns(node):
            return False
        return node in held.request.others

    def _give_waiting(self, now: int, move: Move, to: NodeId, offer: int) -> None:
        if self._has_tasks and self._steals and self._takes_requests(to) and not self._has_request_for(to):
            self._hints.refuse(to)
        super()._give_waiting(now, move, to, offer)

    def _give(self, now: int, held: HeldTask, to: NodeId, offer: int = 0, final: str = "") -> None:
        if held.request is None:
            super()._give(now, held, to, offer, final)
        else:
            self._view.note_referral(now, to, held.task.cost_ns)
            self._hand_back(now, held, to)

    def _hand_back(self, now: int, held: HeldTask, to: str = "") -> None:
        assert held.request is not None and held.run_id is None
        self._reply(now, held, RequestReply(held.request.number, Ending.HANDED_BACK, to=to, is_placed=True))

    def _reply(self, now: int, held: HeldTask, reply: RequestReply) -> None:
        assert held.source is not None
        self._tasks.forget(held)
        self._desk.reply(now, held.source, reply)

    # -- the end of a step

    def _may_start(self, held: HeldTask) -> bool:
        if held.request is None:
            return True
        return len(self._runs.requests) < self._service.workers and not self._desk.is_congested

    def _send_due(self, now: int) -> None:
        super()._send_due(now)
        self._desk.send_due(now)
        if not self._hints.is_active:
            return
        self._hints.tell_due(now, bool(self._tasks.waiting), self._has_request_for)
        if self._is_free and (victim := self._hints.choose_victim(now)):
            self._ask_for_work([victim], 0)


def _name_attempt(client: NodeId, number: int | str) -> str:
    """Return the id of an attempt in the table. The name of a single task has no space."""
    return f"{client} {number}"
