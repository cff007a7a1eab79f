"""What a submitter knows about its run on one peer: the batches there, and how many more fit."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Literal, NamedTuple

from msgspec.structs import replace

from zlb.core import limits
from zlb.core.capacity import ONE_SLOT, Needs, explain_misfit
from zlb.core.devices import DeviceAccount
from zlb.core.ids import NodeId, find_machine
from zlb.core.labels import match_label
from zlb.core.limits import MS
from zlb.core.timers import NEVER
from zlb.protocols.calls.admission import STALL_NS, find_needs
from zlb.protocols.calls.attempts import History
from zlb.protocols.calls.call_times import CallTimes
from zlb.protocols.calls.channel import ID_BYTES, BlobData, CallChannel
from zlb.protocols.calls.run_software import SoftwareRequests
from zlb.protocols.calls.session_blobs import BlobSources, SessionBlobs
from zlb.protocols.calls.volunteer import VolunteerFilter, clean_text
from zlb.wire.call_batches import REPLACED, RunSetup
from zlb.wire.call_messages import (
    BatchEnded,
    CallBatch,
    RecallBatches,
    RunOpened,
    RunStatus,
    SoftwareSupplied,
)

LEAD_NS = 30 * MS
"""Work is prefetched for two round trips and this much more, for scheduling delays at both ends."""
PREFETCHED_RTTS_MAX = 50
"""A call that takes more round trips than this gains under 2% from prefetching, and would risk an attempt."""
NS_PER_BYTE = 2
"""Data counts as work, which bounds the memory of prefetched batches."""
FUNCTIONS_TIMED_MAX = 256
VACANCIES_NS = 5 * MS, 40 * MS, 300 * MS, 1000 * MS
"""See `alternatives.py`; by the number of earlier visits. They cover the round trips of distant programs."""


class Eligibility(NamedTuple):
    """Which peers may run a batch whose result is verified."""

    avoided: frozenset[str]
    """Machines, as `find_machine` names them."""
    needs_trust: bool = False

    def admits(self, session: PeerSession) -> bool:
        is_trusted_enough = not (self.needs_trust and session.filter)
        return is_trusted_enough and find_machine(session.node) not in self.avoided


@dataclass(eq=False, slots=True)
class CallAttempt:
    """A batch that may start once. It moves between peers only while it is known not to have started."""

    batch: CallBatch
    blobs: Collection[BlobData]
    setup: RunSetup
    setup_blobs: Collection[BlobData]
    is_last: bool
    """Whether its calls have no retries left."""
    calls: int = 1
    backlog: int = 0
    """About how many calls of the program waited behind it when it was taken."""
    history: History = ()
    name: str = ""
    """Of its function."""
    may_move: bool = False
    """Whether its calls run again if their machine leaves."""
    may_hold: bool = True
    """Whether `Quarantine` may delay its failure."""
    wait_ns: int = limits.NO_PEER_NS_MAX
    """How long it waits when the peers that suit it are gone."""
    awaits_newcomer: bool = False
    """Whether it waits that long also if no peer has ever suited it."""
    kept_peer: NodeId | None = None
    """While it waits for GPUs: the peer whose devices later batches leave to it."""
    taken_at: int = 0
    started_at: int = 0
    """When it was sent to its present peer."""
    frozen_ns: int = 0
    """How long it has spent there in pauses that are over."""
    is_interrupted: bool = False
    """Whether its peer has interrupted it, so that whatever it returns may be partial."""
    has_met_upgrade: bool = False
    """Whether its worker has said that zlb was upgraded under the peer."""
    share: Needs = ONE_SLOT
    """What it occupies on its present peer."""
    sent_at: int = 0
    """0 if it was prefetched, and so says nothing about the round trip time."""
    weight_ns: int = 0
    is_recalled: bool = False
    is_withdrawn: bool = False
    """The program wants it back."""
    is_postponed: bool = False
    """It wants it back unless it has started, and will then submit it again."""
    is_running: bool = False
    """Whether its peer has reported its start."""
    failures: tuple[tuple[NodeId, BatchEnded], ...] = ()
    """The peers that could not start it."""
    eligibility: Eligibility | None = None
    printed_bytes: int = 0
    reused: Collection[BlobData] = ()
    """Those of `blobs` that have an origin."""
    needs: Needs | None = None
    """Caches `batch.needs` once it has been unplaced."""
    has_alternatives: bool = False
    visited: tuple[NodeId, ...] = ()
    """The peers to which it was sent, if it has alternative labels. See `alternatives.py`."""


class PeerSession:
    """A run on one peer, as its submitter sees it. `blobs` moves the data that its batches need."""

    def __init__(
        self, node: NodeId, token: bytes, opened: RunOpened, rtt_ns: int, sources: BlobSources
    ) -> None:
        self.node = node
        self.status = opened.status
        self.rtt_ns = rtt_ns
        self.reports_starts = opened.reports_starts
        self.platform = opened.platform
        self.software = SoftwareRequests()
        self.preparation: Literal["pending", "ready", "failed"] = "pending"
        """What the peer has reported of the run's software."""
        self._obstructed_at = 0
        """When `presume_starts` last saw a reason for batches to wait."""
        self.channel = CallChannel(token)
        self.blobs: SessionBlobs = SessionBlobs(self, opened, sources)
        self.attempts: dict[int, CallAttempt] = {}
        """In the order sent. Presumably the first ones are running, as many as fit."""
        self.used_slots = self.used_memory = self.calls = 0
        """The sums over `attempts`."""
        self.devices = DeviceAccount(map(str, range(opened.status.gpus)))
        """What `attempts` take of its GPUs. The peer makes its own choice, among all programs."""
        self.has_advanced = False
        """Whether an attempt has left, so that others may have started. Whoever acts on that resets it."""
        self.times: dict[int, CallTimes] = {}
        """By function key."""
        self.detached_at = self.frozen_at = NEVER
        """Since when the peer is silent, and since when it has frozen its batches."""
        self.is_succeeding: dict[str, bool] = {}
        """By the name of a function: whether its latest call has succeeded here."""
        self.ended_at = 0
        """When a batch last ended."""
        self.slots = self.status.slots
        """0 while the peer is detached or paused."""
        self.unloadable: set[int] = set()
        """Keys of functions that the peer has failed to load."""
        self.results: dict[int, BatchEnded | None] = {}
        """By blob: an end that waits for its results, or None for results that wait for their end."""
        self._setup: RunSetup | None = None
        self._weight_ns = self._unpredictable = 0
        self.filter: VolunteerFilter | None = None
        """Set if the peer is a volunteer."""
        self._is_outdated = False

    def distrust(self) -> None:
        """Treat the peer as a volunteer."""
        self.filter = VolunteerFilter(self.attempts)
        self.status = replace(self.status, reason=clean_text(self.status.reason))
        self.blobs.distrust()

    @property
    def stalled_at(self) -> int:
        """Since when its batches are not known to make progress; NEVER if they are."""
        return min(self.detached_at, self.frozen_at)

    def measure_run(self, now: int, attempt: CallAttempt) -> int:
        """Return how long a batch is known to have run."""
        return max(0, min(now, self.stalled_at) - attempt.started_at - attempt.frozen_ns)

    def mark_outdated(self, now: int) -> None:
        """The peer was upgraded in place, and cannot start workers. It counts as draining until it is restarted."""
        self._is_outdated = True
        self.update_status(now, self.status)

    def update_status(self, now: int, status: RunStatus) -> None:
        if self._is_outdated and status.slots:
            status = replace(status, slots=0, reason=REPLACED, is_draining=True)
        self.status = status
        if status.is_frozen:
            self.frozen_at = min(self.frozen_at, now)
        elif self.frozen_at != NEVER:
            for attempt in self.attempts.values():
                attempt.frozen_ns += now - self.frozen_at
            self.frozen_at = NEVER

    def note_interruption(self, number: int) -> None:
        """Called when the end of a batch arrives while the peer has no slots."""
        if number in self.attempts and not (self.status.is_frozen or self.status.is_draining):
            self.attempts[number].is_interrupted = True

    def close(self) -> None:
        """Free its batches and their data. What is left says which calls the peer could run."""
        self.attempts.clear()
        self.blobs.close()
        self.software.blobs.clear()
        self.channel = CallChannel(self.channel.token)

    @property
    def has_room(self) -> bool:
        """A batch that needs more than is free is sent too and waits there, or small ones would overtake it."""
        return self.used_slots < self.slots and self.used_memory <= self.status.memory

    def can_start(self, attempt: CallAttempt) -> bool:
        share = self._find_share(attempt.batch)
        return (
            self.used_slots + share.slots <= self.slots
            and self.used_memory + share.memory <= self.status.memory
            and (not share.gpus or bool(share.devices))
        )

    def explain_misfit(self, needs: Needs) -> str:
        """Return why this peer can never run a call with these options; empty if it can."""
        status = self.status
        if (needs.gpus or needs.labels) and not (status.gpus or status.labels):  # newer ones have their names
            return f"{'gpus' if needs.gpus else 'labels'}= needs zlb 0.4.0 or newer there"
        return explain_misfit(needs, status.slots_max, status.memory, status.gpus, status.labels)

    def _find_share(self, batch: CallBatch) -> Needs:
        share = ONE_SLOT
        if batch.cores or batch.memory or batch.slots_percent:
            share = find_needs(self.status.slots_max, batch.cores, batch.slots_percent, batch.memory)
        if batch.gpus:
            share = share._replace(gpus=batch.gpus, devices=self.devices.choose(batch.gpus))
        return share

    @property
    def prefetch_ns(self) -> int:
        """The longest batch that may be prefetched now; 0 if there is enough work to cover a round trip."""
        slots, count = self.slots - self._unpredictable, self.used_slots - self._unpredictable
        if slots <= 0 or count >= limits.PREFETCHED_BATCHES_MAX or self.status.reason:
            return 0
        if self._weight_ns * (count - slots) > count * slots * (2 * self.rtt_ns + LEAD_NS):
            return 0
        return max(limits.PREFETCHED_CALL_NS_MAX, PREFETCHED_RTTS_MAX * self.rtt_ns)

    def send(
        self, now: int, attempt: CallAttempt, adapt: Callable[[RunSetup], RunSetup] | None = None
    ) -> None:
        batch, setup = attempt.batch, attempt.setup
        if attempt.has_alternatives:
            batch = bind_batch(attempt, self)
        if setup is not self._setup:
            self._setup = setup
            self.blobs.send_sizes(attempt.setup_blobs, setup.files)
            self.blobs.send(now, attempt.setup_blobs, set(setup.blobs))
            sent = adapt(setup) if adapt else setup
            self.channel.put(sent, len(repr(sent)))
        if batch.files:
            self.blobs.send_sizes(attempt.blobs, batch.files)
        size = len(batch.tail) + self.blobs.send(now, attempt.blobs, batch.function)
        label_bytes = len(repr(batch.labels)) if batch.labels else 0
        self.channel.put(batch, len(batch.tail) + ID_BYTES * len(attempt.blobs) + label_bytes)
        attempt.sent_at = now if self.used_slots < self.slots else 0
        attempt.weight_ns = batch.cost_ns and batch.cost_ns + NS_PER_BYTE * size
        attempt.is_recalled = attempt.is_interrupted = False
        attempt.started_at = now
        attempt.frozen_ns = 0
        self.attempts[batch.number] = attempt
        attempt.share = self._find_share(batch)
        self._count(attempt, 1)

    def supply(self, now: int, answer: SoftwareSupplied, blob: BlobData | None = None) -> None:
        self.software.unanswered.discard(answer.wanted)
        if blob is not None:
            self.software.blobs[blob.id] = blob
            self.blobs.send(now, [blob], common=[blob.id])
        self.channel.put(answer, len(ascii(answer)))

    def remove(self, attempt: CallAttempt) -> None:
        del self.attempts[attempt.batch.number]
        self._count(attempt, -1)
        self.has_advanced = True

    def _count(self, attempt: CallAttempt, sign: int) -> None:
        share = attempt.share
        self.used_slots += sign * share.slots
        self.calls += sign * attempt.calls
        if share.memory:
            self.used_memory += sign * share.memory
        if share.gpus:
            self.devices.add(share.devices, share.gpus, sign)
        if attempt.weight_ns:
            self._weight_ns += sign * attempt.weight_ns
        else:
            self._unpredictable += sign * share.slots

    def recall(self, attempts: Collection[CallAttempt], running: bool, may_clean_up: bool = False) -> None:
        for attempt in attempts:
            attempt.is_recalled = True
        self.channel.put(
            RecallBatches(tuple(attempt.batch.number for attempt in attempts), running, may_clean_up),
            ID_BYTES * len(attempts),
        )

    def list_running(self) -> list[CallAttempt]:
        """Return the batches that presumably have started."""
        running, slots, memory = [], self.slots, self.status.memory
        for attempt in self.attempts.values():
            slots, memory = slots - attempt.share.slots, memory - attempt.share.memory
            if slots < 0 or memory < 0:
                break
            running.append(attempt)
        return running

    def presume_starts(self, now: int) -> list[int]:
        """Return the batches that have started on a peer before 0.6.0. It reports only that some are waiting."""
        if self.status.reason or self.channel.is_sending_blobs:
            self._obstructed_at = now
        return [
            attempt.batch.number
            for attempt in self.list_running()
            if now - max(attempt.started_at, self._obstructed_at) >= 2 * STALL_NS + self.rtt_ns
        ]

    def list_queued(self) -> list[CallAttempt]:
        """Return the batches that may not have started."""
        return list(self.attempts.values())[0 if self.status.reason else len(self.list_running()) :]

    def measure_calls(self, now: int, key: int, calls: int, busy_ns: int) -> None:
        call_ns = max(1, busy_ns // calls)
        if (times := self.times.get(key)) is None:
            if len(self.times) >= FUNCTIONS_TIMED_MAX:
                del self.times[next(iter(self.times))]
            times = self.times[key] = CallTimes(call_ns, self.slots)
        times.add(now, call_ns, busy_ns)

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
    """Note a visit, and return the batch for that peer. It names the peer's own labels, which any release matches."""
    visits = attempt.visited.count(session.node)
    if visits < len(VACANCIES_NS) - 1:
        attempt.visited += (session.node,)
    labels = tuple(match_label(wanted, session.status.labels) for wanted in attempt.batch.labels)
    return replace(attempt.batch, labels=labels, vacancy_ns=VACANCIES_NS[visits])
