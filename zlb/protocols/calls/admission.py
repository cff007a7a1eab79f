"""Admits the batches of one session to a peer's `Capacity`, in the order in which their data has arrived."""

from collections import OrderedDict
from collections.abc import KeysView
from typing import TYPE_CHECKING

from zlb.core.capacity import Capacity, Needs
from zlb.core.limits import SECOND
from zlb.core.timers import NEVER
from zlb.wire.call_batches import RunSetup

if TYPE_CHECKING:
    from zlb.wire.call_messages import CallBatch

STALL_NS = SECOND
"""After this time without a turn, the submitter is told that other work has the slots, and may take batches back."""


def find_needs(slots: int, cores: int, slots_percent: int, memory: int, level: int = 0) -> Needs:
    """Return what a batch with these fields occupies on a machine with `slots` slots."""
    return Needs(max(cores, min(slots, slots * slots_percent // 100 + 1)), memory, level)


class SessionAdmission:
    """A batch is `ready` until it has acquired its needs. It holds them until `end`, except while suspended."""

    def __init__(self, capacity: Capacity) -> None:
        self._capacity = capacity
        self.ready: OrderedDict[int, tuple[RunSetup, CallBatch]] = OrderedDict()
        self.level = 0
        self.devices: dict[int, tuple[str, ...]] = {}
        """Of the admitted batches that have GPUs. It is replaced rather than changed, because events refer to it."""
        self.is_suspended = False
        """Whether the started batches are frozen, and have lent their slots to other programs."""
        self.is_stalled = False
        self._batch_ns = SECOND
        """How long the last batch took."""
        self._held: dict[int, Needs] = {}
        self._plain = Needs()
        self._special = 0
        """How many of the held needs are not `_plain`. The pool only counts batches, so none may queue behind these."""
        self._served_at = 0
        self._was_refused = False
        """Whether it may be waiting in the capacity's line."""
        self._refused = Needs()
        """What the latest batch that had to wait has asked for."""
        self.vacancy_ns = 0
        """From a batch that has set it, until nothing waits or is stalled. Meanwhile `watch_vacancy` finds stalls."""
        self._vacant_since = NEVER

    @property
    def admitted(self) -> KeysView[int]:
        """The batches between `admit` and `end`."""
        return self._held.keys()

    @property
    def running(self) -> int:
        return 0 if self.is_suspended else min(len(self._held), self._capacity.slots)

    @property
    def is_locked_out(self) -> bool:
        """Whether it has no GPU, and its next batch waits for those that other processes have."""
        if self.devices or not self.ready:
            return False
        _, batch = next(iter(self.ready.values()))
        return batch.gpus > 0 and self._capacity.devices.is_taken_elsewhere(batch.gpus)

    def estimate_left_ns(self) -> int:
        """Estimate the slot time of all batches."""
        return (self._sum_held().slots + len(self.ready)) * self._batch_ns

    def add(self, now: int, setup: RunSetup, batch: CallBatch) -> None:
        if not (self.ready or self._held):
            self.level = setup.depth
            self._plain = Needs(level=setup.depth)
        if not (self.ready or self.is_stalled):
            self._served_at = now
        self.ready[batch.number] = setup, batch
        if batch.vacancy_ns:
            self.vacancy_ns = min(batch.vacancy_ns, STALL_NS)

    def admit(self, now: int) -> list[tuple[RunSetup, CallBatch]]:
        """Acquire for as many batches as possible, and return them."""
        capacity = self._capacity
        admitted: list[tuple[RunSetup, CallBatch]] = []
        if self.is_suspended and self._held and not capacity.acquire(self, self._sum_held()):
            self._was_refused = True
            return []
        self.is_suspended = False
        while self.ready:
            number, (_, batch) = next(iter(self.ready.items()))
            needs = self._plain
            if batch.memory or batch.cores or batch.slots_percent:
                needs = find_needs(capacity.slots, batch.cores, batch.slots_percent, batch.memory, self.level)
            if batch.gpus:
                needs = needs._replace(gpus=batch.gpus, devices=capacity.devices.choose(batch.gpus, self))
            is_special = needs is not self._plain
            if not capacity.acquire(self, needs, may_queue=not (is_special or self._special)):
                self._was_refused = True
                self._refused = needs
                return admitted
            admitted.append(self.ready.pop(number))
            self._held[number] = needs
            if needs.gpus:
                self.devices = self.devices | {number: needs.devices}
            self._special += is_special
            self._served_at = now
            self.is_stalled = False
        if self._was_refused:
            self._was_refused = False
            capacity.withdraw(self, self.level)
        return admitted

    def suspend(self) -> None:
        """Start nothing, and lend the slots. Memory and GPUs cannot be lent, so batches that have some go on."""
        self._capacity.withdraw(self, self.level)
        needs = self._sum_held()
        if self.is_suspended or needs.memory or self.devices:
            return
        if 0 < needs.slots <= self._capacity.slots:
            self.is_suspended = True
            self._capacity.release(self, needs)

    def end(self, number: int, busy_ns: int) -> None:
        needs = self._held.pop(number)
        self._special -= needs is not self._plain
        if needs.gpus:
            self.devices = {other: devices for other, devices in self.devices.items() if other != number}
        self._batch_ns = busy_ns or self._batch_ns
        if not self.is_suspended:
            self._capacity.release(self, needs, busy_ns)

    def close(self) -> None:
        for number in list(self._held):
            self.end(number, 0)
        self._capacity.forget(self)

    def check_stall(self, now: int) -> None:
        """A stall outlasts the batches that were taken back, until one would fit. Other peers are preferred so long."""
        if self.vacancy_ns:
            return
        has_waited = self.is_suspended or (self.ready and now - self._served_at >= STALL_NS)
        would_wait = self.is_stalled and (self.ready or not self._capacity.has_free(self._refused))
        self.is_stalled = bool(has_waited or would_wait) and self._capacity.is_shared(self, self.level)

    def watch_vacancy(self, now: int) -> int:
        """Like `check_stall`, but without its delay. Call it after each `admit`, and at the time that it returns."""
        has_no_room = self.is_stalled and not self._capacity.has_free(self._refused)
        if self.ready or self.is_suspended or has_no_room:
            self.is_stalled = self._capacity.is_shared(self, self.level)
            self._vacant_since = NEVER
            return NEVER
        self._vacant_since = min(self._vacant_since, now)
        report_at = self._vacant_since + self.vacancy_ns
        if self.is_stalled and now < report_at:
            return report_at
        self.is_stalled = False
        self.vacancy_ns = 0
        self._vacant_since = NEVER
        return NEVER

    def _sum_held(self) -> Needs:
        held = self._held.values()
        return Needs(sum(needs.slots for needs in held), sum(needs.memory for needs in held), self.level)
