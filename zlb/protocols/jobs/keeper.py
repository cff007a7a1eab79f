"""A peer's care for the detached jobs on its disk: each gets a runner in its turn, until it ends or may not go on.

The runner is a process that runs the map in the submitter's place. It records the job's progress and its end in the
job's folder, so the folder is the only state, and a keeper that has rebooted is like one that has just been given the
job. This core only looks at the folders, and reacts:

```
 the peer's start, a request, or every few seconds while a job is open
        │
        ▼
    ScanJobs ──► on_scanned ──┬─ open, and no runner ───────────► StartRunner, after a back-off if the last one crashed
                              ├─ the same, but not its turn ────► QueueJob (see `queue.py`)
                              ├─ open, and may not go on ───────► FailJob
                              ├─ ended, and still has its grant ► EndGrant
                              └─ anything else ─────────────────► nothing
```
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from zlb.core.effects import Effect
from zlb.core.events import CallEvent
from zlb.core.ids import NodeId
from zlb.core.job_summary import JobSummary
from zlb.core.limits import MS, RUNNER_CRASHES_MAX, SECOND
from zlb.core.node import Core
from zlb.core.timers import NEVER
from zlb.protocols.jobs.life import JobControl
from zlb.protocols.jobs.queue import Place, Standing, Ticket, Turn, find_turns
from zlb.protocols.membership.permissions import Role
from zlb.wire.job_messages import JobRequest
from zlb.wire.status_messages import ProgramStatus

SCAN_NS = 2 * SECOND
QUEUE_SCAN_NS = 500 * MS
"""The same while jobs are queued."""
RESTART_NS = SECOND
"""The wait before a runner is started again. It doubles with each start that has brought no progress."""


class KeptJob(NamedTuple):
    """What a scan has found in the folder of a detached job."""

    job: str
    is_open: bool
    has_runner: bool
    done: int
    """How many items have ended."""
    obstacle: str = ""
    """Why it may not go on: its grant is void, or this peer no longer takes its submitter's code."""
    has_room: bool = True
    """Whether the disk has room for results. Until it has, the job waits without a runner."""
    holds_grant: bool = False
    is_paused: bool = False
    """Whether it needs no runner for now: the user has paused it, or this copy is its standby."""
    ticket: Ticket | None = None
    """None if an earlier release has stored the job, which then waits for no other."""
    standing: Standing = "unstarted"
    """As its folder has it. Without a runner, only "queued" still holds."""
    has_other_starter: bool = False
    """Whether it is queued, and another process will start its runner."""
    has_partner: bool = False
    """Whether another machine has a copy of it."""

    @property
    def place(self) -> Place | None:
        if self.ticket is None or self.is_paused or not self.is_open:
            return None
        return Place(self.job, self.ticket, self.standing if self.has_runner else "queued")

    @classmethod
    def describe(cls, current: JobSummary, control: JobControl, has_runner: bool, has_room: bool) -> KeptJob:
        """A job that is being stopped needs no further runner, so it does not count as open."""
        is_open = current.is_open and control.wanted != "cancelled"
        return cls(
            current.job,
            is_open,
            is_open and has_runner,
            current.progress.done,
            has_room=has_room,
            holds_grant=control.holds_grant,
            is_paused=control.wanted == "paused" or not control.leads,
            has_partner=control.pair is not None,
        )


class KeeperEvent(CallEvent, frozen=True):
    """Base of the instructions for the driver, which follows them in order."""


class ScanJobs(KeeperEvent, frozen=True):
    """An order to scan the jobs on the disk, and to call `on_scanned` once."""


class StartRunner(KeeperEvent, frozen=True):
    """An order to start the runner of a job."""

    job: str


class QueueJob(KeeperEvent, frozen=True):
    """An order to record that the job waits for its turn, and that this peer will start it."""

    job: str


