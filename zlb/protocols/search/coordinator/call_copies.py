"""Holds the result of a named task's call while another copy of that call runs on a live peer.

Whoever gets a result reads what the call has written, and the other copy may be rewriting just that. There is another
copy if a volunteer was late, or a worker was silent for a while. The coordinator cannot simply stop it,
because that would leave half a file. So the copy may finish, unless it counts as stuck:

```
 running ──another copy returns──► finishing ──stuck──► halted
                                       └──────────────────┴──it returns | its lease ends──► the result is released
```

A held result is in no checkpoint. If the coordinator fails meanwhile, the call is repeated as after any loss.
"""

from collections.abc import Iterable
from typing import NamedTuple

from msgspec import Struct

from zlb.core.ids import JobId, LeaseId, NodeId
from zlb.core.interval_set import IntervalSet
from zlb.core.node import Core, Subcore
from zlb.core.timers import NEVER
from zlb.protocols.search.coordinator.call_patience import HALT_NS, CallPatience
from zlb.protocols.search.coordinator.ledger import AcceptedReport, Lease, Ledger
from zlb.wire.messages import TaskShrink


class HeldResult(NamedTuple):
    """The result of one call, and the worker that has reported it."""

    finder: NodeId
    report: AcceptedReport


class OtherCopy(Struct):
    """A lease that has yet to report a call whose result is held."""

    lease: Lease
    given_up_at: int = -1
    """Its `advanced_at` when it was judged not worth waiting for. A later result of it refutes that."""
    halted_at: int = NEVER


class CallCopies(Subcore):
    """The part of a supervisor that holds results, and ends the copies for which they wait."""

    def __init__(self, owner: Core, job: JobId, ledger: Ledger, calls: CallPatience, silence_ns: int) -> None:
        super().__init__(owner)
        self._job = job
        self._ledger = ledger
        self._calls = calls
        self._silence_ns = silence_ns
        self.held: dict[int, HeldResult] = {}
        """By the number of the call. To be read only."""
        self._copies: dict[LeaseId, OtherCopy] = {}
        self._strays: dict[LeaseId, Lease] = {}
        """Leases that have ended here, but whose workers have come back and still report them."""

    def on_report(self, lease: Lease, has_ended: bool) -> None:
        """Called for each part of a report about this lease."""
        if has_ended or lease.id in self._ledger.leases:
            self._strays.pop(lease.id, None)
        else:
            self._strays[lease.id] = lease

    def hold(self, now: int, finder: NodeId, lease: Lease | None, report: AcceptedReport) -> AcceptedReport:
        """Hold the results that `finder` has reported under `lease`, if they have other copies. Return the rest."""
        doubled = IntervalSet()
        for other in self._list_possible_copies(now, lease):
            spans = [piece for span in report.done for piece in other.unreported.overlap(*span)]
            for span in spans:
                doubled.add(*span)
            if spans:
                copy = self._copies.setdefault(other.id, OtherCopy(other))
                if self._is_given_up(other, finder, lease):
                    copy.given_up_at = other.advanced_at
                self._wind_down(now, copy)
        if not doubled:
            return report
        hits = {hit.n: hit for hit in report.hits}
        for start, stop in doubled:
            for call in range(start, stop):
                own = AcceptedReport([(call, call + 1)], [hits.pop(call)] if call in hits else [])
                self.held.setdefault(call, HeldResult(finder, own))
        done = IntervalSet(report.done)
        done.take_out(doubled)
        return AcceptedReport(list(done), list(hits.values()))

    def release(self, now: int) -> list[HeldResult]:
        """Take out the results whose other copies have ended."""
        running = [copy for copy in self._copies.values() if self._is_running(now, copy.lease)]
        self._copies = {copy.lease.id: copy for copy in running}
        free = [call for call in self.held if self._find_copy(call) is None]
        return [self.held.pop(call) for call in free]

    def sweep(self, now: int) -> list[Lease]:
        """Halt copies that have become stuck, and repeat lost messages. Return the leases that do not halt."""
        self._strays = {one.id: one for one in self._strays.values() if self._is_running(now, one)}
        disobedient = []
        for copy in list(self._copies.values()):
            if now - copy.halted_at < HALT_NS:
                self._wind_down(now, copy)
            else:
                del self._copies[copy.lease.id]
                disobedient.append(copy.lease)
        return disobedient

    def explain_wait(self) -> str:
        """Return why a result is held; empty if none is, or its other copy is being halted."""
        for call in self.held:
            copy = self._find_copy(call)
            if copy is None or copy.halted_at != NEVER:
                continue
            wait = (
                f"call {call} has a result, which waits for another copy of the call on {copy.lease.worker}"
            )
            return f"{wait}: that copy may still write the call's files"
        return ""

    def _list_possible_copies(self, now: int, lease: Lease | None) -> Iterable[Lease]:
        """Only a late or orphaned result needs a pass over all leases."""
        live = self._ledger.leases
        others = [stray for stray in self._strays.values() if self._is_running(now, stray)]
        if lease is None or lease.id not in live:
            others += live.values()
        elif lease.twin is not None:
            others.append(live[lease.twin])
        return others

    def _is_given_up(self, other: Lease, finder: NodeId, lease: Lease | None) -> bool:
        """Return whether to halt `other` at once, now that `finder` has reported one of its calls under `lease`."""
        is_volunteer = self._calls.is_volunteer
        if is_volunteer(other.worker) and is_volunteer(finder):
            return True
        is_earlier = lease is not None and lease.id > other.id
        return is_earlier and is_volunteer(other.worker)

    def _wind_down(self, now: int, copy: OtherCopy) -> None:
        """Let a copy start no further call. Halt it if it is stuck, and the job needs nothing else of it."""
        lease = copy.lease
        if lease.remaining and lease.twin is not None:  # it is still in a race for other calls
            return
        is_stuck = copy.given_up_at == lease.advanced_at or now - lease.advanced_at > self._calls.trusted_ns
        if is_stuck and not lease.remaining:
            copy.halted_at = min(copy.halted_at, now)
        self._send(lease.worker, TaskShrink(self._job, lease.id, 0, halt=copy.halted_at != NEVER))

    def _is_running(self, now: int, lease: Lease) -> bool:
        if lease.id in self._ledger.leases:
            return True
        return lease.id in self._strays and now - lease.heard_at < self._silence_ns

    def _find_copy(self, call: int) -> OtherCopy | None:
        return next((copy for copy in self._copies.values() if call in copy.lease.unreported), None)
