"""What a submitter knows about its session on one peer: the batches there, and how many more fit.

Asking a peer before each batch would cost a round trip. So the submitter keeps its own account of what it has sent, and
assumes that batches start in that order. The peer's `RunStatus` has a `reason` whenever that is wrong, for instance
because another program has taken the slots.
"""

from collections.abc import Callable, Collection, Iterable
from typing import Literal

from msgspec.structs import replace

from zlb.core import limits
from zlb.core.capacity import ONE_SLOT, Needs, explain_misfit
from zlb.core.devices import DeviceAccount
from zlb.core.ids import NodeId
from zlb.core.labels import match_label
from zlb.core.limits import MS
from zlb.core.timers import NEVER
from zlb.protocols.calls.admission import find_needs
from zlb.protocols.calls.call_attempt import RUNNING, SENT, CallAttempt, PeerAssignment
from zlb.protocols.calls.call_times import CallTimes
from zlb.protocols.calls.channel import ID_BYTES, BlobData, CallChannel
from zlb.protocols.calls.run_software import SoftwareRequests
from zlb.protocols.calls.session_blobs import BlobSources, SessionBlobs
from zlb.protocols.calls.volunteer import VolunteerFilter, clean_text
from zlb.wire.call_batches import REPLACED, Finished, RunSetup
from zlb.wire.call_messages import (
    BatchEnded,
    CallBatch,
    RecallBatches,
    RunOpened,
    RunStatus,
    SoftwareSupplied,
    derive_token,
)

LEAD_NS = 30 * MS
"""Work is prefetched for two round trips and this much more, for scheduling delays at both ends."""
PREFETCHED_RTTS_MAX = 50
"""A call that takes more round trips than this gains under 2% from prefetching, and would risk an attempt."""
NS_PER_BYTE = 2
"""Data counts as work, which bounds the memory of prefetched batches."""
FUNCTIONS_TIMED_MAX = 256
VACANCIES_NS = 5 * MS, 40 * MS, 300 * MS, 1000 * MS
"""See `work_stealer.py`; by the number of earlier visits. They cover the round trips of distant programs."""


class SessionLoad:
    """What the batches that were sent to a peer with this many `gpus` take there, running or waiting."""

    def __init__(self, gpus: int) -> None:
        self.slots = self.memory = self.calls = 0
        self.devices = DeviceAccount(map(str, range(gpus)))
        """What they take of its GPUs. The peer makes its own choice, among all programs."""
        self._weight_ns = 0
        """Their expected work."""
        self._unpredictable = 0
        """The slots of those whose duration is unknown. Nothing is prefetched behind them."""

    def add(self, attempt: CallAttempt, sign: int = 1) -> None:
        share = attempt.assignment.share
        self.slots += sign * share.slots
        self.calls += sign * attempt.calls
        if share.memory:
            self.memory += sign * share.memory
        if share.gpus:
            self.devices.add(share.devices, share.gpus, sign)
        if attempt.assignment.weight_ns:
            self._weight_ns += sign * attempt.assignment.weight_ns
        else:
            self._unpredictable += sign * share.slots

    def remove(self, attempt: CallAttempt) -> None:
        self.add(attempt, -1)

    def falls_short(self, peer_slots: int, lead_ns: int) -> bool:
        """Return whether a further batch is needed, and allowed, to queue `lead_ns` of work for each slot."""
        slots = peer_slots - self._unpredictable
        batches = self.slots - self._unpredictable
        if slots <= 0 or batches >= limits.PREFETCHED_BATCHES_MAX:
            return False
        queued = batches - slots
        # A batch takes `_weight_ns / batches` on average.
        return queued * self._weight_ns <= slots * lead_ns * batches

    def is_sum_of(self, attempts: Iterable[CallAttempt]) -> bool:
        slots = memory = calls = weight_ns = 0
        for attempt in attempts:
            slots += attempt.assignment.share.slots
            memory += attempt.assignment.share.memory
            calls += attempt.calls
            weight_ns += attempt.assignment.weight_ns
        return (self.slots, self.memory, self.calls, self._weight_ns) == (slots, memory, calls, weight_ns)


