"""Tells the user why calls are not running.

A program that waits in silence looks hung, but most waits are over in a moment. So the reasons are collected at every
tick, and each is reported once it has lasted. That the program's own calls fill the slots is no reason.
"""

from enum import Enum, auto
from typing import NamedTuple

from zlb.core import limits
from zlb.core.capacity import SLOTS_TAKEN
from zlb.core.devices import GPUS_TAKEN
from zlb.core.limits import MS, SECOND
from zlb.core.node import Core, Subcore
from zlb.core.timers import NEVER
from zlb.protocols.calls.call_attempt import CallAttempt
from zlb.protocols.calls.events import CallsWait, TransferAwaited
from zlb.protocols.calls.program_peers import ProgramPeers
from zlb.protocols.calls.session import PeerSession
from zlb.protocols.calls.software_notices import SoftwareNotices
from zlb.protocols.calls.unplaced_batches import UnplacedBatches
from zlb.wire.call_batches import INSTALLING

TICK_NS = 500 * MS
"""The period of the scheduler's tick."""
EXPLAIN_TICKS = 7
"""A reason for waiting is reported once it has lasted this long."""
ANNOUNCEMENT_TICKS = 60
"""The same for an installation that a peer is about to announce, which says more."""
TRANSFERRING = "data is still being transferred"


class _Cause(Enum):
    """What calls wait for, as far as that changes how it is reported."""

    TRANSFER = auto()
    INSTALLATION = auto()
    OTHER = auto()


class _Reason(NamedTuple):
    """One reason for waiting, with its text for the user."""

    text: str
    cause: _Cause = _Cause.OTHER


class WaitReasons(Subcore):
    """The part of the scheduler that emits `CallsWait`. It changes nothing in the others."""

    def __init__(
        self, owner: Core, peers: ProgramPeers, unplaced: UnplacedBatches, software: SoftwareNotices
    ) -> None:
        super().__init__(owner)
        self._peers = peers
        self._unplaced = unplaced
        self._software = software
        self._ticks: dict[_Reason, int] = {}
        """How long each present reason has lasted. It is replaced as a whole, because other threads read it."""

    def on_tick(self, now: int) -> None:
        reasons = [self._explain_peer(now, session) for session in self._peers.sessions.values()]
        reasons += [self._explain_unplaced(now, attempt) for attempt in self._unplaced.attempts.values()]
        was_transferring = self._is_transferring()
        self._ticks = {reason: self._ticks.get(reason, 0) + 1 for reason in reasons if reason}
        for reason, ticks in self._ticks.items():
            if ticks == self._choose_report_tick(reason):
                self._emit(CallsWait(reason.text))
        if self._is_transferring():
            self._emit(TransferAwaited(is_first=not was_transferring))

    def explain(self) -> str:
        """Return what calls have been waiting for, if anything. For any thread."""
        for reason, ticks in self._ticks.items():
            if ticks >= EXPLAIN_TICKS:
                return reason.text
        return ""

    def is_hindered(self) -> bool:
        """Return whether calls have been waiting, and a peer could not start one in a free slot. For any thread."""
        if not self.explain():
            return False
        return any(map(_is_hindered, list(self._peers.sessions.values())))

    def _is_transferring(self) -> bool:
        return any(reason.cause in (_Cause.TRANSFER, _Cause.INSTALLATION) for reason in self._ticks)

    def _choose_report_tick(self, reason: _Reason) -> int:
        if reason.cause is _Cause.INSTALLATION:
            if self._software.has_announced:
                return NEVER
            if self._software.expects_announcement:
                return ANNOUNCEMENT_TICKS
        return EXPLAIN_TICKS

    def _explain_peer(self, now: int, session: PeerSession) -> _Reason | None:
        if not session.attempts and not self._unplaced.attempts:
            return None
        if session.is_detached:
            grace_s = limits.RUN_GRACE_NS // SECOND
            return _Reason(f"{session.node}: it does not answer, and has {grace_s} s to return")
        if reported := session.status.reason:
            cause = _Cause.INSTALLATION if reported.endswith(INSTALLING) else _Cause.OTHER
            return _Reason(f"{session.node}: {reported}", cause)
        is_transferring = session.blobs.is_incomplete or session.results
        if is_transferring and session.ended_at < now - TICK_NS:
            return _Reason(f"{session.node}: {TRANSFERRING}", _Cause.TRANSFER)
        return None

    def _explain_unplaced(self, now: int, attempt: CallAttempt) -> _Reason | None:
        peers = self._peers
        if attempt.options.awaited and not peers.quarantine.list_suitable(now, attempt, may_probe=False):
            return _Reason(f"another machine: {attempt.options.awaited}, and they wait without limit")
        limit = _describe_limit(attempt.options.wait_ns)
        if not peers.sessions:
            return _Reason(f"a peer: none is connected, and they wait {limit}")
        awaited = peers.absences.list_awaited(now, attempt)
        if awaited and not peers.quarantine.list_suitable(now, attempt, may_probe=False):
            return _Reason(f"{', '.join(awaited)}: no other peer suits them, and they wait {limit}")
        if not attempt.options.awaits_newcomer:
            return None
        if why := peers.explain_misfit(attempt.batch.needs):
            return _Reason(f"another peer, {limit}, because of what a call asks for: {why}")
        return None


def _describe_limit(wait_ns: int) -> str:
    if wait_ns == NEVER:
        return "without limit"
    return f"up to {wait_ns / SECOND:g} s"


def _is_hindered(session: PeerSession) -> bool:
    if session.functions.unloadable:
        return True
    if session.channel.is_sending_blobs or session.blobs.awaited:
        return True
    return session.slots > 0 and session.status.reason not in ("", SLOTS_TAKEN, GPUS_TAKEN)
