"""One program's session on a peer. Messages call it a *run*, as in `RunOpen`.

If a session ended with its connection, a minute without a network would waste hours of work. So a session that loses
its link is only DETACHED: its calls go on, and their results and output wait in its channel. But its submitter may
never return, so its calls are suspended while other programs need their slots, and it expires after a grace period.

A `HostedSession` passes the submitter's items (`receive`) and the driver's reports (`on_report`, `on_ended`) to its
blobs, batches and software. They put their answers into the channel, and `transmit` sends them at the end of each step.

Three rules span several parts, so the session applies them:

* **Room** is space on the peer's disk (`room.py`). The room holds back the look-up of a file until a batch that needs
  it has reserved space. A confined session has a quota instead, and no room.
* A fetch is **parked** while no batch here needs its file, as after a recall. It keeps what has arrived, and the next
  batch that needs the file resumes it.
* A result is **handed** to a keeper on this machine by its path. We keep it until the keeper has linked its files, or
  send its bytes if the keeper cannot.
"""

from enum import Enum, auto

from msgspec.structs import replace

from zlb.core import limits
from zlb.core.capacity import SLOTS_TAKEN
from zlb.core.devices import GPUS_TAKEN
from zlb.core.disk_room import ROOM_TAKEN
from zlb.core.node import Subcore
from zlb.core.timers import NEVER
from zlb.protocols.calls.admission import STALL_NS
from zlb.protocols.calls.channel import BlobData, CallChannel
from zlb.protocols.calls.host.batches import HostedBatches
from zlb.protocols.calls.host.blobs import HostedBlobs
from zlb.protocols.calls.host.driver import (
    DiscardSession,
    PrepareSoftware,
    Reported,
    SoftwareArrived,
    ThrottleSession,
)
from zlb.protocols.calls.host.room import SessionRoom
from zlb.protocols.calls.host.shared import HostContext, HostMode
from zlb.protocols.calls.host.terms import SessionTerms
from zlb.protocols.calls.run_software import HostedSoftware
from zlb.protocols.transfer.file_fetches import FileMissing
from zlb.wire.call_batches import INSTALLING, PEER_LEFT, Died, Finished, RunSetup
from zlb.wire.call_messages import (
    BatchEnded,
    BlobCached,
    BlobInResult,
    BlobNearby,
    BlobOffered,
    BlobPiece,
    BlobStored,
    BlobWanted,
    CallBatch,
    CallOutput,
    ChannelMessage,
    FileSizes,
    RecallBatches,
    ReleaseBlobs,
    ReleaseResult,
    RunProgress,
    SmallBlob,
    SoftwareReport,
    SoftwareSupplied,
    SoftwareWanted,
    derive_token,
)

NO_SETUP = RunSetup()


class HostedSessionState(Enum):
    """Whether a peer can reach a session's submitter."""

    ATTACHED = auto()
    """The link is up. Every session begins so."""
    DETACHED = auto()
    """The link is down. Nothing is sent, no file is fetched, and the grace period runs."""
    DISCARDED = auto()
    """It has left the `SessionTable`, and holds nothing. Its frames are answered with `RunClosed`."""


class HostedSessionEvent(Enum):
    """What can happen to a session on a peer."""

    LINK_UP = auto()
    LINK_DOWN = auto()
    EXPIRED = auto()
    """The grace period is over."""
    ENDED = auto()
    """Its submitter has exited, another session replaces it, or its directory was deleted."""


ATTACHED = HostedSessionState.ATTACHED
DETACHED = HostedSessionState.DETACHED
DISCARDED = HostedSessionState.DISCARDED

TRANSITIONS: dict[HostedSessionState, dict[HostedSessionEvent, HostedSessionState]] = {
    ATTACHED: {
        HostedSessionEvent.LINK_UP: ATTACHED,
        HostedSessionEvent.LINK_DOWN: DETACHED,
        HostedSessionEvent.ENDED: DISCARDED,
    },
    DETACHED: {
        HostedSessionEvent.LINK_UP: ATTACHED,
        HostedSessionEvent.LINK_DOWN: DETACHED,  # the grace period begins again
        HostedSessionEvent.EXPIRED: DISCARDED,
        HostedSessionEvent.ENDED: DISCARDED,
    },
    DISCARDED: {},
}
"""An event that is not listed is a bug in this package."""