class FailJob(KeeperEvent, frozen=True):
    """An order to end the job as failed, and stop its runner. Its results stay, and it can be retried."""

    job: str
    why: str
    has_crashed: bool = False
    """Whether its runner's last line of output is to follow `why`."""


class EndGrant(KeeperEvent, frozen=True):
    """An order to give up the grant of a job that has ended, unless it has been retried meanwhile."""

    job: str


class AnswerRequest(KeeperEvent, frozen=True):
    """An order to send a `JobReply`. `access.py` says what the asker may see and do."""

    asker: NodeId
    role: Role
    request: JobRequest
    programs: tuple[ProgramStatus, ...]


@dataclass
class _Starts:
    """The runners of one job since it last made progress."""

    done: int
    count: int = 0
    next_at: int = 0


class Keeper(Core):
    """The core that supervises the runners of a peer's detached jobs."""

    def __init__(self) -> None:
        super().__init__()
        self.has_open_jobs = False
        self._starts: dict[str, _Starts] = {}
        self._scan_at = NEVER
        self._is_scanning = False
        """Only one scan is under way at a time, so that none is older than the last `StartRunner`."""

    def deadline(self) -> int:
        return NEVER if self._is_scanning else self._scan_at

    def on_changed(self, now: int) -> list[Effect]:
        """Look at the folders: the peer has started, or a job has been stored or controlled."""
        self._scan_at = now
        return self.on_tick(now)

    def on_tick(self, now: int) -> list[Effect]:
        if now >= self.deadline():
            self._is_scanning = True
            self._scan_at = NEVER
            self._emit(ScanJobs())
        return self.flush()

    def on_scanned(self, now: int, jobs: Sequence[KeptJob]) -> list[Effect]:
        self._is_scanning = False
        for job in jobs:
            if job.holds_grant and not job.is_open:
                self._emit(EndGrant(job.job))
        open_jobs = [job for job in jobs if job.is_open]
        self._starts = {job.job: self._starts.get(job.job, _Starts(job.done)) for job in open_jobs}
        turns = self.find_turns(now, open_jobs)
        for job in open_jobs:
            self._supervise(now, job, turns.get(job.job, Turn.GO))
        self.has_open_jobs = bool(open_jobs)
        if open_jobs or any(job.has_partner for job in jobs):  # its heartbeats end with its folder
            has_queue = any(turn is not Turn.GO for turn in turns.values())
            self._scan_at = min(self._scan_at, now + (QUEUE_SCAN_NS if has_queue else SCAN_NS))
        return self.on_tick(now)

    def find_turns(self, now: int, jobs: Sequence[KeptJob]) -> dict[str, Turn]:
        """A job whose runner has crashed is out of the queue until its next start."""
        waiting = {job for job, starts in self._starts.items() if now < starts.next_at}
        present = [
            job for job in jobs if job.has_runner or job.standing == "queued" or job.job not in waiting
        ]
        return find_turns(place for job in present if (place := job.place))

    def _supervise(self, now: int, job: KeptJob, turn: Turn) -> None:
        starts = self._starts[job.job]
        rests = job.is_paused or turn is Turn.LATER  # its runner exits then, which is no crash
        if job.done != starts.done or rests:
            starts = self._starts[job.job] = _Starts(job.done)
        if job.obstacle:
            self._fail(job.job, job.obstacle)
        elif job.has_runner or job.has_other_starter or not job.has_room or now < starts.next_at:
            return
        elif turn is not Turn.GO and job.standing != "queued":
            self._emit(QueueJob(job.job))
        elif rests:
            return
        elif starts.count >= RUNNER_CRASHES_MAX:
            self._fail(
                job.job, f"its runner has crashed {starts.count} times without progress", has_crashed=True
            )
        else:
            starts.next_at = now + (RESTART_NS << starts.count)
            starts.count += 1
            self._emit(StartRunner(job.job))

    def _fail(self, job: str, why: str, has_crashed: bool = False) -> None:
        del self._starts[job]  # a retry begins with a clean record
        self._emit(FailJob(job, why, has_crashed))
