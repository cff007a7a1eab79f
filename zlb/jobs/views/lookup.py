"""Finds maps and `zlb run` by their ids: in this machine's state directory, on keepers, and in what programs report."""

import logging
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.grid_errors import Unreachable
from zlb.core.ids import Endpoint, NodeId, find_machine
from zlb.core.job_phase import Cancelled, Failed, Stopping, Waiting
from zlb.core.job_summary import WHOLE_PAGE, Attempt, JobAction, JobSummary, PageQuery
from zlb.jobs.control import describe_lost_keeper, forget_copy, sign_grant
from zlb.jobs.dismissals import DISMISS_S, add_dismissal, dismiss, drain, list_dismissals, remove_dismissal
from zlb.jobs.folder import JOB_ID, JobFolder, JobRecord, list_folders
from zlb.jobs.views.job_pair import JobPair
from zlb.jobs.views.local_run import FolderRunView, RunView
from zlb.membership.grid_target import find_target
from zlb.nodes.program_board import ProgramBoard
from zlb.protocols.jobs.standby import rank_answer
from zlb.wire.job_messages import (
    NO_SUCH_JOB,
    AttemptFilter,
    ControlRun,
    JobRefused,
    JobReply,
    ListRuns,
    OrderProgram,
    ReadAttempts,
    RefusalCode,
)

if TYPE_CHECKING:
    from zlb.jobs.job_peers import JobPeers
    from zlb.nodes.job_asker import Ask

log = logging.getLogger("zlb")


class ListedRun(NamedTuple):
    """A map or `zlb run` in a list."""

    summary: JobSummary
    folder: JobFolder | None = None
    """This machine's record of it, if it has one."""
    is_own: bool = False
    """Whether this machine has submitted it."""
    is_stale: bool = False
    """Whether the summary is only this machine's copy, because the job's keeper has not answered."""


