"""Keeps a hub from reporting a call of a named task while a subworker still runs another copy of it.

A hub takes a sublease back from a subworker that is late or silent, and has its calls run again. The subworker goes on
with them. The coordinator cannot see that copy, so the hub applies the rule of `call_copies.py` in its place.

The calls may also go back up, and return under another lease. If they go to another peer instead, the copy runs on and
no result waits for it: it may be healthy, and halting it would leave half a file.
"""

from msgspec import Struct

from zlb.core.ids import LeaseId, NodeId
from zlb.core.interval_set import IntervalSet
from zlb.core.limits import PIECES_UNREPORTED_MAX
from zlb.core.node import Core, Subcore
from zlb.core.timers import NEVER
from zlb.protocols.search.coordinator.call_patience import HALT_NS
from zlb.protocols.search.worker.held_leases import HeldJob, HeldLease
from zlb.wire.messages import LeaseReport, TaskCancel, TaskShrink


class StraySublease(Struct):
    """A sublease that was taken back from a subworker, which still runs it."""

    worker: NodeId
    heard_at: int
    stuck_at: int
    """From then on it is halted, rather than awaited, once its calls have other results."""
    halted_at: int = NEVER
    halted_with: HeldLease | None = None
    """The lease whose halt was passed on to it. It counts as a run of that lease."""


class StraySubleases(Subcore):
    """The part of a sublease server that maintains `HeldJob.strays`."""

    def __init__(self, owner: Core, job: HeldJob, silence_ns: int) -> None:
        super().__init__(owner)
        self._job = job
        self._silence_ns = silence_ns
        self._strays: dict[LeaseId, StraySublease] = {}

    def add(self, sublease: LeaseId, stray: StraySublease, calls: IntervalSet) -> None:
        """Note that it may run `calls`, unless that is known. Those that have ended are removed from that set."""
        if calls and sublease not in self._strays:
            self._strays[sublease] = stray
            self._job.strays[sublease] = calls

    def on_report(self, now: int, sublease: LeaseId, part: LeaseReport) -> None:
        stray = self._strays.get(sublease)
        if stray is None:
            return
        stray.heard_at = now
        calls = self._job.strays[sublease]
        for interval in (*part.done, *part.returned):
            calls.remove(*interval.span)
        if part.ended:
            calls.clear()
        if not calls:
            self._forget(sublease)

    def on_tick(self, now: int) -> None:
        """Forget the silent ones, and end those for which a report waits."""
        for sublease, stray in list(self._strays.items()):
            if now - stray.heard_at >= self._silence_ns:
                self._forget(sublease)
            elif now - stray.halted_at >= HALT_NS:
                self._cancel(sublease)
            else:
                self._wind_down(now, sublease, stray)

    def shrink(self, lease: HeldLease, halt: bool) -> None:
        """Pass a TASK_SHRINK of `lease` on to those that run only calls of it."""
        for sublease, stray in self._strays.items():
            calls = self._job.strays[sublease]
            if calls.overlap(*lease.span) != list(calls):
                continue
            if halt and stray.halted_with is None:
                stray.halted_with = lease
                lease.running += 1
            self._send(stray.worker, TaskShrink(self._job.id, sublease, 0, halt))

    def cancel_all(self) -> None:
        for sublease in list(self._strays):
            self._cancel(sublease)

    def _wind_down(self, now: int, sublease: LeaseId, stray: StraySublease) -> None:
        """Let a copy beside a result start no further call. Halt it if it is stuck, and all its calls have results."""
        calls = self._job.strays[sublease]
        results = IntervalSet(piece.span for lease in self._job.leases.values() for piece in lease.pieces)
        missing = IntervalSet(calls)
        has_result = missing.take_out(results) > 0
        if not has_result and stray.halted_with is None:
            return
        is_stuck = now >= stray.stuck_at
        if stray.halted_with is not None or (is_stuck and not missing):
            stray.halted_at = min(stray.halted_at, now)
        elif is_stuck and not self._expects_results(missing):
            calls.take_out(results)  # they would wait for ever
        self._send(stray.worker, TaskShrink(self._job.id, sublease, 0, halt=stray.halted_at != NEVER))

    def _expects_results(self, calls: IntervalSet) -> bool:
        """Return whether we are still working on some of these calls."""
        if self._job.unreported >= PIECES_UNREPORTED_MAX:
            return False
        return any(calls.overlap(*lease.span) for lease in self._job.leases.values() if not lease.finished)

    def _cancel(self, sublease: LeaseId) -> None:
        self._send(self._strays[sublease].worker, TaskCancel(self._job.id, (sublease,)))
        self._job.strays[sublease].clear()  # so that its further reports cannot hold a result again
        self._forget(sublease)

    def _forget(self, sublease: LeaseId) -> None:
        stray = self._strays.pop(sublease)
        del self._job.strays[sublease]
        if stray.halted_with is not None:
            stray.halted_with.running -= 1
