"""Reports a worker's progress, and resends each report until the coordinator has made it durable."""

from collections.abc import Iterator
from itertools import islice

from zlb.core import limits
from zlb.core.limits import SECOND
from zlb.core.node import Core, Subcore
from zlb.core.timers import NEVER
from zlb.protocols.search.coordinator.job_warnings import CompareVersions
from zlb.protocols.search.worker.held_leases import HeldJob
from zlb.protocols.search.worker.lease_requests import RETRY_NS_MAX, LeaseRequester
from zlb.protocols.search.worker.subleasing import Subleasing
from zlb.wire.messages import (
    TaskReport,
)

KEPT_NS = 10 * SECOND
"""Resend a report if its durability acknowledgement has not arrived by then."""


class LeaseReporter(Subcore):
    """The part of a worker that reports on its leases.

    At most `REPORTS_UNACKED_MAX` reports of a job are in flight. `sequence` is shared with `requester`.
    """

    def __init__(
        self,
        owner: Core,
        sequence: Iterator[int],
        requester: LeaseRequester,
        subleasing: Subleasing,
        compare_versions: CompareVersions,
    ) -> None:
        super().__init__(owner)
        self.incarnation = requester.incarnation
        self.config = requester.config
        self._sequence = sequence
        self._requester = requester
        self._subleasing = subleasing
        self._compare_versions = compare_versions

    def schedule(self, at: int, job: HeldJob) -> None:
        if job.unacknowledged < limits.REPORTS_UNACKED_MAX:
            job.report_at = min(job.report_at, at)

    def send(self, now: int, job: HeldJob) -> bool:
        """Report what is new, and that we are alive. Return whether a report was sent."""
        job.report_at = NEVER
        if not (job.leases or job.orphans):
            return False
        if job.unacknowledged >= limits.REPORTS_UNACKED_MAX:
            return False
        everything = now >= job.beat_at
        if everything:
            job.beat_at = now + self.config.report_ns
        parts, receipts = job.take_parts(everything)
        if not parts:
            job.report_at = job.beat_at
            return False
        self._out += job.claims
        number = next(self._sequence)
        bans = tuple(islice(job.bans.values(), limits.SUBWORKER_SPANS_MAX))
        has_failed = any(part.error for part in parts)
        if (
            has_failed
            and job.spec is not None
            and (why := self._compare_versions(job.kernel, job.spec.kernel_version))
        ):
            job.warnings.add([f"{self._subleasing.me} {why}"])
        report = TaskReport(
            job.id, self.incarnation, number, parts, job.epoch, bans, warnings=job.warnings.take()
        )
        job.reports[number] = waiting = self._requester.send_until_answered(now, job, report)
        waiting.receipts = receipts
        if job.leases or job.orphans:
            job.report_at = now if job.has_unsent_results else job.beat_at
        return True

    def on_ack(self, now: int, job: HeldJob, sequence: int, kept: bool) -> None:
        was_full = job.unacknowledged >= limits.REPORTS_UNACKED_MAX
        report = job.reports.get(sequence)
        if report is None:
            return
        had_arrived = report.arrived
        report.arrived = True
        if kept:
            del job.reports[sequence]
            self._subleasing.on_kept(job, report.receipts)
        else:
            report.resend_at = now + KEPT_NS
            report.wait_ns = KEPT_NS // 2  # doubled when it is sent again
        if had_arrived:
            return
        job.answer_ns = now - report.sent_at
        for later, waiting in job.reports.items():
            if later > sequence and not waiting.arrived:  # under way: links are in order
                waiting.resend_at = max(waiting.resend_at, now + waiting.wait_ns)
        may_end_lease = job.acknowledge(report.message)
        was_held_back = was_full and job.has_unsent_results
        if may_end_lease or was_held_back:
            self.schedule(now, job)
        elif job.report_at == NEVER and job.leases:
            job.report_at = job.beat_at

    def resend_due(self, now: int, job: HeldJob) -> bool:
        """Resend the job's unanswered request and reports, with exponential backoff. Return whether any was due."""
        resent = False
        for pending in (job.request, *job.reports.values()):
            if pending is not None and now >= pending.resend_at:
                pending.wait_ns = min(2 * pending.wait_ns, KEPT_NS if pending.arrived else RETRY_NS_MAX)
                pending.resend_at = now + pending.wait_ns
                pending.is_repeated = True
                self._send(job.coordinator, pending.message)
                resent = True
        return resent
