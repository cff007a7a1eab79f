"""The keeper of a held search, as the commands see it: why it waits, and what they can ask of it."""

from __future__ import annotations

import logging
import time
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.grid_errors import Unreachable
from zlb.core.held_searches import name_folder
from zlb.core.ids import NodeId
from zlb.core.job_phase import Failed, Running, Waiting
from zlb.core.job_summary import JobAction, JobSummary
from zlb.core.limits import SECOND
from zlb.jobs.control import sign_grant
from zlb.jobs.dismissals import add_dismissal
from zlb.jobs.folder import JOB_ID, JobFolder
from zlb.jobs.views.local_run import FolderRunView
from zlb.jobs.views.lookup import JobFinder
from zlb.nodes.job_asker import Ask
from zlb.protocols.tracker.queries import JobLine
from zlb.wire.job_grant import JobGrant
from zlb.wire.job_messages import NO_SUCH_JOB, ControlRun, JobReply, ListRuns

log = logging.getLogger("zlb")


class Obstacle(NamedTuple):
    """Why a running search makes no progress."""

    reason: str = ""
    is_stop: bool = False
    """Whether nothing on the keeper is working for it."""
    needs_retry: bool = False
    """Whether `zlb retry` on its submitter continues it."""


SILENT_KEEPER = Obstacle(
    "its keeper does not answer for it. It goes on when the peer there runs again, with zlb 0.13.0 or newer, "
    "unless that machine was revoked or has lost its state directory",
    is_stop=True,
)
SILENT_RUNNER = Obstacle(
    "its runner on the keeper hangs, or has not reached the trackers again", is_stop=True
)


class SearchKeeper:
    """The keeper of `search`, if that is a held one. Methods raise `ZlbError` and `OSError`."""

    def __init__(self, search: str, state_dir: Path, finder: JobFinder) -> None:
        self._search = search
        self._job = name_folder(search)
        self._state_dir = state_dir
        self._finder = finder

    def find_folder(self) -> JobFolder | None:
        """Return this machine's folder, if it has submitted the search. It has the kernel only if it is the keeper."""
        if not JOB_ID.fullmatch(self._job):
            return None
        folder = JobFolder.locate(self._state_dir, self._job)
        return folder if folder.is_collected_here() and folder.read_record().is_held else None

    def _open_without_grid(self) -> FolderRunView | None:
        """Without keys, a peer answers for no job. This machine is then the keeper, and starts the runner itself."""
        folder = self.find_folder()
        return FolderRunView(folder) if folder and not folder.read_record().submitter else None

    def read_summary(self) -> JobSummary | None:
        """Return None if the keeper does not answer."""
        if run := self._open_without_grid():
            return run.read_summary()
        for reply in self._ask(ListRuns(self._job)):
            for summary in reply.jobs:
                return summary
        return None

    def explain_wait(self, line: JobLine) -> str:
        return explain_holder(line, self.read_summary())

    def find_grant_end(self, summary: JobSummary | None) -> int:
        """Return 0 if it needs no grant, or if neither this machine nor the keeper's `summary` tells."""
        if summary and summary.grant_ends_wall_ns:
            return summary.grant_ends_wall_ns
        folder = self.find_folder()
        grant = folder.read_control().grant if folder else None
        return grant.expires_wall_ns if grant else 0

    def order(self, action: JobAction, grant: JobGrant | None = None) -> None:
        """Raise `Unreachable` if no peer has the folder."""
        if run := self._open_without_grid():
            run.control(action)
            return
        refusals = [reply.refusal for reply in self._ask(ControlRun(self._job, action, grant))]
        if "" in refusals:
            return
        for refusal in refusals:
            if refusal != NO_SUCH_JOB:
                raise ZlbError(humanize.text(refusal.replace(self._job, self._search)), ExitCode.FAILED)
        raise Unreachable(f"{self._search}: {SILENT_KEEPER.reason}")

    def retry(self) -> None:
        """Start its runner again, with a new grant if this machine has signed the last one."""
        try:
            self._retry()
        except ZlbError as error:
            remedy = f"To search the rest as a new job: zlb cancel {self._search}, and then zlb status {self._search}"
            raise ZlbError(f"{error}. {remedy}", error.exit_code) from None

    def _retry(self) -> None:
        folder = self.find_folder()
        old = folder.read_control().grant if folder else None
        if folder is None or old is None:
            self.order("retry")
            if folder is None:
                log.warning("if %s has a grant, only its submitting machine can renew that", self._search)
            return
        renewed = sign_grant(folder, old.keeper)
        self.order("retry", renewed)
        folder.change_control(lambda control: replace(control, grant=renewed))
        log.warning("%s", describe_grant(self._search, renewed))

    def release(self) -> None:
        """Delete what is left of a search that the trackers no longer have open.

        A keeper whose runner goes on refuses that, because another cluster may have answered here. That runner deletes
        its folder by itself.
        """
        self._ask(ControlRun(self._job, "forget"))
        folder = self.find_folder()
        if folder and (folder.read_record().keeper or not folder.read_summary().is_open):
            folder.remove()

    def give_up(self) -> None:
        """Make the keeper stop and delete the search, now or when it returns, whatever the trackers say."""
        folder = self.find_folder()
        if folder is None:
            return
        if machine := folder.read_record().keeper:
            add_dismissal(folder, machine)
        folder.remove()
        if machine:
            self._finder.pass_on_dismissals()

    def _ask(self, ask: Ask) -> list[JobReply]:
        """Only the submitter knows which machine it is. Others ask all, and the wrong ones have no such job."""
        peers = self._finder.peers
        if peers is None:
            return []
        folder = self.find_folder()
        nodes: list[NodeId] = peers.discover(folder.read_record().keeper if folder else "")
        return list(peers.ask_each(nodes, ask).values())


def find_obstacle(line: JobLine, summary: JobSummary | None) -> Obstacle:
    """Return why a running search waits, if it does. `summary` is its keeper's answer."""
    if summary is None:
        return Obstacle() if line.coordinator else SILENT_KEEPER
    match summary.phase:
        case Running():
            return Obstacle() if line.coordinator else SILENT_RUNNER
        case Waiting("machine", explanation):
            return Obstacle(humanize.text(humanize.shorten(explanation)))
        case Waiting("room"):
            return Obstacle("" if line.coordinator else "its keeper's disk is full: free some of it")
        case Waiting():
            return Obstacle(f"its keeper is starting it. If that lasts: zlb retry {line.job}")
        case Failed(error):
            return Obstacle(
                f"its keeper has stopped it, because {humanize.text(error)}", True, needs_retry=True
            )
        case _:
            return Obstacle("it was stopped on its keeper", True, needs_retry=True)


def explain_holder(line: JobLine, summary: JobSummary | None) -> str:
    """Return the obstacle in words, for those who do not print the command that continues the search."""
    obstacle = find_obstacle(line, summary)
    if obstacle.is_stop:
        return f"{obstacle.reason}. zlb status {line.job} prints the command that continues it"
    return obstacle.reason


def describe_grant(search: str, grant: JobGrant) -> str:
    date = time.strftime("%Y-%m-%d", time.localtime(grant.expires_wall_ns // SECOND))
    return f"the keeper's grant ends on {date}; to renew it, before or after: zlb retry {search}"
