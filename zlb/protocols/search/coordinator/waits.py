"""Tells the user why a job makes no progress, and decides when waiting for a peer is hopeless."""

from zlb.core.events import JobWaits
from zlb.core.ids import NodeId
from zlb.core.limits import NO_PROGRESS_NS, SECOND
from zlb.core.node import Core, Subcore
from zlb.core.timers import NEVER
from zlb.core.work import TASK_FAMILY
from zlb.protocols.search.coordinator.worker_supervisor import WorkerSupervisor

BANNED_NS = 3 * SECOND
"""When all peers are banned, how long to wait for another one: as long as the first peer may take."""
BANNED_NAMED_MAX = 4
"""Peers with a failed check in an earlier job that a message names."""
OR_LOCALLY = ", or search with --local"
REMEDY = f"Start another peer{OR_LOCALLY}"
BUSY = f"the peers are busy with other work (see zlb jobs): waiting for a free slot. {REMEDY}"
ONLY_REQUESTS = "A module of zlb peer --tasks needs options(balance=True).submit()"
ASK_FOR_VOLUNTEERS = "Volunteers get its calls only with Grid(volunteers=True)"
SLOW = f"waiting for results: the peers have their parts, but may be compiling, throttled or slow. {REMEDY}"


class WaitWatch(Subcore):
    """The part of a coordinator that watches the progress of the job of `supervisor`. It emits `JobWaits`."""

    def __init__(self, owner: Core, supervisor: WorkerSupervisor) -> None:
        super().__init__(owner)
        self._supervisor = supervisor
        self._family, _, self._task = supervisor.job.kernel.partition(":")
        self.reason = ""
        """Why the job waits, as last emitted; empty if it does not."""
        self._advanced_at = 0
        """When the job last got a result or its first peer, or was not meant to advance; see `NO_PROGRESS_NS`."""
        self._held_at = -NO_PROGRESS_NS
        """When a worker last held leases during a wait. One that has just returned a call still has its task."""
        self._banned_since = NEVER
        """Since when no neighbour has been eligible."""

    def on_advance(self, now: int) -> None:
        self._advanced_at = now

    def measure_wait_ns(self, now: int) -> int:
        return now - self._advanced_at

    def review(self, now: int, expects_results: bool) -> None:
        """Emit the reason if it has changed. Unless the coordinator `expects_results`, their absence is none."""
        reason = self._explain_wait(now, expects_results)
        if self._family == TASK_FAMILY:
            reason = reason.removesuffix(OR_LOCALLY)
        self._announce(reason)

    def on_ended(self) -> None:
        self._announce("")

    def check_bans(self, now: int) -> str:
        """Return why the job fails, if all peers are banned and no other one has come for a while; else nothing."""
        supervisor = self._supervisor
        if not supervisor.list_wanted() or supervisor.find_eligible():
            self._banned_since = NEVER
            return ""
        self._banned_since = min(self._banned_since, now)
        if now - self._banned_since < BANNED_NS:
            return ""
        if outdated := self._explain_outdated():
            return outdated
        earlier = sorted(record.node for record in supervisor.workers if record.accused and not record.tested)
        why = f"failed a check in an earlier job (see zlb grid bans): {', '.join(earlier[:BANNED_NAMED_MAX])}"
        return f"all peers are banned: {supervisor.last_ban or why}"

    def _announce(self, reason: str) -> None:
        if reason != self.reason:
            self.reason = reason
            self._emit(JobWaits(self._supervisor.job.id, reason))

    def _explain_wait(self, now: int, expects_results: bool) -> str:
        """Return why the job makes no progress, and what the user can do; empty if it does not wait."""
        supervisor = self._supervisor
        stalls = supervisor.stalls
        eligible = supervisor.find_eligible()
        if why := supervisor.ledger.explain_wait(eligible):
            return why
        if supervisor.call_copies is not None and (why := supervisor.call_copies.explain_wait()):
            return why
        if why := supervisor.scheduler.explain_slow_call(now):
            return why
        if not expects_results:
            self._advanced_at = now
        if self.measure_wait_ns(now) < NO_PROGRESS_NS:
            return ""
        holders = [record for record in supervisor.workers if record.leases]
        if unblocked := [record for record in holders if not stalls.is_blocked(record)]:
            self._held_at = now
            is_unproven = any(stalls.measure_stall_ns(now, record) < NO_PROGRESS_NS for record in unblocked)
            if is_unproven and (why := self.reason or self._explain_busy(eligible)):
                return why  # a worker that has just got its leases may turn out to be busy too
            return "" if self._family == TASK_FAMILY else SLOW  # a task may take any time
        if why := self._explain_busy(eligible):
            return why
        if not eligible and supervisor.list_wanted():
            return self._explain_outdated() or "all peers are banned from this job: waiting for another one"
        if not eligible and supervisor.neighbours:
            return f"only volunteers are connected: waiting for a trusted peer. {ASK_FOR_VOLUNTEERS}"
        if not eligible:
            return f"no peer is connected: waiting for one. {REMEDY}"
        if self._family == TASK_FAMILY:
            if now - self._held_at < NO_PROGRESS_NS:
                return ""
            return self._explain_missing_task()
        return f"all peers are paused, busy or too far away: waiting for one. {REMEDY}"

    def _explain_missing_task(self) -> str:
        advice = [ONLY_REQUESTS]
        if self._supervisor.is_private():
            advice.append(ASK_FOR_VOLUNTEERS)
        return f"no free peer has the task {self._task} installed: waiting for one. {'. '.join(advice)}"

    def _explain_busy(self, eligible: list[NodeId]) -> str:
        workers = self._supervisor.workers
        records = (workers[node] for node in eligible if node in workers)
        return BUSY if any(map(self._supervisor.stalls.is_blocked, records)) else ""

    def _explain_outdated(self) -> str:
        """Name the peers that are too old for the job; empty if there are none."""
        supervisor = self._supervisor
        nodes = sorted(filter(supervisor.explain_outdated, supervisor.list_wanted()))
        if not nodes:
            return ""
        return f"{', '.join(nodes[:BANNED_NAMED_MAX])} {supervisor.explain_outdated(nodes[0])}"
