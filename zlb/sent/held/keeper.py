"""The keeper of a held search, as the commands see it: what it says, and what they can ask of it."""

import logging
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from msgspec.structs import replace

from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.grid_errors import Unreachable
from zlb.core.ids import NodeId
from zlb.core.job_summary import JobAction, JobSummary
from zlb.core.limits import HITS_PER_JOB_MAX, SECOND
from zlb.jobs.control import sign_grant
from zlb.jobs.dismissals import add_dismissal
from zlb.jobs.folder import ABANDONED_S, JOB_ID, JobFolder, JobRecord, list_folders
from zlb.jobs.views.local_run import FolderRunView
from zlb.jobs.views.lookup import JobFinder
from zlb.membership.grid_membership import find_grid
from zlb.nodes.job_asker import Ask
from zlb.protocols.jobs.life import end_grant
from zlb.protocols.membership.permissions import Operation, permits
from zlb.protocols.tracker.commands import OPEN
from zlb.protocols.tracker.job_state import SILENT_KEEPER, State, decide_state
from zlb.protocols.tracker.queries import JobLine, WatchJob
from zlb.wire.capabilities import CURRENT, explain_old_python
from zlb.wire.job_grant import JobGrant
from zlb.wire.job_messages import NO_SUCH_JOB, ControlRun, JobReply, ListRuns

if TYPE_CHECKING:
    from zlb.tracker.tracker_client import Trackers

log = logging.getLogger("zlb")


def find_own_search(folder: JobFolder) -> str:
    """Return the search for which this machine has submitted a kernel in that folder; empty if it has not."""
    with suppress(OSError, ZlbError):  # it is being stored or deleted; a listing reports damage
        progress = folder.read_record().first_summary.progress
        if progress.is_held and folder.is_collected_here():
            return progress.search
    return ""


def list_own_folders(state_dir: Path) -> dict[str, str]:
    """Return those searches by the ids of their folders, the oldest first."""
    return {folder.job: search for folder in list_folders(state_dir) if (search := find_own_search(folder))}