class JobFinder:
    """A finder of maps and `zlb run` jobs.

    It asks the peers at `endpoints`, else those of this machine's grid, else those that `find_fallback` returns.

    It also asks where this machine has submitted the jobs in question. It connects only when it has to.
    """

    def __init__(
        self,
        state_dir: Path,
        endpoints: Sequence[Endpoint] = (),
        find_fallback: Callable[[], Sequence[Endpoint]] = tuple,
    ) -> None:
        self._state_dir = state_dir
        self.named = tuple(endpoints)
        self._find_fallback = find_fallback
        self._remembered: list[Endpoint] = []
        """Those through which jobs were submitted. The grid may not know them."""
        self.has_answers = False
        """Whether a peer has answered."""

    def close(self) -> None:
        if vars(self).get("peers"):
            vars(self)["peers"].close()

    @cached_property
    def peers(self) -> JobPeers | None:
        """None if this machine knows of no peers."""
        found = self.named or find_target((), self._state_dir, 0).endpoints
        endpoints = tuple(dict.fromkeys([*found, *self._remembered])) or self._find_fallback()
        if not endpoints:
            return None
        from zlb.jobs.job_peers import JobPeers

        return JobPeers(endpoints, self._state_dir)

    def list_jobs(self, with_reported: bool = True) -> list[ListedRun]:
        """Return all jobs, the oldest first. `with_reported` includes those that only their programs report."""
        records = self._read_folders()
        for record, run in records:
            if run.is_stale:
                self._remember(record)
        replies = self._ask_all("")
        found: dict[str, ListedRun] = {}
        if with_reported:
            for program in self._list_programs(replies):
                is_own = self.peers is not None and find_machine(program.submitter) == self.peers.machine
                found[program.summary.job] = ListedRun(program.summary, is_own=is_own)
        kept = {summary.job: summary for summary, _ in _list_kept(replies)}
        found |= {job: ListedRun(summary) for job, summary in kept.items()}
        answering = set(map(find_machine, replies))
        for record, run in records:
            job = run.summary.job
            if run.is_stale and job in kept:
                named = replace(kept[job], name=run.summary.name)  # the keeper's record may lack it
                if run.folder and run.summary.is_open and not named.is_open:
                    with suppress(OSError):  # this copy is only for times when its keeper does not answer
                        run.folder.write_summary(named)
                run = run._replace(summary=named, is_stale=False)
            elif run.is_stale and run.summary.is_open:
                run = self._describe_missing(run, answering.issuperset(record.machines))
            found[job] = run
        return sorted(found.values(), key=lambda run: run.summary.progress.began_wall_ns)

    def _read_folders(self) -> list[tuple[JobRecord, ListedRun]]:
        records = []
        for folder in list_folders(self._state_dir):
            try:
                record = folder.read_record()
                is_own = not record.is_detached or folder.is_collected_here()
                is_copy = bool(record.keeper) and not _is_done_with_keeper(folder)
                records.append((record, ListedRun(folder.read_summary(), folder, is_own, is_stale=is_copy)))
            except FileNotFoundError:  # it is being stored or deleted
                continue
            except (OSError, ZlbError) as error:
                log.warning("cannot read the job %s: %s", folder.job, error)
        return records

    def _describe_missing(self, run: ListedRun, keeper_answers: bool) -> ListedRun:
        """For an open job that no peer has listed. A keeper lists only so many, so it is asked for this one."""
        assert run.folder is not None
        if keeper_answers:
            try:
                return run._replace(summary=self.open_kept(run.folder).read_summary(), is_stale=False)
            except Unreachable:
                pass
            except ZlbError as error:
                if isinstance(error, JobRefused) and error.code == RefusalCode.NO_SUCH_JOB:
                    return run._replace(summary=run.summary.in_phase(Failed("its keeper no longer has it")))
                log.warning("the keeper does not show the job %s: %s", run.folder.job, error)
        is_cancelled = run.summary.phase == Stopping()  # its keeper has stored that wish
        return run._replace(summary=run.summary.in_phase(Cancelled() if is_cancelled else Waiting("keeper")))

    def _remember(self, record: JobRecord) -> None:
        self._remembered += [one for one in record.known_endpoints if one not in self._remembered]

    def find(self, job: str) -> RunView:
        """Raise `ZlbError`."""
        if JOB_ID.fullmatch(job) and (folder := JobFolder.locate(self._state_dir, job)).exists():
            record = folder.read_record()
            self._remember(record)
            if record.is_detached and record.submitter and list_dismissals(self._state_dir):
                self._ask_all(job)  # which finds the former keepers that have returned
            return self.open_kept(folder) if record.keeper else FolderRunView(folder)
        replies = self._ask_all(job)
        for summary, node in reversed(_list_kept(replies)):
            if summary.job == job:
                return PeerRunView(self, job, node)
        for program in self._list_programs(replies):
            if program.summary.job == job:
                return ProgramRunView(self, job, program.peer)
        where = "on this machine or its peers" if self.has_answers else "on this machine, and no peer answers"
        raise ZlbError(f"{job}: {NO_SUCH_JOB} {where}", ExitCode.FAILED)

    def open_kept(self, folder: JobFolder) -> KeptRunView:
        """Return the view of a job that this machine has submitted to another."""
        if folder.read_record().holders:
            return PairedRunView(self, folder)
        return KeptRunView(self, folder)

    def pass_on_dismissals(self) -> None:
        self._ask_all("")

    def list_dismissed(self) -> frozenset[str]:
        """Return the jobs that this machine has forgotten or moved, and whose former keeper does not know that yet."""
        return frozenset(folder.job for folder, _ in list_dismissals(self._state_dir))

    def _list_programs(self, replies: dict[NodeId, JobReply]) -> list[_Reported]:
        own = [self.peers.me] if self.peers else []
        return _list_programs(replies, own, self.list_dismissed())

    def _ask_all(self, job: str) -> dict[NodeId, JobReply]:
        if self.peers is None:
            return {}
        asked = self.peers.discover()
        replies = self.peers.ask_each(asked, ListRuns(job))
        self.has_answers = bool(replies) if asked else self.peers.has_links()  # outside a grid, none is asked
        for folder, machine in list_dismissals(self._state_dir):
            for node in [node for node in replies if find_machine(node) == machine]:
                self._dismiss(folder, node)
                others = tuple(summary for summary in replies[node].jobs if summary.job != folder.job)
                replies[node] = replace(replies[node], jobs=others)
        return replies

    def _dismiss(self, folder: JobFolder, node: NodeId) -> None:
        assert self.peers is not None
        try:
            is_collected = folder.exists() and folder.read_control().is_released
            if is_collected and folder.read_record().holders and not drain(self.peers, node, folder.job):
                raise ZlbError("it is finishing items that it has started", ExitCode.FAILED)
            dismiss(self.peers, node, folder.job, DISMISS_S)
        except ZlbError as error:
            log.warning(
                "a former keeper still has %s, and the next command asks it again: %s", folder.job, error
            )
        else:
            remove_dismissal(folder, find_machine(node))


def _list_kept(replies: dict[NodeId, JobReply]) -> list[tuple[JobSummary, NodeId]]:
    """A standby or a former keeper lists a job too. It comes before the present keeper."""
    kept = [(summary, node) for node, reply in replies.items() for summary in reply.jobs]
    return sorted(kept, key=lambda pair: rank_answer(pair[0]))


