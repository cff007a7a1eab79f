"""The way of one session's batches through a peer.

A batch that took a slot and then waited for its data would waste that slot. So it passes three stages, and is always
in exactly one of their collections:

```
 add ──► waiting ──queue_complete──► admission.ready ──admit──► started ──end──► BatchEnded
         for room on the disk, its   for slots, memory          the driver has it
         blobs and the software      and GPUs
```

`recall` returns a batch at once from the first two stages. Only the driver can end a started one, because only it knows
whether a worker has begun. Each batch gets exactly one `BatchEnded`, unless its session is discarded.
"""

from functools import partial

from msgspec.structs import replace

from zlb.core.node import Subcore
from zlb.protocols.calls.admission import STALL_NS, SessionAdmission
from zlb.protocols.calls.channel import ID_BYTES, BlobData, CallChannel
from zlb.protocols.calls.host.driver import StartBatches, StopBatches
from zlb.protocols.calls.host.room import SessionRoom
from zlb.protocols.calls.host.shared import HostContext
from zlb.protocols.calls.host.start_reports import StartReports
from zlb.protocols.calls.host.terms import SessionTerms
from zlb.wire.call_batches import Died, Finished, NotRun, Recalled, RunSetup
from zlb.wire.call_messages import BatchEnded, BatchesStarted, CallBatch, RecallBatches


