"""The task queue of a peer that also serves requests.

Requests and single tasks share the order of the queue, the slots, the load reports and the policy. This file has the
differences: a request is referred instead of given away, it may share its run with others, and nothing but its
timeout stops it once it has started.
"""

import random
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import cast

from zlb.core.capacity import Capacity
from zlb.core.config import BalancingConfig
from zlb.core.effects import Effect
from zlb.core.events import Notice, ServingChanged
from zlb.core.humanize import escape_controls
from zlb.core.ids import NodeId, RunId
from zlb.core.limits import COUNT_MAX, LOAD_NS_MAX, MS, SECOND, TASK_HOPS_MAX
from zlb.core.message import Message
from zlb.core.timers import NEVER
from zlb.core.work import Checker, Ending, Outcome, Served
from zlb.protocols.balancing.held_work import HeldRequest, HeldTask, HeldWork
from zlb.protocols.balancing.policy import Move, Policy, Position
from zlb.protocols.balancing.requests.batches import find_kind
from zlb.protocols.balancing.requests.desk import OfferTerms, RequestDesk, is_too_late
from zlb.protocols.balancing.requests.steal_hints import MOVE_NS, StealHints
from zlb.protocols.balancing.requests.worker_roster import Exited, Imported, WorkerRoster
from zlb.protocols.balancing.task_queue import TaskQueue
from zlb.protocols.balancing.task_table import PACE_GAIN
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
STANDSTILL_NS = 10 * SECOND
"""If requests wait and none starts for this long, the peer's log says why."""


@dataclass(slots=True)
class _TaskRecord:
    """One task's batch size, and its runs that have ended here."""

    batch: int = 1
    run_ns: float = FIRST_COST_NS
    """A moving average of their durations."""
    runs: int = 0
    done: int = 0
    failed: int = 0
    """These two count requests."""

    def add(self, served: Served) -> None:
        for ending, _ in served.answers:
            if ending is Ending.RETURNED:
                self.done += 1
            elif ending is Ending.HANDED_BACK:
                return
            else:
                self.failed += 1
        self.runs += 1
        gain = max(PACE_GAIN, 1 / self.runs)
        self.run_ns += gain * (served.busy_ns - self.run_ns)