class HostedSession(Subcore):
    """All that a peer knows of one program.

    Its parts must not refer back to it. The files of undelivered results are deleted with their last reference, which
    a cycle would delay.
    """

    def __init__(self, host: HostContext, number: int, terms: SessionTerms) -> None:
        super().__init__(host.core)
        self._host = host
        self.number = number
        """Its name in orders to the driver, and in reports."""
        self.terms = terms
        self.state = ATTACHED
        self.expires_at = NEVER
        """In DETACHED: the end of the grace period. Only `CallHost.on_tick` enforces it, so a link may return first."""
        self.channel = CallChannel(derive_token(terms.token))
        """Delivers items once and in order, also across a lost link."""
        self.blobs = HostedBlobs(host, number, terms, self.channel)
        self.batches = HostedBatches(host, number, terms, self.channel)
        self._software = HostedSoftware()
        self._setup = NO_SETUP
        """The latest one, which applies to the batches that follow it."""
        self._handed: dict[int, BlobData] = {}
        """The results whose files a keeper on this machine has yet to link, by blob."""
        self._driver_reason = ""
        """Why the driver lets started batches wait; empty if it does not."""
        self._told_reason = ""
        """The result of `_explain_wait` that the submitter was told last."""
        self._told_throttle = False, False
        """`is_suspended` and `is_congested` of the latest `ThrottleSession`."""

    @property
    def is_drained(self) -> bool:
        """Whether the submitter knows how all batches have ended, and has their results."""
        if self.batches.count or self._handed:
            return False
        return not (self.channel.backlog_bytes or self.channel.is_sending_blobs)

    # -- its life

    def _apply(self, now: int, event: HostedSessionEvent) -> None:
        self.state = TRANSITIONS[self.state][event]
        self.expires_at = NEVER
        if self.state is DETACHED:
            self.expires_at = now + self.terms.grace_ns

    def on_link(self, now: int, is_up: bool) -> None:
        self.channel.probe(now)
        if is_up:
            self._apply(now, HostedSessionEvent.LINK_UP)
        else:
            self._apply(now, HostedSessionEvent.LINK_DOWN)
            self._out += self.blobs.files.rewind(now)

    def close(self, now: int, cause: HostedSessionEvent) -> None:
        """Give back all that it holds. Only `SessionTable.discard` calls this."""
        self._apply(now, cause)
        self._emit(DiscardSession(self.number))
        self.batches.close(now)
        self.blobs.close(now)
        self._host.results.drop_session(self.number)

    def follow_mode(self, now: int) -> None:
        """Tell the submitter of the peer's new `HostMode`, and treat the batches as that demands."""
        availability = self._host.availability
        self._send_status()
        if availability.mode is HostMode.OPEN:
            if self._setup is not NO_SETUP:
                self._prepare_software(now)
            return
        must_interrupt = availability.mode is HostMode.STOPPING
        if must_interrupt:
            self.batches.mark_interrupted(availability.closed_reason)
        # Batches that were out of reach or frozen may have been repeated elsewhere.
        may_clean_up = self.state is ATTACHED and not availability.pause_reason
        numbers = self.batches.list_numbers()
        self._recall(now, RecallBatches(numbers, running=must_interrupt, may_clean_up=may_clean_up))

    # -- from the submitter

    def receive(self, now: int, message: ChannelMessage) -> None:
        room = self.batches.room
        for item in self.channel.receive(now, message):
            match item:
                case CallBatch():
                    self._add_batch(item)
                case RunSetup():
                    self._setup = item
                    self._prepare_software(now)
                case SoftwareSupplied() if self._software.has_begun:
                    self._software.arriving.append(item)
                case RunProgress(report):
                    self._host.progress.keep(now, self.terms.submitter, report)
                case RecallBatches():
                    self._recall(now, item)
                case SmallBlob() | BlobPiece():
                    self.blobs.receive(item)
                case BlobCached():
                    self._look_up(item)
                case BlobNearby():
                    self.blobs.link_nearby(item)
                case ReleaseBlobs():
                    self._release_blobs(now, item)
                case FileSizes() if room:
                    room.add_sizes(item)
                case BlobOffered():
                    self.blobs.fetch(now, item)
                case BlobInResult():
                    self.blobs.take_from_result(now, item)
                case ReleaseResult(result):
                    self._release_result(result)
                case BlobWanted(result) if result in self._handed:  # the keeper could not link it
                    self.channel.put_blob(self._handed.pop(result))
        self._queue_complete(now)

    def _add_batch(self, batch: CallBatch) -> None:
        """Queue a batch, and resume the parked fetches of its files."""
        is_waiting = self.batches.add(self._setup, batch)
        if is_waiting and self.blobs.files.has_parked:
            self.blobs.files.resume(self._setup.blobs + batch.blobs)

    def _look_up(self, question: BlobCached) -> None:
        """Look for a file in the store, unless it has no room yet. Then `reserve_room` does so later."""
        room = self.batches.room
        if not (room and room.holds_back(question)):
            self.blobs.look_up(question)

    def _release_blobs(self, now: int, release: ReleaseBlobs) -> None:
        self.blobs.release(now, release)
        if room := self.batches.room:
            room.forget(release.blobs)

    def _release_result(self, result: int) -> None:
        """Forget a result, whether it was kept for later calls or handed to a keeper."""
        self._host.results.drop(self.number, result)
        self._handed.pop(result, None)

    def _recall(self, now: int, recall: RecallBatches) -> None:
        """Return or stop batches, and park the fetches of the files that only they have needed."""
        self.batches.recall(now, recall)
        if self.blobs.linking:
            needed = self.batches.list_needed_blobs()
            needed.update(answer.blob for answer in self._software.arriving)
            self.blobs.files.park_all_but(needed)

    def _queue_complete(self, now: int) -> None:
        """Call this whenever a waiting batch may have got its room, a blob or the software."""
        if self.batches.waiting and self._software.preparing_since == NEVER:
            self.batches.queue_complete(now, self.blobs.present)

    def on_fetched(self, now: int, name: bytes) -> None:
        self.blobs.on_fetched(now, name)
        self._queue_complete(now)

    # -- from the driver

    def on_report(self, now: int, report: Reported) -> None:
        """Handle any report but `BatchEnded` and `FilesDeleted`, which the `CallHost` takes."""
        match report:
            case CallOutput():
                self.channel.put(report, len(report.data) + len(report.tail))
            case BlobStored():
                if self.blobs.on_stored(now, report):
                    self._queue_complete(now)
            case BlobCached() | BlobWanted():
                self.blobs.on_lost(report)
            case FileMissing():
                self.blobs.files.on_missing(now, report)
            case SoftwareWanted():
                self.channel.put(report, len(ascii(report)))
            case SoftwareReport():
                self._on_software_report(now, report)
            case str():
                self._driver_reason = report

    def on_ended(self, now: int, ended: BatchEnded, results: BlobData | None) -> None:
        """Tell the submitter how a started batch has ended. Large `results` are a blob of their own."""
        if devices := self.batches.admission.devices:
            ended = replace(ended, devices=devices.get(ended.number, ()))
        interruption = self.batches.end(now, ended, results)
        if interruption:
            departure = Died(f"{PEER_LEFT} ({interruption})")
            self.channel.put(BatchEnded(ended.number, departure, devices=ended.devices), len(interruption))
            return
        self._host.tallies.add(self.terms.submitter, ended)
        if results is not None:
            self._send_results(now, results)
        outcome = ended.outcome
        if isinstance(outcome, Finished) and isinstance(outcome.results, bytes):
            size = len(outcome.results) + len(outcome.last_error.encode())
        else:
            size = len(repr(outcome))
        self.channel.put(ended, size)

    def _send_results(self, now: int, results: BlobData) -> None:
        has_files = results.is_streamed
        if has_files and self.terms.is_nearby:
            self._handed[results.id] = results
            self.channel.put(BlobNearby(results.id, results.location), len(results.location))
            return
        self.channel.put_blob(results)
        if not self._host.driver.has_disk_room():
            self._host.results.clear()
        elif self.terms.keeps_results and not has_files:
            self._host.results.keep(now, self.number, results)

    # -- software: see `../run_software.py`

    def _prepare_software(self, now: int) -> None:
        """Begin with the first set-up that needs it. A peer that is closed installs nothing."""
        if self._software.has_begun or self._host.availability.closed_reason:
            return
        terms = self.terms
        if self._setup.has_software or not self._host.driver.has_python(terms.python):
            self._software.has_begun = True
            self._software.preparing_since = now
            self._emit(PrepareSoftware(self.number, self._setup, terms.python, terms.supplies_software))

    def _on_software_report(self, now: int, report: SoftwareReport) -> None:
        self.channel.put(report, len(ascii(report)))
        if report.state in ("ready", "failed"):  # after a failure, the driver ends each batch with the reason
            self._software.preparing_since = NEVER
            self._queue_complete(now)

    def _follow_software(self, now: int) -> None:
        """Pass on what has arrived, and wake up when `_explain_wait` will find the installation slow."""
        for answer in self._software.take_arrived(self.blobs.present):
            self._emit(SoftwareArrived(self.number, answer))
        slow_at = self._software.preparing_since + STALL_NS
        if now < slow_at:
            self._host.timers.poll_by(slow_at)

    # -- room on the disk: see `room.py`

    def reserve_room(self, now: int, room: SessionRoom) -> None:
        """Let waiting batches reserve room, and look up the files of those that have got it."""
        has_advanced = self.batches.reserve_room(now, room)
        for question in room.due:
            self.blobs.look_up(question)
        room.due.clear()
        if has_advanced:
            self._queue_complete(now)

    def report_postponed(self, room: SessionRoom) -> None:
        """Tell the submitter which files have no room yet, so that no other peer waits for our copies."""
        for blob in sorted(room.postponed):
            self.channel.put(BlobStored(blob, ""))
        room.postponed.clear()

    def release_idle_files(self, now: int) -> None:
        """Let the store evict the files that only later batches might need."""
        room = self.batches.room
        if room is None:
            return
        if idle := room.unclaim_idle(now, self.blobs.present):
            self.blobs.release(now, ReleaseBlobs(idle))

    # -- the end of each step

    def transmit(self, now: int) -> None:
        """Tell the submitter and the driver what has changed."""
        if self._software.preparing_since != NEVER or self._software.arriving:
            self._follow_software(now)

        reason = self._explain_wait(now)
        if reason != self._told_reason:
            self._told_reason = reason
            self._send_status()

        if self.state is ATTACHED:
            if self.blobs.files.queued:
                self._out += self.blobs.files.advance(now)
            for message in self.channel.poll(now):
                self._send(self.terms.submitter, message)

        is_paused = self._host.availability.pause_reason != ""
        is_suspended = is_paused or self.batches.admission.is_suspended
        is_congested = self.channel.backlog_bytes > limits.RUN_BACKLOG_BYTES_MAX
        if (is_suspended, is_congested) != self._told_throttle:
            self._told_throttle = is_suspended, is_congested
            self._emit(ThrottleSession(self.number, is_suspended, is_congested))

    def _explain_wait(self, now: int) -> str:
        """Return why batches are held up here, so that the submitter prefers other peers; empty if they are not."""
        admission = self.batches.admission
        room = self.batches.room
        long_ago = now - STALL_NS
        if self._software.preparing_since <= long_ago:
            return INSTALLING
        if admission.is_locked_out:  # the timer for stalls makes it look again
            return GPUS_TAKEN
        if room and room.waiting_since <= long_ago:
            return ROOM_TAKEN
        if self._driver_reason:
            return self._driver_reason
        if admission.is_stalled:
            return SLOTS_TAKEN
        return ""

    def _send_status(self) -> None:
        status = self._host.availability.describe(self._told_reason)
        self.channel.put(status, len(status.reason) + len(repr(status.labels)))

    def validate_state(self) -> None:
        assert self.state is not DISCARDED, "a discarded session is still in the table"
        assert (self.state is DETACHED) == (self.expires_at != NEVER), "exactly the detached sessions expire"
        if self._handed:
            assert self.terms.is_nearby, "a file was handed to another machine"
        self.blobs.validate_state()
        self.batches.validate_state()
