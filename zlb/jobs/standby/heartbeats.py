"""Keeps a peer's jobs in touch with their other copies.

```
 the keeper's thread ── follow(jobs), after each scan ──► a thread for each partner machine ── SyncJob ──► partner
 the keeper's thread ◄─────────────────────────────────────────────── answer ◄──────────────── SyncJob ─── partner
```

A dead partner thus delays neither the keeper nor the jobs that have another partner.
"""

import threading
import time
from collections.abc import Callable, Iterable
from pathlib import Path

from zlb.core.errors import ZlbError
from zlb.core.ids import NodeId
from zlb.core.limits import JOB_HEARTBEAT_NS, RESTING_HEARTBEAT_NS, SECOND
from zlb.jobs.folder import JobFolder
from zlb.jobs.job_peers import JobPeers
from zlb.jobs.standby.job_copy import JobCopy, MirrorProcess
from zlb.membership.grid_target import find_grid_peers
from zlb.wire.job_grant import JobGrant
from zlb.wire.job_messages import NO_SUCH_JOB, JobRefused, JobReply, RefusalCode, SyncJob
from zlb.wire.job_pair import CopyState

RENEW_S = 300.0
"""How often the grid's peers are looked up again while a partner is missing. Each new link is a line in their logs."""


class PartnerHeartbeats:
    """The copies of all jobs with a standby in one state directory. Only the keeper's thread calls its methods.

    The three functions are called from any thread. See `MirrorProcess` and `JobCopy` for the first two.
    """

    def __init__(
        self,
        state_dir: Path,
        explain_obstacle: Callable[[JobGrant], str],
        on_changed: Callable[[], None],
        report: Callable[[str], None],
    ) -> None:
        self._state_dir = state_dir
        self._explain_obstacle = explain_obstacle
        self._on_changed = on_changed
        self._report = report
        self._copies: dict[str, JobCopy] = {}
        self._senders: dict[str, _HeartbeatSender] = {}
        """By the partner's fingerprint."""

    def follow(self, jobs: Iterable[str]) -> None:
        """Send heartbeats for these jobs from now on, and for no others."""
        wanted = set(jobs)
        for job in self._copies.keys() - wanted:
            self._copies.pop(job).close()
        for job in wanted - self._copies.keys():
            self._add_copy(job)
        by_partner: dict[str, list[JobCopy]] = {}
        for copy in self._copies.values():
            by_partner.setdefault(copy.partner.machine, []).append(copy)
        for machine in self._senders.keys() - by_partner.keys():
            self._senders.pop(machine).set_copies([])
        for machine, copies in by_partner.items():
            if machine in self._senders:
                self._senders[machine].set_copies(copies)
            else:
                self._senders[machine] = _HeartbeatSender(self._state_dir, machine, copies, self._report)

    def has_asked(self, job: str) -> bool:
        return job in self._copies and self._copies[job].has_asked

    def answer(self, machine: str, ask: SyncJob) -> CopyState:
        """`machine` is the fingerprint that the asker's link has proved. Raise `OSError` or `ZlbError`."""
        copy = self._copies.get(ask.job)
        if copy is None or copy.partner.machine != machine:
            raise JobRefused(NO_SUCH_JOB)
        copy.on_heard(ask.state)
        return copy.describe()

    def _add_copy(self, job: str) -> None:
        folder = JobFolder.locate(self._state_dir, job)
        try:
            partner = folder.read_record().partner
        except OSError, ZlbError:  # it was just deleted, or the next scan reports the damage
            return
        if partner:
            mirror = MirrorProcess(folder, self._explain_obstacle)
            self._copies[job] = JobCopy(folder, partner, mirror, self._on_changed)


class _HeartbeatSender:
    """The thread for one partner machine. It has links of its own, as a job command has, and ends with its last job."""

    def __init__(
        self, state_dir: Path, machine: str, copies: list[JobCopy], report: Callable[[str], None]
    ) -> None:
        self._state_dir = state_dir
        self._machine = machine
        self._copies = copies
        self._report = report
        self._due_at: dict[JobCopy, int] = {}
        self._peers: JobPeers | None = None
        self._renew_at = 0.0
        self._nodes: list[NodeId] = []
        """The partner's peers. It is empty from a heartbeat without an answer until the next pass."""
        self._has_changed = threading.Event()
        threading.Thread(target=self._run, name="zlb-heartbeats", daemon=True).start()

    def set_copies(self, copies: list[JobCopy]) -> None:
        if copies != self._copies:
            self._copies = copies
            self._has_changed.set()

    def _run(self) -> None:
        while copies := self._copies:
            self._due_at = {copy: self._due_at.get(copy, 0) for copy in copies}
            due = [copy for copy in copies if self._due_at[copy] <= time.monotonic_ns()]
            if due and not self._nodes:
                self._attempt(self._connect)
            for copy in due:
                self._attempt(self._send, copy)
            self._has_changed.wait(JOB_HEARTBEAT_NS / SECOND)
            self._has_changed.clear()
        self._disconnect()

    def _attempt(self, step: Callable[..., None], *arguments: JobCopy) -> None:
        try:
            step(*arguments)
        except FileNotFoundError:  # the job was collected or forgotten, which the next scan finds
            return
        except (OSError, ZlbError) as error:
            self._report(str(error))

    def _connect(self) -> None:
        if self._peers is None or time.monotonic() > self._renew_at:
            self._disconnect()
            self._peers = JobPeers(find_grid_peers(self._state_dir), self._state_dir)
            self._renew_at = time.monotonic() + RENEW_S
        self._nodes = self._peers.discover(self._machine)

    def _disconnect(self) -> None:
        if self._peers:
            self._peers.close()
        self._peers = None

    def _send(self, copy: JobCopy) -> None:
        state = copy.describe()
        reply = self._ask(SyncJob(copy.folder.job, state))
        if reply and JobRefused(reply.refusal).code == RefusalCode.FORGOTTEN:
            copy.on_forgotten()
            return
        if reply and reply.copy:
            copy.on_heard(reply.copy)
        else:  # a partner that has lost its disk is as good as dead
            copy.on_missed()
        if state.summary.is_queued or not state.summary.is_open:
            self._due_at[copy] = time.monotonic_ns() + RESTING_HEARTBEAT_NS

    def _ask(self, ask: SyncJob) -> JobReply | None:
        if self._peers is None or not self._nodes:
            return None
        node = self._nodes[0]
        reply = self._peers.ask_each([node], ask).get(node)
        if reply is None:
            self._nodes = []
        return reply
