"""The driver of a peer's `Keeper`: it starts the runners of the jobs on this machine's disk, and answers for them.

The reactor's thread hands it events. One thread of its own follows them in order, because they touch the disk.
"""

import logging
import threading
import time
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import IO, TYPE_CHECKING

from zlb.calls.host.function_owners import FunctionOwners
from zlb.core import humanize
from zlb.core.effects import Effect, Send
from zlb.core.endpoints import is_relayed
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import find_machine
from zlb.core.job_summary import JobSummary
from zlb.core.limits import ADDRESSES_KEPT_MAX, JOBS_LISTED_MAX
from zlb.drivers.reactor import Reactor
from zlb.drivers.system.host_name import read_host_name
from zlb.jobs.control import ChildRunners, control_job
from zlb.jobs.expiry import release_expired
from zlb.jobs.folder import FORMAT, JOB_ID, JobFolder, claim_starter, is_starter_alive, list_folders
from zlb.jobs.keeper_room import measure_room
from zlb.jobs.queue.scanner import PEER_STARTER, FolderScanner, ScannedJob
from zlb.jobs.standby.tombstones import has_tombstone
from zlb.membership.own_nodes import identify_grid
from zlb.membership.signing_key import own_key
from zlb.nodes.peer import Peer
from zlb.protocols.jobs.access import NOT_YOURS, Access, find_access, hide_items
from zlb.protocols.jobs.keeper import (
    AnswerRequest,
    EndGrant,
    FailJob,
    KeeperEvent,
    KeptJob,
    QueueJob,
    ScanJobs,
    StartRunner,
)
from zlb.protocols.jobs.life import end_unused_grant, fail_job
from zlb.protocols.jobs.queue import Turn
from zlb.protocols.membership.permissions import GridRole
from zlb.wire.job_grant import JobGrant
from zlb.wire.job_messages import (
    JOB_FORGOTTEN,
    NO_SUCH_JOB,
    AskToKeep,
    ControlRun,
    JobRefused,
    JobReply,
    KeeperOffer,
    ListRuns,
    ReadAttempts,
    SyncJob,
)
from zlb.wire.job_pair import CopyState

if TYPE_CHECKING:
    from zlb.jobs.standby.heartbeats import PartnerHeartbeats

REACTOR_S = 5.0
"""Bounds a wait for the reactor's thread, which may have stopped."""
EXPIRY_CHECK_S = 3600.0
KEYLESS_LOOK_S = 3.0

log = logging.getLogger("zlb")