def _is_done_with_keeper(folder: JobFolder) -> bool:
    return folder.read_control().is_released or folder.read_record().keeper_state == "dismissed"


class _Reported(NamedTuple):
    """A job that a program has reported."""

    summary: JobSummary
    submitter: str
    """The node id of the program."""
    peer: NodeId
    """A peer that has the report. It is linked with the program, if any is."""


def _list_programs(
    replies: dict[NodeId, JobReply], own: Sequence[NodeId] = (), dismissed: Collection[str] = ()
) -> list[_Reported]:
    board = ProgramBoard()
    now = time.monotonic_ns()
    statuses = [(status, node) for node, reply in replies.items() for status in reply.programs]
    statuses.sort(key=lambda pair: pair[0].link == "linked")
    for status, _ in statuses:
        board.add(now, status)
    peer_of = {status.submitter: node for status, node in statuses}
    jobs = board.list_jobs(now, (status for status, _ in statuses), [*own, *replies])
    jobs = [job for job in jobs if not job.is_among(dismissed)]
    # Only its keeper answers for a detached job that has ended. Reports outlast `zlb forget`.
    jobs = [job for job in jobs if job.progress.state == "running" or not job.progress.is_detached]
    return [_Reported(job.summarize(), job.line.coordinator, peer_of[job.line.coordinator]) for job in jobs]


class PeerRunView:
    """A job whose folder is on the machine of the peer `node`."""

    folder: JobFolder | None = None

    def __init__(self, finder: JobFinder, job: str, node: NodeId | None) -> None:
        self._finder = finder
        self._job = job
        self._node = node

    def _ask(self, ask: Ask) -> JobReply:
        assert self._finder.peers is not None and self._node is not None
        return self._finder.peers.ask(self._node, ask)

    def read_summary(self) -> JobSummary:
        for summary in self._ask(ListRuns(self._job)).jobs:
            return summary
        raise JobRefused(
            f"{self._job}: {NO_SUCH_JOB} any more on the machine that had it", RefusalCode.NO_SUCH_JOB
        )

    def read_attempts(self, after: int, only: AttemptFilter, query: PageQuery = WHOLE_PAGE) -> list[Attempt]:
        return list(self._ask(ReadAttempts(self._job, after, only, query)).attempts)

    def control(self, action: JobAction) -> None:
        self._ask(ControlRun(self._job, action))


class KeptRunView(PeerRunView):
    """A job that this machine has submitted to another."""

    def __init__(self, finder: JobFinder, folder: JobFolder) -> None:
        super().__init__(finder, folder.job, None)
        self.folder = self._folder = folder

    def _ask(self, ask: Ask) -> JobReply:
        record = self._folder.read_record()
        try:
            if record.keeper_state != "keeping":
                raise Unreachable("")
            if self._node is None or find_machine(self._node) != record.keeper:
                peers = self._finder.peers
                found = peers.discover(record.keeper) if peers else []
                if not found:
                    raise Unreachable("")
                self._node = found[0]
            return super()._ask(ask)
        except Unreachable:
            self._node = None
            raise Unreachable(describe_lost_keeper(self._folder)) from None

    def read_summary(self) -> JobSummary:
        if _is_done_with_keeper(self._folder) or self._has_journal() or not self._folder.read_record().keeper:
            return self._folder.read_summary()
        summary = super().read_summary()
        self._folder.write_summary(summary)
        return self._folder.add_local_facts(summary)

    def read_attempts(self, after: int, only: AttemptFilter, query: PageQuery = WHOLE_PAGE) -> list[Attempt]:
        if self._has_journal() or self._folder.read_record().keeper_state == "dismissed":
            return FolderRunView(self._folder).read_attempts(after, only, query)
        return super().read_attempts(after, only, query)

    def control(self, action: JobAction) -> None:
        if action == "forget":
            self._forget()
            return
        if action == "cancel" and self._folder.read_record().keeper_state == "dismissed":
            return
        old = self._folder.read_control().grant
        renewed = sign_grant(self._folder, old.keeper) if old and action == "retry" else None
        if action == "retry" and self._has_journal() and self.read_summary().progress.failed:
            super().read_summary()  # which raises unless the keeper still has the original
            self._folder.find_journal().unlink()  # now, because the reply to the retry may be lost
        self._order(ControlRun(self._job, action, renewed))

    def _order(self, order: ControlRun) -> None:
        self._ask(order)
        with suppress(ZlbError):  # the action has succeeded anyway
            self.read_summary()  # which updates this machine's copy

    def _warn_of_dismissal(self, host: str) -> None:
        effect = f"stops {self._job} there, and deletes its uncollected results"
        log.warning(
            "%s does not answer. The first job command that reaches it %s", humanize.text(host), effect
        )

    def _has_journal(self) -> bool:
        """It is copied when the job's end is collected. Only a retry, which this machine signs, outdates it."""
        return self._folder.find_journal().exists()

    def wake(self) -> None:
        """Make the keeper look at the job, if that has no runner."""
        if self.read_summary().phase != Waiting("runner"):
            return
        try:
            self._ask(ControlRun(self._job, "resume"))
        except ZlbError:
            if self.read_summary().is_open:  # otherwise it has just ended, which is why the keeper refuses
                raise

    def _forget(self) -> None:
        try:
            self._ask(ControlRun(self._job, "forget"))
        except Unreachable:
            record = self._folder.read_record()
            if record.keeper_state != "dismissed":
                add_dismissal(self._folder, record.keeper)
                self._warn_of_dismissal(record.first_summary.keeper)
        except JobRefused as refusal:
            if refusal.code != RefusalCode.NO_SUCH_JOB:
                raise
        forget_copy(self._folder)