class FunctionHistory:
    """How the functions of a program have fared on one peer. Placement prefers peers where they ran well.

    `AttemptEndings` updates `is_succeeding` and `unloadable` when an attempt ends.
    """

    def __init__(self) -> None:
        self.times: dict[int, CallTimes] = {}
        """By function key; at most `FUNCTIONS_TIMED_MAX`, oldest first."""
        self.is_succeeding: dict[str, bool] = {}
        """By the name of a function: whether its latest call has succeeded here."""
        self.unloadable: set[int] = set()
        """Keys of functions that the peer has failed to load."""

    def measure_calls(self, now: int, key: int, calls: int, busy_ns: int, slots: int) -> None:
        """Note the time that a peer with this many `slots` has spent on calls of one function."""
        call_ns = max(1, busy_ns // calls)
        if (times := self.times.get(key)) is None:
            if len(self.times) >= FUNCTIONS_TIMED_MAX:
                del self.times[next(iter(self.times))]
            times = self.times[key] = CallTimes(call_ns, slots)
        times.add(now, call_ns, busy_ns)


class PeerPresence:
    """Whether the batches on a peer are known to make progress."""

    def __init__(self) -> None:
        self.detached_at = NEVER
        """Since when the peer is silent; `NEVER` while it has a link. `CallScheduler` sets it, and
        `ProgramPeers.restart_grace` moves it forward."""
        self.frozen_at = NEVER
        """Since when it has frozen its batches; `NEVER` while they may run."""

    @property
    def stalled_at(self) -> int:
        """Since when it is silent or frozen; `NEVER` if it is neither."""
        return min(self.detached_at, self.frozen_at)

    def update_frozen(self, now: int, is_frozen: bool) -> int:
        """Note the peer's status. If that ends a freeze, return how long it has lasted; else 0."""
        if is_frozen:
            self.frozen_at = min(self.frozen_at, now)
            return 0
        since, self.frozen_at = self.frozen_at, NEVER
        return 0 if since == NEVER else now - since


class PeerSession:
    """A program's session on one peer, as its submitter sees it. `blobs` moves the data that its batches need."""

    def __init__(
        self, node: NodeId, token: bytes, opened: RunOpened, rtt_ns: int, sources: BlobSources
    ) -> None:
        self.node = node
        """The peer."""
        self.peer_token = derive_token(token)
        """What the peer's messages carry. Those of an earlier session have another."""
        self.platform = opened.platform
        """For which it asks for software."""
        self.filter: VolunteerFilter | None = None
        """Set if the peer is a volunteer."""

        self.status = opened.status
        """What the peer has last reported of its resources, and of why batches wait."""
        self.slots = self.status.slots
        """0 while the peer is detached or paused."""
        self._is_outdated = False
        """Whether it was upgraded in place. From then on, `status` has no slots."""
        self.presence = PeerPresence()
        """Whether it is silent or frozen."""
        self.rtt_ns = rtt_ns
        """The estimated round trip."""

        self.channel = CallChannel(token)
        """Delivers our items to it, in order and once."""
        self.blobs: SessionBlobs = SessionBlobs(self, opened, sources)
        self._setup: RunSetup | None = None
        """The latest one that was sent. None has it sent again with the next batch."""
        self.software = SoftwareRequests()
        """What it has asked for of the run's software."""
        self.preparation: Literal["pending", "ready", "failed"] = "pending"
        """What it has reported of that software."""

        self.attempts: dict[int, CallAttempt] = {}
        """In the order sent. Presumably the first ones are running, as many as fit."""
        self.load = SessionLoad(opened.status.gpus)
        """The sums over `attempts`."""
        self.has_advanced = False
        """Whether an attempt has left, so that others may have started. Whoever acts on that resets it."""
        self.ended_at = 0
        """When a batch last ended."""
        self.results: dict[int, BatchEnded | None] = {}
        """By blob: an end that waits for its results, or None for results that wait for their end. `AttemptEndings`
        maintains this and `ended_at`."""
        self.functions = FunctionHistory()
        """How each function has fared there."""

    def validate_state(self) -> None:
        """Assert that the sums agree with `attempts`. See `CallScheduler.validate_state`."""
        for number, attempt in self.attempts.items():
            assert attempt.stage in (SENT, RUNNING), f"batch {number} is on {self.node}, but {attempt.stage}"
        assert self.load.is_sum_of(self.attempts.values()), f"the sums of {self.node} are wrong"

    @property
    def is_detached(self) -> bool:
        return self.presence.detached_at != NEVER

    @property
    def is_volunteer(self) -> bool:
        return self.filter is not None

    def distrust(self) -> None:
        """Treat the peer as a volunteer."""
        self.filter = VolunteerFilter(self.attempts)
        self.status = replace(self.status, reason=clean_text(self.status.reason))
        self.blobs.distrust()

    def measure_run(self, now: int, attempt: CallAttempt) -> int:
        """Return how long a batch is known to have run."""
        return max(
            0, min(now, self.presence.stalled_at) - attempt.assignment.sent_at - attempt.assignment.frozen_ns
        )

    def mark_outdated(self, now: int) -> None:
        """The peer was upgraded in place, and cannot start workers. It counts as draining until it is restarted."""
        self._is_outdated = True
        self.update_status(now, self.status)

    def update_status(self, now: int, status: RunStatus) -> None:
        if self._is_outdated and status.slots:
            status = replace(status, slots=0, reason=REPLACED, is_draining=True)
        self.status = status
        if frozen_ns := self.presence.update_frozen(now, status.is_frozen):
            for attempt in self.attempts.values():
                attempt.assignment.frozen_ns += frozen_ns

    def close(self) -> None:
        """Free its batches and their data. What is left says which calls the peer could run."""
        self.attempts.clear()
        self.blobs.close()
        self.software.blobs.clear()
        self.channel = CallChannel(self.channel.token)

    @property
    def has_room(self) -> bool:
        """A batch that needs more than is free is sent too and waits there, or small ones would overtake it."""
        return self.load.slots < self.slots and self.load.memory <= self.status.memory

    def has_queue(self) -> bool:
        """Return whether batches presumably wait on a peer that is neither silent nor paused."""
        if not self.attempts or not self.slots:
            return False
        if self.status.reason:
            return True
        return self.load.slots > self.slots or self.load.memory > self.status.memory

    def can_start(self, attempt: CallAttempt) -> bool:
        share = self._find_share(attempt.batch)
        if self.load.slots + share.slots > self.slots:
            return False
        if share.gpus and not share.devices:
            return False
        return self.load.memory + share.memory <= self.status.memory

    def explain_misfit(self, needs: Needs) -> str:
        """Return why this peer can never run a call with these options; empty if it can."""
        status = self.status
        return explain_misfit(needs, status.slots_max, status.memory, status.gpus, status.labels)

    def _find_share(self, batch: CallBatch) -> Needs:
        share = ONE_SLOT
        if batch.cores or batch.memory or batch.slots_percent:
            share = find_needs(self.status.slots_max, batch.cores, batch.slots_percent, batch.memory)
        if batch.gpus:
            share = share._replace(gpus=batch.gpus, devices=self.load.devices.choose(batch.gpus))
        return share

    @property
    def prefetch_ns(self) -> int:
        """The longest batch that may be prefetched now; 0 if there is enough work to cover a round trip."""
        if self.status.reason or not self.load.falls_short(self.slots, 2 * self.rtt_ns + LEAD_NS):
            return 0
        return max(limits.PREFETCHED_CALL_NS_MAX, PREFETCHED_RTTS_MAX * self.rtt_ns)

    def send(self, now: int, attempt: CallAttempt, gets_variables: Callable[[NodeId], bool]) -> None:
        """Send a batch, after the set-up and the blobs that the peer lacks. See `SchedulerDriver.gets_variables`."""
        batch = attempt.batch
        if attempt.has_alternatives:
            batch = bind_batch(attempt, self)
        setup = attempt.setup
        if setup is not self._setup:
            self._setup = setup
            self.blobs.send_sizes(attempt.setup_blobs, setup.files)
            self.blobs.send(now, attempt.setup_blobs, set(setup.blobs))
            if attempt.variables and gets_variables(self.node):
                setup = replace(setup, variables=attempt.variables)
            self.channel.put(setup, len(repr(setup)))
        if batch.files:
            self.blobs.send_sizes(attempt.blobs, batch.files)
        blob_bytes = self.blobs.send(now, attempt.blobs, batch.function)
        message_bytes = len(batch.tail) + ID_BYTES * len(attempt.blobs)
        if batch.labels:
            message_bytes += len(repr(batch.labels))
        self.channel.put(batch, message_bytes)

        weight_ns = 0
        if batch.cost_ns:
            weight_ns = batch.cost_ns + NS_PER_BYTE * (len(batch.tail) + blob_bytes)
        is_prefetched = self.load.slots >= self.slots
        attempt.assignment = PeerAssignment(now, self._find_share(batch), weight_ns, is_prefetched)
        attempt.advance("send")
        self.attempts[batch.number] = attempt
        self.load.add(attempt)

    def supply(self, now: int, answer: SoftwareSupplied, blob: BlobData | None = None) -> None:
        self.software.unanswered.discard(answer.wanted)
        if blob is not None:
            self.software.blobs[blob.id] = blob
            self.blobs.send(now, [blob], common=[blob.id])
        self.channel.put(answer, len(ascii(answer)))

    def remove(self, attempt: CallAttempt) -> None:
        """Free what an attempt has occupied. The caller passes it on to its next stage."""
        del self.attempts[attempt.batch.number]
        self.load.remove(attempt)
        self.has_advanced = True

    def recall(self, attempts: Collection[CallAttempt], running: bool, may_clean_up: bool = False) -> None:
        for attempt in attempts:
            attempt.assignment.is_recalled = True
        self.channel.put(
            RecallBatches(tuple(attempt.batch.number for attempt in attempts), running, may_clean_up),
            ID_BYTES * len(attempts),
        )

    def list_running(self) -> list[CallAttempt]:
        """Return the batches that presumably have started."""
        running = []
        slots = self.slots
        memory = self.status.memory
        for attempt in self.attempts.values():
            slots -= attempt.assignment.share.slots
            memory -= attempt.assignment.share.memory
            if slots < 0 or memory < 0:
                break
            running.append(attempt)
        return running

    def list_queued(self) -> list[CallAttempt]:
        """Return the batches that may not have started."""
        attempts = list(self.attempts.values())
        if self.status.reason:
            return attempts
        return attempts[len(self.list_running()) :]

    def measure_rtt(self, sample_ns: int) -> None:
        """Rise slowly, because samples include starting workers and sending data."""
        self.rtt_ns = max(MS // 10, min(sample_ns, self.rtt_ns * 9 // 8))

    def suspend_unneeded_blobs(self) -> None:
        if self.blobs.is_incomplete:
            self.blobs.suspend_all_but(self._find_needed_blobs())
            self._setup = None  # its blobs may be among them

    def resend_blob(self, now: int, blob: int) -> None:
        """Send a blob directly: now, or when it is next needed."""
        is_pending = self.blobs.on_wanted(now, blob)
        if is_pending:
            self._setup = None
            self.blobs.send(now, self._find_needed_blobs().values())

    def _find_needed_blobs(self) -> dict[int, BlobData]:
        return self.software.blobs | {
            blob.id: blob
            for attempt in self.attempts.values()
            for blob in (*attempt.blobs, *attempt.setup_blobs)
        }


def bind_batch(attempt: CallAttempt, session: PeerSession) -> CallBatch:
    """Note a visit, and return the batch for that peer. It names the peer's own labels."""
    visits = attempt.visited.count(session.node)
    if visits < len(VACANCIES_NS) - 1:
        attempt.visited += (session.node,)
    labels = tuple(match_label(wanted, session.status.labels) for wanted in attempt.batch.labels)
    return replace(attempt.batch, labels=labels, vacancy_ns=VACANCIES_NS[visits])


def find_results_blob(ended: BatchEnded) -> int:
    """Return the blob that has a batch's results; 0 if there are none, or if they are in the message itself."""
    outcome = ended.outcome
    if isinstance(outcome, Finished) and isinstance(outcome.results, int):
        return outcome.results
    return 0