class KeeperService:
    """The keeper of a peer. `stays_on` says whether that is set up to run without a break.

    A peer that `exits_when_idle` takes no new jobs: it would leave as soon as one has ended, with the results.
    """

    def __init__(
        self,
        peer: Peer,
        reactor: Reactor,
        state_dir: Path,
        owners: FunctionOwners,
        stays_on: bool,
        exits_when_idle: bool = False,
    ) -> None:
        self._exits_when_idle = exits_when_idle
        self._peer = peer
        self._reactor = reactor
        self._state_dir = state_dir.absolute()
        self._owners = owners
        self._stays_on = stays_on
        self._events: SimpleQueue[KeeperEvent | None] = SimpleQueue()
        self._runners = ChildRunners(ends_with_us=True)
        self._scanner = FolderScanner(self._state_dir, self._report)
        self._starter_lock: IO[str] | None = None
        """Shows that queued jobs will be started. Of several peers with one state directory, one has it."""
        self._heartbeats: PartnerHeartbeats | None = None
        """None until a job has a standby. Most peers never load that code."""
        self._reported: set[str] = set()
        self._expire_at = 0.0
        self._has_keys = bool(identify_grid(self._state_dir))
        self._noticed: dict[str, int] = {}
        """Without keys: the time of each folder as `_notice_held_searches` has last read it."""
        self._thread = threading.Thread(target=self._run, name="zlb-keeper", daemon=True)

    def __enter__(self) -> None:
        self._thread.start()
        self._reactor.divert(KeeperEvent, self._events.put)
        self._reactor.call(self._peer.on_jobs_changed)

    def __exit__(self, *error: object) -> None:
        """End the runners. Their jobs go on when a peer starts here again."""
        self._events.put(None)
        self._thread.join()
        self._follow_partners([])
        self._runners.end()
        if self._starter_lock:
            self._starter_lock.close()

    def _run(self) -> None:
        while event := self._await_event():
            try:
                self._follow(event)
            except (OSError, ZlbError) as error:  # a later scan tries again
                self._report(str(error))

    def _await_event(self) -> KeeperEvent | None:
        """Free expired inputs meanwhile. The core scans only while a job is open."""
        while True:
            if time.monotonic() >= self._expire_at:
                self._expire_at = time.monotonic() + EXPIRY_CHECK_S
                release_expired(self._state_dir)
            with suppress(Empty):
                return self._events.get(timeout=EXPIRY_CHECK_S if self._has_keys else KEYLESS_LOOK_S)
            if not self._has_keys:
                self._notice_held_searches()

    def _notice_held_searches(self) -> None:
        """Without keys, no request tells of a new or retried one. Its submitter starts a runner, but only once."""
        earlier, self._noticed = self._noticed, {}
        for folder in list_folders(self._state_dir):
            with suppress(OSError, ZlbError):  # it is being stored or deleted; a scan reports damage
                changed_at = folder.path.stat().st_mtime_ns
                if changed_at != earlier.get(folder.job) and folder.read_record().is_held:
                    self._scan_again()
                self._noticed[folder.job] = changed_at

    def _follow(self, event: KeeperEvent) -> None:
        match event:
            case ScanJobs():
                self._reactor.call(partial(self._on_scanned, self._follow_partners(self._scan())))
            case StartRunner(job):
                self._runners.start(JobFolder.locate(self._state_dir, job))
            case QueueJob(job):
                self._queue(JobFolder.locate(self._state_dir, job))
            case FailJob(job, why, has_crashed):
                folder = JobFolder.locate(self._state_dir, job)
                if has_crashed:
                    why = folder.add_last_output(why)
                folder.change_control(partial(fail_job, why=why))
            case EndGrant(job):
                folder = JobFolder.locate(self._state_dir, job)
                # The summary is read under the folder's lock, which a retry takes too.
                folder.change_control(lambda control: end_unused_grant(folder.read_summary(), control))
            case AnswerRequest():
                reply = self._answer(event)
                self._reactor.call(lambda now: [Send(event.asker, reply)])

    def _report(self, problem: str) -> None:
        if problem not in self._reported:
            self._reported.add(problem)
            log.warning("cannot look after a detached job: %s", problem)

    def _scan(self) -> list[ScannedJob]:
        """The core waits for the result, so this must not raise."""
        try:
            alive = self._runners.list_alive()
            found = self._scanner.scan()
            if any(scanned.job.place for scanned in found):
                self._become_starter()
            starters = self._scanner.list_live_starters(found)
        except OSError as error:
            self._report(str(error))
            return self._scanner.scan()
        return [scanned._replace(job=_add_processes(scanned, alive, starters)) for scanned in found]

    def _follow_partners(self, found: list[ScannedJob]) -> list[ScannedJob]:
        """Send heartbeats for the jobs with a standby. In the result, those rest that have yet to send one."""
        paired = [scanned.job.job for scanned in found if scanned.job.has_partner]
        if paired and self._heartbeats is None:
            from zlb.jobs.standby.heartbeats import PartnerHeartbeats

            self._heartbeats = PartnerHeartbeats(
                self._state_dir, self._check_grant, self._scan_again, self._report
            )
        if self._heartbeats is None:
            return found
        self._heartbeats.follow(paired)
        jobs = []
        for scanned in found:
            if scanned.job.has_partner and not self._heartbeats.has_asked(scanned.job.job):
                scanned = scanned._replace(job=scanned.job._replace(is_paused=True))
            jobs.append(scanned)
        return jobs

    def _scan_again(self) -> None:
        self._reactor.call(self._peer.on_jobs_changed)

    def _become_starter(self) -> None:
        if not (self._starter_lock or is_starter_alive(self._state_dir, PEER_STARTER)):
            self._starter_lock = claim_starter(self._state_dir, PEER_STARTER)

    def _queue(self, folder: JobFolder) -> None:
        if claimed := folder.claim(patience_s=0):  # otherwise it has just got a runner, which does the same
            with claimed:
                folder.write_standing("queued", PEER_STARTER)

    def _on_scanned(self, found: list[ScannedJob], now: int) -> list[Effect]:
        """Runs in the reactor's thread, which owns the certificates."""
        turns = self._peer.keeper.find_turns(now, [scanned.job for scanned in found])
        jobs = []
        for job, grant, _ in found:
            # Checking the signatures of hundreds of grants at each scan would stall the peer.
            may_start = not job.is_paused and turns.get(job.job) is not Turn.LATER
            if may_start or job.has_runner:
                job = job._replace(obstacle=self._find_obstacle(job, grant))
            jobs.append(job)
        return self._peer.on_jobs_scanned(now, jobs)

    def _find_obstacle(self, job: KeptJob, grant: JobGrant | None) -> str:
        if grant is None or not job.is_open:
            return ""
        if why := self._owners.explain_void_grant(grant, time.time_ns()):
            return why
        # A runner ends with its peer. One that is alive may belong to another peer here, with other options.
        return "" if job.has_runner else self._owners.explain_unwelcome(grant)

    # -- requests

    def _answer(self, event: AnswerRequest) -> JobReply:
        number = event.request.number
        ask = event.request.ask
        try:
            match ask:
                case ListRuns(job):
                    return JobReply(number, jobs=self._list(event, job), programs=event.programs)
                case AskToKeep():
                    return JobReply(number, offer=self._make_offer(ask))
                case ReadAttempts():
                    from zlb.jobs.views.local_run import FolderRunView

                    view = FolderRunView(self._open(event, ask.job))
                    page = view.read_attempts(ask.after, ask.only, ask.query)
                    return JobReply(number, attempts=tuple(page))
                case ControlRun():
                    self._control(self._open(event, ask.job), ask)
                    self._scan_again()
                    return JobReply(number)
                case SyncJob():
                    return JobReply(number, copy=self._answer_partner(event, ask))
                case _:
                    raise AssertionError(f"the peer's core answers {ask}")
        except (OSError, ZlbError) as error:
            why = str(error) if isinstance(error, ZlbError) else f"on {read_host_name()}: {error}"
            return JobReply(number, humanize.clip(why))

    def _answer_partner(self, event: AnswerRequest, ask: SyncJob) -> CopyState:
        # Only a link with keys has proved the fingerprint in its node id.
        if not (isinstance(event.role, GridRole) and JOB_ID.fullmatch(ask.job)):
            raise JobRefused(NO_SUCH_JOB)
        folder = JobFolder.locate(self._state_dir, ask.job)
        machine = find_machine(event.asker)
        if has_tombstone(folder, machine):
            raise JobRefused(JOB_FORGOTTEN)
        if folder.exists() and folder.read_control().pair:
            self._notice_pair(ask.job)
        if self._heartbeats is None:
            raise JobRefused(NO_SUCH_JOB)
        return self._heartbeats.answer(machine, ask)

    def _notice_pair(self, job: str) -> None:
        """Any question about a new job with a standby starts it. An order to resume it could undo a later pause."""
        if not (self._heartbeats and self._heartbeats.has_asked(job)):
            self._follow_partners(self._scan())
            self._scan_again()

    def _control(self, folder: JobFolder, ask: ControlRun) -> None:
        if ask.action == "retry" and ask.grant and (why := self._foresee_obstacle(folder, ask.grant)):
            raise ZlbError(f"{folder.job} cannot be retried, because {why}", ExitCode.FAILED)
        control_job(folder, ask.action, ask.grant, ask.pair)

    def _foresee_obstacle(self, folder: JobFolder, renewed: JobGrant) -> str:
        """Return what the next scan would find if the job were open again."""
        return self._check_grant(renewed, folder.read_summary().is_open and folder.has_runner())

    def _check_grant(self, grant: JobGrant, has_runner: bool = False) -> str:
        """`_find_obstacle` for an open job, from any thread but the reactor's."""
        job = KeptJob(grant.job, True, has_runner, 0)
        obstacle: Future[str] = Future()

        def step(now: int) -> list[Effect]:
            obstacle.set_result(self._find_obstacle(job, grant))
            return []

        self._reactor.call(step)
        return obstacle.result(REACTOR_S)

    def _find_access(self, event: AnswerRequest, folder: JobFolder) -> Access:
        record = folder.read_record()
        if record.keeper:  # only a copy: its keeper answers for it
            return Access.NONE
        return find_access(event.role, event.asker, record.submitter, record.is_on_grid)

    def _list(self, event: AnswerRequest, job: str) -> tuple[JobSummary, ...]:
        """Open jobs and the newest ones come first. Only a job that is asked for by its id comes with its items."""
        summaries = []
        for folder in reversed(list_folders(self._state_dir)):
            with suppress(OSError, ZlbError):  # it is being stored or deleted; a scan reports damage
                if job in ("", folder.job) and (access := self._find_access(event, folder)):
                    summary = folder.read_summary()
                    if job and summary.standby:
                        self._notice_pair(job)
                    summaries.append(summary if job and access is Access.CONTROL else hide_items(summary))
        summaries.sort(key=lambda summary: not summary.is_open)
        return tuple(summaries[:JOBS_LISTED_MAX])

    def _open(self, event: AnswerRequest, job: str) -> JobFolder:
        access = Access.NONE
        with suppress(ValueError, FileNotFoundError):
            folder = JobFolder.locate(self._state_dir, job)
            access = self._find_access(event, folder)
        if access is not Access.CONTROL:
            raise JobRefused(NOT_YOURS if access else NO_SUCH_JOB)
        return folder

    def _make_offer(self, ask: AskToKeep) -> KeeperOffer:
        key = own_key(self._state_dir).public
        refusal = self._owners.explain_refusal(ask.key, "")
        if self._exits_when_idle:
            refusal = refusal or "it exits when it is idle"
        if refusal:
            return KeeperOffer(
                read_host_name(), key, humanize.clip(refusal), False, 0, "", linked=self._list_linked()
            )
        stays_on = self._stays_on and not _has_battery()
        return KeeperOffer(
            read_host_name(),
            key,
            "",
            stays_on,
            measure_room(self._state_dir),
            str(self._state_dir),
            FORMAT.version,
            self._list_linked(),
        )

    def _list_linked(self) -> tuple[str, ...] | None:
        found: Future[set[str]] = Future()

        def step(now: int) -> list[Effect]:
            links = self._peer.neighbours
            found.set_result(
                {find_machine(node) for node in links.linked if not is_relayed(links.route_of(node))}
            )
            return []

        self._reactor.call(step)
        machines = found.result(REACTOR_S)
        return tuple(machines) if len(machines) <= ADDRESSES_KEPT_MAX else None


def _add_processes(scanned: ScannedJob, children: set[str], starters: set[str]) -> KeptJob:
    """`children` are the jobs whose runners this peer has started, and `starters` are those that are alive."""
    job = scanned.job
    if job.has_runner:
        return job
    if job.job in children:  # it is still loading
        return job._replace(has_runner=True, standing="queued")
    if scanned.starter not in starters:
        return job._replace(standing="unstarted")
    return job._replace(has_other_starter=scanned.starter != PEER_STARTER)


def _has_battery() -> bool:
    import psutil

    with suppress(AttributeError, OSError):  # not every system tells
        return psutil.sensors_battery() is not None
    return False