class PairedRunView(KeptRunView):
    """The same with a standby. Whichever machine speaks for the job is asked."""

    def _open_pair(self) -> JobPair:
        return JobPair(self._folder, self._finder.peers)

    def _ask(self, ask: Ask) -> JobReply:
        if self._node is not None:
            with suppress(ZlbError):  # it is gone, or has lost the job
                return PeerRunView._ask(self, ask)
        self._node = self._open_pair().ask_both()[0].node
        return PeerRunView._ask(self, ask)

    def read_summary(self) -> JobSummary:
        folder = self._folder
        if _is_done_with_keeper(folder):
            return folder.read_summary()
        if not folder.read_record().holders:  # it has just been moved
            return self._finder.open_kept(folder).read_summary()
        try:
            first = self._open_pair().ask_both()[0]
        except ZlbError:
            if self._has_journal():
                return folder.read_summary()
            raise
        self._node = first.node
        if first.summary.retries > folder.read_summary().retries:  # its copy is of an earlier round
            folder.find_journal().unlink(missing_ok=True)
        folder.write_summary(first.summary)
        return folder.add_local_facts(first.summary)

    def control(self, action: JobAction) -> None:
        folder = self._folder
        if action == "forget":
            untold = self._open_pair().forget()
            if not _is_done_with_keeper(folder):
                for holder in untold:
                    self._warn_of_dismissal(holder.host)
            forget_copy(folder)
            return
        if action == "cancel" and folder.read_record().keeper_state == "dismissed":
            return
        self._open_pair().order(action)
        with suppress(ZlbError):  # the action has succeeded anyway
            self.read_summary()  # which updates this machine's copy

    def wake(self) -> None:
        """A machine looks at such a job when it is asked for it."""
        self.read_summary()


class ProgramRunView(PeerRunView):
    """A map of a program on another machine, which only reports its progress to the peer `node`.

    That peer passes orders on. The journal is out of reach, or a peer on its machine would give a `PeerRunView`.
    """

    def read_summary(self) -> JobSummary:
        assert self._node is not None
        for program in _list_programs({self._node: self._ask(ListRuns(self._job))}):
            if program.summary.job == self._job:
                return program.summary
        raise ZlbError(f"no peer reports {self._job} any more", ExitCode.FAILED)

    def read_attempts(self, after: int, only: AttemptFilter, query: PageQuery = WHOLE_PAGE) -> list[Attempt]:
        why = "only zlb run, and maps with a checkpoint or detach=True, keep a journal"
        if JOB_ID.fullmatch(self._job):
            why = self._refer_to_its_machine("logs")
        raise ZlbError(f"the items of {self._job} cannot be shown: {why}", ExitCode.FAILED)

    def control(self, action: JobAction) -> None:
        summary = self.read_summary()
        if not JOB_ID.fullmatch(self._job):
            why = "only zlb run, and maps with a checkpoint or detach=True, take orders"
            if summary.is_open:
                why += f". To stop it, interrupt {humanize.text(summary.script)} on {humanize.text(summary.submitter)}"
        elif action == "retry" or action == "forget":
            why = self._refer_to_its_machine(action)
        elif not summary.is_open:
            why = humanize.text(summary.detail) or f"it has already ended, as {summary.state}"
        else:
            self._ask(OrderProgram(self._job, action))
            return
        raise ZlbError(f"cannot {action} {self._job}: {why}", ExitCode.FAILED)

    def _refer_to_its_machine(self, command: str) -> str:
        machine = humanize.text(self.read_summary().submitter)
        return (
            f"its program is on {machine}, where no peer answers for it. "
            f"Run zlb {command} {self._job} on that machine, or start zlb peer there"
        )
