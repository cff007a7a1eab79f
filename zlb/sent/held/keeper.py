"""The keeper of a held search, as the commands see it: why it waits, and what they can ask of it."""

from __future__ import annotations

import logging
import time
from pathlib import Path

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
from zlb.jobs.views.lookup import JobFinder
from zlb.nodes.job_asker import Ask
from zlb.protocols.tracker.queries import JobLine
from zlb.wire.job_grant import JobGrant
from zlb.wire.job_messages import NO_SUCH_JOB, ControlRun, JobReply, ListRuns

NO_KEEPER = (
    "its keeper does not answer for it. Start the peer there, with zlb 0.13.0 or newer, and it goes on. "
    "If that machine has lost its state directory, submit the search again"
)

log = logging.getLogger("zlb")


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

    def read_summary(self) -> JobSummary | None:
        """Return None if the keeper does not answer."""
        for reply in self._ask(ListRuns(self._job)):
            for summary in reply.jobs:
                return summary
        return None

    def explain_wait(self, line: JobLine) -> str:
        return explain_holder(line, self.read_summary())

    def order(self, action: JobAction, grant: JobGrant | None = None) -> None:
        """Raise `Unreachable` if no peer has the folder."""
        refusals = [reply.refusal for reply in self._ask(ControlRun(self._job, action, grant))]
        if "" in refusals:
            return
        for refusal in refusals:
            if refusal != NO_SUCH_JOB:
                raise ZlbError(humanize.text(refusal.replace(self._job, self._search)), ExitCode.FAILED)
        raise Unreachable(f"{self._search}: {NO_KEEPER}")

    def retry(self) -> None:
        """Start its runner again, with a new grant if this machine has signed the last one."""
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


def explain_holder(line: JobLine, summary: JobSummary | None) -> str:
    """Return why a running search waits, and the remedy; empty if it does not. `summary` is its keeper's answer."""
    retry = f"zlb retry {line.job}"
    if summary is None:
        return "" if line.coordinator else NO_KEEPER
    match summary.phase:
        case Running():
            return ""
        case Waiting("machine", explanation):
            return humanize.text(humanize.shorten(explanation))
        case Waiting("room"):
            return "" if line.coordinator else "its keeper's disk is full: free some of it"
        case Waiting():
            return f"its keeper is starting it. If that lasts: {retry}"
        case Failed(error):
            return f"its keeper has stopped it, because {humanize.text(error)}. To continue it: {retry}"
        case _:
            return f"it was stopped on its keeper. To continue it: {retry}"


def describe_grant(search: str, grant: JobGrant) -> str:
    date = time.strftime("%Y-%m-%d", time.localtime(grant.expires_wall_ns // SECOND))
    return f"the keeper's grant ends on {date}; to renew it, before or after: zlb retry {search}"