class SearchKeeper:
    """The keeper of `search`, whose kernel is in the folder with the id `job`. Methods raise `ZlbError` and `OSError`.

    A runner deletes its folder as the search finishes, so that may vanish between any two steps.
    """

    def __init__(self, search: str, job: str, state_dir: Path, finder: JobFinder) -> None:
        self._search = search
        self._job = job
        self._state_dir = state_dir
        self._finder = finder

    def for_folder(self, job: str) -> SearchKeeper:
        """Return the keeper of another of the search's kernels."""
        return SearchKeeper(self._search, job, self._state_dir, self._finder)

    def list_own(self) -> list[SearchKeeper]:
        """Return those of the search's kernels that this machine has submitted, the oldest first."""
        searches = list_own_folders(self._state_dir)
        return [self.for_folder(job) for job, search in searches.items() if search == self._search]

    def _read_record(self) -> JobRecord | None:
        """Return this machine's record, if it is the submitter or the keeper."""
        if not JOB_ID.fullmatch(self._job):  # other clients choose ids freely
            return None
        try:
            record = self._locate().read_record()
        except FileNotFoundError:
            return None
        return record if record.is_held else None

    def _locate(self) -> JobFolder:
        return JobFolder.locate(self._state_dir, self._job)

    def find_folder(self) -> JobFolder | None:
        """Return this machine's folder, if it has submitted the kernel. It has the kernel only if it is the keeper."""
        return self._locate() if self._read_record() and self._locate().is_collected_here() else None

    def _is_kept_here(self) -> bool:
        record = self._read_record()
        return record is not None and not record.keeper

    def read_summary(self) -> JobSummary | None:
        """Return None if the keeper does not answer for it."""
        if self._is_kept_here():
            with suppress(FileNotFoundError):
                return self._locate().read_summary()
        for reply in self._ask(ListRuns(self._job)):
            for summary in reply.jobs:
                return summary
        return None

    def find_grant_end(self, summary: JobSummary | None) -> int:
        """Return 0 if it needs no grant, or if neither this machine nor the keeper's `summary` tells."""
        if summary and summary.grant_ends_wall_ns:
            return summary.grant_ends_wall_ns
        folder = self.find_folder()
        grant = folder.read_control().grant if folder else None
        return grant.expires_wall_ns if grant else 0

    def explain_need_of_kernel(self, summary: JobSummary | None) -> str:
        """Return why this machine cannot continue the search with the stored kernel; empty if it can."""
        if summary is None:
            return "its keeper does not answer, or no longer has the kernel"
        if why := self.explain_old_python():
            return why
        if summary.state == "failed" and (python := self._find_former_python()):
            return (
                f"its kernel was stored by Python {python}, and its keeper has failed under {CURRENT.python}"
            )
        if self.find_folder():
            return ""
        grid = find_grid(self._state_dir)
        may_control = grid is not None and permits(grid.role, Operation.CONTROL_ALL_JOBS)
        if may_control and not summary.grant_ends_wall_ns:
            return ""
        return f"only its submitter ({humanize.text(summary.submitter)}) can start the stored kernel again"

    def explain_old_python(self) -> str:
        """Return why no peer can run the kernel that this machine keeps; empty if that is not known."""
        python = self._find_former_python()
        if not explain_old_python(python):
            return ""
        return f"its kernel was stored by Python {python}, which zlb no longer supports"

    def _find_former_python(self) -> str:
        """Return the Python of a kernel that this machine keeps, unless that is this process's."""
        from zlb.jobs.stored.map_files import read_plan

        record = self._read_record()
        if record is None or record.keeper:
            return ""
        try:
            python = read_plan(self._locate().path, record.store_format).python
        except OSError:  # the runner reports a damaged plan, and the status must still show that
            return ""
        return "" if python == CURRENT.python else python

    def order(self, action: JobAction, grant: JobGrant | None = None) -> None:
        """Raise `Unreachable` if no peer has the folder.

        Without keys, a peer answers for no job. This machine is then the keeper, and starts the runner itself.
        """
        record = self._read_record()
        if record and not record.submitter:
            FolderRunView(self._locate()).control(action)
            return
        refusals = [reply.refusal for reply in self._ask(ControlRun(self._job, action, grant))]
        if "" in refusals:
            return
        for refusal in refusals:
            if refusal != NO_SUCH_JOB:
                raise ZlbError(humanize.text(refusal.replace(self._job, self._search)), ExitCode.FAILED)
        raise Unreachable(f"{self._search}: {SILENT_KEEPER}")

    def retry(self) -> None:
        """Start its runner again, with a new grant if this machine has signed the last one."""
        folder = self.find_folder()
        old = folder.read_control().grant if folder else None
        if folder is None:
            self.order("retry")
            log.warning("if %s has a grant, only its submitting machine can renew that", self._search)
        elif old is None:
            try:
                self.order("retry")
            except Unreachable:  # this machine keeps it, and its peer is down
                FolderRunView(folder).control("retry")
        else:
            renewed = sign_grant(folder, old.keeper)
            self.order("retry", renewed)
            folder.change_control(lambda control: replace(control, grant=renewed))
            log.warning("%s", describe_grant(self._search, renewed))

    def tidy(self, trackers: Trackers) -> None:
        """For a search that this machine has seen to end: delete its kernel, unless a retry may need that."""
        from zlb.tracker.tracker_client import TrackersRefuse

        try:
            line = trackers.ask(WatchJob(self._search, HITS_PER_JOB_MAX)).line
        except TrackersRefuse as refusal:
            if refusal.is_evicted:  # otherwise another cluster may have it
                self.release()
            return
        if line.folder != self._job:
            if self._is_abandoned():
                self.release()
        elif line.may_reopen:
            if not self._is_kept_here() and self._locate().read_control().holds_grant:
                self._locate().change_control(end_grant)  # as the keeper has done
        elif line.status not in OPEN:
            self.release()

    def _is_abandoned(self) -> bool:
        """A new kernel is stored before the trackers hear of it, perhaps by another process right now."""
        record = self._read_record()
        return record is not None and time.time_ns() - record.began_wall_ns > ABANDONED_S * SECOND

    def release(self) -> None:
        """Make the keeper stop and delete the kernel, now or when it returns."""
        record = self._read_record()
        if record is None:  # if we may not, its runner or its submitter's next command deletes it
            self._ask(ControlRun(self._job, "forget"))
            return
        if record.keeper:
            add_dismissal(self._locate(), record.keeper)
        self._locate().remove()
        if record.keeper:
            self._finder.pass_on_dismissals()

    def _ask(self, ask: Ask) -> list[JobReply]:
        """Only the submitter knows which machine it is. Others ask all, and the wrong ones have no such job."""
        peers = self._finder.peers
        if peers is None:
            return []
        record = self._read_record()
        nodes: list[NodeId] = peers.discover(record.keeper if record else "")
        return list(peers.ask_each(nodes, ask).values())


def explain_holder(line: JobLine, summary: JobSummary | None) -> str:
    """Return why a search waits, for those who do not print the command that continues it."""
    state = decide_state(line, summary)
    reason = humanize.text(state.reason)
    if state.state is State.STOPPED:
        return f"{reason}. zlb status {line.job} prints the command that continues it"
    return reason


def describe_grant(search: str, grant: JobGrant) -> str:
    date = time.strftime("%Y-%m-%d", time.localtime(grant.expires_wall_ns // SECOND))
    return f"the keeper's grant ends on {date}; to renew it, before or after: zlb retry {search}"