class HostedBatches(Subcore):
    """The unfinished batches of one session, by number."""

    def __init__(self, host: HostContext, session: int, terms: SessionTerms, channel: CallChannel) -> None:
        super().__init__(host.core)
        self._host = host
        self._session = session
        self._python = terms.python
        self._channel = channel
        self.waiting: dict[int, tuple[RunSetup, CallBatch]] = {}
        self._lacking: dict[int, list[int]] = {}
        """The blobs that a waiting batch lacked when it was last examined. Some may have arrived since."""
        self.room: SessionRoom | None = None
        """Says which waiting batches still lack room on the disk. None if they reserve none."""
        if terms.reserves_room and host.capacity.disk:
            self.room = SessionRoom(host.capacity.disk)
        self.admission = SessionAdmission(host.capacity)
        self._started: dict[int, str] = {}
        """With the reason why this peer has interrupted each; empty if it has not."""
        self._starts = StartReports(partial(host.driver.list_running, session))
        self._is_unqueueing = False
        """Whether the driver has been told to return the batches that no worker has begun."""

    @property
    def count(self) -> int:
        return len(self.waiting) + len(self.admission.ready) + len(self._started)

    def list_numbers(self) -> tuple[int, ...]:
        return *self.waiting, *self.admission.ready, *self._started

    # -- waiting

    def add(self, setup: RunSetup, batch: CallBatch) -> bool:
        """Let a new batch wait. Return False if it is turned away."""
        number = batch.number
        if number in self._started or number in self.admission.ready or number in self.waiting:
            return False  # a faulty submitter: it must not acquire twice
        if self._host.availability.closed_reason:
            self._channel.put(BatchEnded(number, Recalled()))
            return False
        has_needs = batch.cores or batch.memory or batch.gpus or batch.labels
        if has_needs and (why := self._host.capacity.explain_misfit(batch.needs)):
            self._refuse(number, why)
            return False
        self.waiting[number] = setup, batch
        has_files = batch.files or setup.files
        if has_files and self.room:
            self.room.waiting[number] = setup, batch
        return True

    def _refuse(self, number: int, why: str) -> None:
        self._channel.put(BatchEnded(number, NotRun(why)), len(why))

    def reserve_room(self, now: int, room: SessionRoom) -> bool:
        """Reserve for waiting batches, and refuse those that can never fit. Return whether either has happened."""
        count = len(room.waiting)
        for number, why in room.advance(now).items():
            del self.waiting[number]
            self._refuse(number, why)
        return len(room.waiting) < count

    def list_needed_blobs(self) -> set[int]:
        """Return the blobs of the waiting batches."""
        needed: set[int] = set()
        for setup, batch in self.waiting.values():
            needed.update(setup.blobs, batch.blobs)
        return needed

    def queue_complete(self, now: int, present: set[int]) -> None:
        """Make those batches ready that have their room, and whose blobs are all `present`."""
        room = self.room
        complete_setup = None  # most batches share their set-up, whose blobs are then checked only once
        for number, (setup, batch) in list(self.waiting.items()):
            if room and number in room.waiting:
                continue
            if number in self._lacking and self._still_lacks(number, present):
                continue
            needed = batch.blobs
            if setup is not complete_setup:
                needed = setup.blobs + needed
            if not present.issuperset(needed):
                self._lacking[number] = [blob for blob in needed if blob not in present]
                continue
            complete_setup = setup
            del self.waiting[number]
            self.admission.add(now, setup, batch)
            if room and room.reservations:
                room.on_arrived(number)

    def _still_lacks(self, number: int, present: set[int]) -> bool:
        """Return whether a batch is known to be incomplete. That takes constant time for each blob that arrives."""
        lacking = self._lacking[number]
        while lacking:
            if lacking[-1] not in present:
                return True
            lacking.pop()
        del self._lacking[number]
        return False

    # -- ready and started

    def admit(self, now: int, must_yield: bool) -> None:
        """In each step: start the ready batches that fit, or with `must_yield` lend the slots to other sessions."""
        admission = self.admission
        if must_yield:
            admission.suspend()
        elif admitted := admission.admit(now):
            self._start(now, admitted)

        # Batches queue in the driver if they are expected to be short. They need not be, so they must not keep other
        # work waiting. The submitter places them again.
        capacity = self._host.capacity
        must_unqueue = len(self._started) > 1 and capacity.should_unqueue(admission, admission.level)
        if must_unqueue and not self._is_unqueueing:
            self._emit(StopBatches(self._session, RecallBatches(tuple(self._started), running=False)))
        self._is_unqueueing = must_unqueue

        if admission.vacancy_ns:
            self._host.timers.check_stalls_by(admission.watch_vacancy(now))
        wants_slots = admission.ready or admission.is_stalled or admission.is_suspended
        if wants_slots:
            self._host.timers.check_stalls_by(now + STALL_NS // 2)
        if self._starts.unreported:
            self._report_starts(now)

    def _start(self, now: int, admitted: list[tuple[RunSetup, CallBatch]]) -> None:
        for _, batch in admitted:
            self._started[batch.number] = ""
            if batch.measures_memory:  # only the batches of a journal measure it
                self._starts.add(now, batch.number)
        self._emit(StartBatches(self._session, admitted, self._python, self.admission.devices))

    def _report_starts(self, now: int) -> None:
        if begun := self._starts.take(now):
            self._channel.put(BatchesStarted(begun), ID_BYTES * len(begun))
        self._host.timers.poll_by(self._starts.look_at)

    # -- leaving

    def mark_interrupted(self, reason: str) -> None:
        """Note that this peer is about to interrupt the started batches, so that their ends do not count."""
        self._started = dict.fromkeys(self._started, reason)

    def recall(self, now: int, recall: RecallBatches) -> None:
        started = []
        for number in recall.numbers:
            if number in self._started:
                started.append(number)
            elif number in self.waiting:
                del self.waiting[number]
                self._lacking.pop(number, None)
                self._return_unstarted(now, number)
            elif number in self.admission.ready:
                del self.admission.ready[number]
                self._return_unstarted(now, number)
        if started:
            self._emit(StopBatches(self._session, replace(recall, numbers=tuple(started))))

    def _return_unstarted(self, now: int, number: int) -> None:
        self._channel.put(BatchEnded(number, Recalled()))
        if self.room:
            self.room.end(now, number)

    def end(self, now: int, ended: BatchEnded, results: BlobData | None) -> str:
        """Free what a started batch has held. Return why this peer has cut it short; empty if its outcome counts."""
        number = ended.number
        outcome = ended.outcome
        interruption = self._started.pop(number)
        busy_ns = 0
        has_succeeded = False
        if isinstance(outcome, Finished):
            # Not even a result counts after an interrupt, because a call may catch that and return early.
            busy_ns = outcome.busy_ns
            has_succeeded = outcome.done > 0 and not outcome.store_failed
        elif not isinstance(outcome, Died):
            interruption = ""  # no worker has begun it
        elif not interruption and not ended.expired:
            # A frozen process cannot crash. If it dies during a pause, this peer has killed it for its memory.
            interruption = self._host.availability.pause_reason

        self.admission.end(number, busy_ns)
        if self._starts.unreported:
            self._starts.on_ended(now, number)
        if self.room and self.room.reservations:
            output_bytes = results.size if results else 0
            self.room.end(now, number, output_bytes, has_succeeded)
        return interruption

    def close(self, now: int) -> None:
        self.admission.close()
        if self.room:
            self.room.close(now)

    def validate_state(self) -> None:
        numbers = set(self.list_numbers())
        assert len(numbers) == self.count, "a batch is in two stages"
        assert self._started.keys() == self.admission.admitted, "exactly the started batches hold capacity"
        assert self._starts.unreported <= self._started.keys(), "the start of an ended batch is awaited"
        assert self._lacking.keys() <= self.waiting.keys(), "only a waiting batch lacks blobs"
        if self._host.availability.closed_reason:
            assert numbers == self._started.keys(), "a closed peer keeps a batch that has not started"
        if self.room:
            assert self.room.waiting.keys() <= self.waiting.keys(), "a batch has gone on without its room"
            assert self.room.reservations.keys() <= numbers, "an ended batch holds room"