class RequestQueue(TaskQueue):
    """A `TaskQueue` that takes requests once a worker has imported their tasks.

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
        self._workers = WorkerRoster(self, capacity.slots if has_tasks else 0)
        terms = OfferTerms(incarnation, capacity.labels, policy.move is not None)
        self._desk = RequestDesk(self, terms, rng, self.estimate_wait_ns)
        self._desk.announce(0, self._workers.service)
        self._hints = StealHints(self)
        self._records: dict[str, _TaskRecord] = {}
        self._was_active = False
        self._standstill_at: int | None = None
        """When to report that no request has started; `NEVER` once that is done. None until some are seen waiting."""

    @property
    def is_serving(self) -> bool:
        """Whether a request is running."""
        return bool(self._runs.batches)

    @property
    def drained(self) -> bool:
        """Whether no request is running, and all replies have arrived."""
        return not self.is_serving and self._desk.is_delivered

    @property
    def _is_free(self) -> bool:
        """Whether a new request would start at once."""
        if self._tasks.waiting or self._rests:
            return False
        return self._workers.has_idle and self._capacity.has_slot_soon()

    def check_activity(self) -> bool:
        """Return whether a request has arrived since the last call."""
        was_active, self._was_active = self._was_active, False
        return was_active

    def estimate_wait_ns(self, now: int) -> int:
        """On a peer with request workers, it is 0 exactly if a request would start at once."""
        if not self._workers.service.workers or self._rests:
            return super().estimate_wait_ns(now)
        if self._is_free:
            return 0
        least_ns = LOCKED_OUT_NS if self._runs.is_locked_out else 1
        return max(least_ns, super().estimate_wait_ns(now))

    def list_status(self) -> tuple[TaskStatus, ...]:
        """Describe each task for dashboards."""
        service = self._workers.service
        if not service.tasks:
            return ()
        waiting = Counter(held.sent.task for held in self._list_waiting())
        running = self._count_running()
        rows = []
        for task in service.tasks:
            workers = service.workers if self._desk.is_offered(task) else 0
            queued = min(waiting[task] + self._desk.count_backlog(task), COUNT_MAX)
            record = self._records[task]
            ended = record.done, record.failed, record.runs
            rows.append(TaskStatus(task, workers, running[task], queued, *ended))
        return tuple(rows)

    def _list_waiting(self) -> list[HeldRequest]:
        return [held for held in self._tasks.waiting.values() if isinstance(held, HeldRequest)]

    def _count_running(self) -> Counter[str]:
        return Counter(held.sent.task for batch in self._runs.batches.values() for held in batch.requests)

    def deadline(self) -> int:
        at = min(super().deadline(), self._desk.deadline())
        if not self._rests:
            at = min(at, self._workers.start_at)
        if self._hints.is_active:
            return min(at, self._hints.deadline(self._is_free))
        return at

    # -- events

    def on_tick(self, now: int) -> list[Effect]:
        if now >= self._workers.start_at and not self._rests:
            self._workers.start_missing()
        return super().on_tick(now)

    def on_worker(self, now: int, news: Imported | Exited) -> list[Effect]:
        if isinstance(news, Imported):
            self._workers.on_imported(now, news)
        else:
            self._workers.on_exited(now, news.worker)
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
            self._desk.close(now, {held.source for held in self._tasks.requests.values()})
        return self.flush()

    def on_lost(self, now: int, node: NodeId) -> list[Effect]:
        self._desk.on_lost(node)
        self._hints.forget(node)
        for held in [held for held in self._tasks.requests.values() if held.source == node]:
            self._tasks.forget_request(held)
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
                    if self._records[sent.task].batch == 1:  # else the next one may join its batch
                        self._start_waiting(now)  # so that the next one is routed by the true load
            case TasksDoneAck(numbers) if src in self._desk:
                self._desk.on_acknowledged(src, numbers)
            case TasksCancel(numbers) if src in self._desk:
                for number in numbers:
                    held = self._tasks.waiting.get(_name_attempt(src, number))
                    if isinstance(held, HeldRequest):
                        self._hand_back(now, held)
            case RequestsAsk():
                self._desk.on_ask(now, src, message)
                self._watch_for_standstill(now)
            case RequestsWaiting(is_waiting):
                if self._steals:
                    self._hints.on_hint(src, is_waiting)
            case _:
                return super().on_message(now, src, message)
        return self._end_step(now)

    def on_done(self, now: int, run_id: RunId, outcome: Outcome) -> list[Effect] | None:
        if not isinstance(outcome, Served):
            return super().on_done(now, run_id, outcome)
        batch = self._runs.end_batch(now, run_id)
        service = self._workers.service
        self._workers.on_served(now, batch.worker, outcome)
        if self._workers.service is not service:  # before the replies, so that no retry comes here in vain
            self._update_offer(now)
        self._records[batch.requests[0].sent.task].add(outcome)
        share_ns = min(outcome.busy_ns // len(batch.requests), LOAD_NS_MAX)
        for held, (ending, value) in zip(batch.requests, outcome.answers, strict=True):
            if self._tasks.requests.get(held.id) is held:  # else its client has left
                self._reply(now, held, RequestReply(held.sent.number, ending, value, share_ns))
        return self._end_step(now)

    def _update_offer(self, now: int) -> None:
        service = self._workers.service
        for task, batch in zip(service.tasks, service.batches, strict=True):
            self._records.setdefault(task, _TaskRecord()).batch = batch
        if self._rests and self._has_tasks:
            service = service._replace(state=ServiceState.RESTING)
        is_ready = service.state is ServiceState.READY
        if is_ready != self._desk.is_ready:
            self._emit(ServingChanged(is_ready))
        self._desk.announce(now, service)
        for held in self._list_waiting():
            is_outdated = held.kind.size > self._records[held.sent.task].batch
            if is_outdated or not self._desk.is_offered(held.sent.task):
                self._hand_back(now, held)

    def _watch_for_standstill(self, now: int) -> None:
        """The polls of the clients are the clock."""
        if not self._tasks.waiting_batches:
            return
        if self._standstill_at is None:
            self._standstill_at = now + STANDSTILL_NS
        elif now >= self._standstill_at:
            self._standstill_at = NEVER
            tasks = ", ".join(sorted({held.sent.task for held in self._list_waiting()}))
            text = f"requests of {tasks} are waiting, and none has started for {STANDSTILL_NS // SECOND} s"
            self._emit(Notice(escape_controls(f"{text}: {self._explain_standstill()}")))

    def _explain_standstill(self) -> str:
        if self._desk.is_congested:
            return "clients have not yet fetched earlier results"
        slots = Counter(f"the task {batch.requests[0].sent.task}" for batch in self._runs.batches.values())
        slots["calls, commands or searches"] = self._capacity.busy_slots - slots.total()
        slots["a worker that is not ready"] = self.slots - self._workers.service.workers
        holders = ", ".join(f"{holder} ({count})" for holder, count in slots.items() if count > 0)
        return f"the slots are held by {holders}"

    # -- routing

    def _take_request(self, now: int, client: NodeId, sent: SentRequest) -> None:
        record = self._records[sent.task]
        kind = find_kind(sent, record.batch)
        held = HeldRequest(sent, client, _name_attempt(client, sent.number), kind, max(1, int(record.run_ns)))
        to = self._choose_replica(now, sent, held.cost_ns)
        if to != self.me:
            self._view.note_referral(now, to, held.cost_ns)
        if to != self.me or not sent.params:
            referral = RequestReply(sent.number, Ending.HANDED_BACK, to=to, is_placed=to == self.me)
            self._desk.reply(now, client, referral)
        elif not self._tasks.has_room(sent):
            self._desk.reply(now, client, RequestReply(sent.number, Ending.OVERLOADED))
        else:
            self._tasks.queue_request(held)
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
        if not self._takes_requests(node):
            return False
        return any(
            isinstance(held, HeldRequest) and node in held.sent.others and held.hops < TASK_HOPS_MAX
            for held in self._tasks.waiting.values()
        )

    def _admits(self, now: int, node: NodeId, held: HeldWork) -> bool:
        """A busy thief gets no request: it might wait longer there, and would have used up a move."""
        if isinstance(held, HeldTask):
            return super()._admits(now, node, held)
        if self._steals and self._view.reported_ns(node):
            return False
        return node in held.sent.others

    def _give_waiting(self, now: int, move: Move, to: NodeId, offer: int) -> None:
        if self._has_tasks and self._steals and self._takes_requests(to) and not self._has_request_for(to):
            self._hints.refuse(to)
        super()._give_waiting(now, move, to, offer)

    def _give(self, now: int, held: HeldWork, to: NodeId, offer: int = 0, final: str = "") -> None:
        if isinstance(held, HeldTask):
            super()._give(now, held, to, offer, final)
        else:
            self._view.note_referral(now, to, held.cost_ns)
            self._hand_back(now, held, to)

    def _hand_back(self, now: int, held: HeldRequest, to: str = "") -> None:
        """Only for a request that has not started."""
        self._reply(now, held, RequestReply(held.sent.number, Ending.HANDED_BACK, to=to, is_placed=True))

    def _reply(self, now: int, held: HeldRequest, reply: RequestReply) -> None:
        self._tasks.forget_request(held)
        self._desk.reply(now, held.source, reply)

    # -- the end of a step

    def _may_start(self, held: HeldWork) -> bool:
        if isinstance(held, HeldTask):
            return True
        return self._workers.has_idle and not self._desk.is_congested

    def _start(self, now: int, held: HeldWork) -> None:
        """Start a request together with the oldest others of its kind, except those whose time is up."""
        if isinstance(held, HeldTask):
            super()._start(now, held)
            return
        batch: list[HeldRequest] = []
        oldest: HeldRequest | None = held
        while oldest is not None:
            if is_too_late(now, oldest.sent):
                self._hand_back(now, oldest)
            else:
                self._tasks.stop_waiting(oldest)
                batch.append(oldest)
            if len(batch) == held.kind.size:
                break
            oldest = self._tasks.waiting_batches.find_oldest(held.kind)
        if batch:
            self._runs.start_batch(now, self._workers.take_idle(), batch)
            self._standstill_at = None
        else:
            self._runs.return_slot()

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
