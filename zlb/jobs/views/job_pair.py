"""A job with a standby, as its submitter reaches it: it asks both machines, and gives orders to both."""

import logging
import time
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from zlb.core import humanize
from zlb.core.errors import ZlbError
from zlb.core.grid_errors import Unreachable
from zlb.core.ids import NodeId, find_machine
from zlb.core.job_summary import JobAction, JobSummary
from zlb.jobs.control import advise_move, describe_lost_keeper, sign_pair
from zlb.jobs.dismissals import DISMISS_S, add_dismissal, dismiss, drain, remove_dismissal
from zlb.jobs.folder import JobFolder, Partner
from zlb.protocols.jobs.standby import await_successor, rank_answer
from zlb.wire.job_messages import ControlRun, JobRefused, ListRuns, RefusalCode
from zlb.wire.job_pair import PairOrder

if TYPE_CHECKING:
    from zlb.jobs.job_peers import JobPeers

log = logging.getLogger("zlb")


class CopyAnswer(NamedTuple):
    """One of the two machines that has answered, and has the job."""

    holder: Partner
    node: NodeId
    summary: JobSummary


class JobPair:
    """The two machines of a job that this machine has submitted. Methods raise `OSError` or `ZlbError`.

    The submitter's own `control.json` has the highest round that it has used, and whether it has cancelled the job.
    """

    def __init__(self, folder: JobFolder, peers: JobPeers | None) -> None:
        self._folder = folder
        self._job = folder.job
        self._peers = peers
        self._holders = folder.read_record().holders

    def ask_both(self, is_thorough: bool = False) -> list[CopyAnswer]:
        """Return at least one answer. The first speaks for the job.

        It takes seconds to be sure that a machine is absent. Unless `is_thorough`, a keeper's answer is enough.
        """
        peers = self._peers
        if peers is None or self._folder.read_record().keeper_state != "keeping":
            raise Unreachable(describe_lost_keeper(self._folder))
        nodes = {find_machine(node): node for node in peers.discover()}
        answers, replied = self._ask(peers, nodes)
        if is_thorough or not any(map(_is_from_keeper, answers)):
            absent = [holder.machine for holder in self._holders if holder.machine not in nodes]
            late = {machine: node for machine in absent for node in peers.discover(machine)}
            late_answers, late_replied = self._ask(peers, late)
            answers += late_answers
            replied += late_replied
        if not answers and replied == len(self._holders):
            why = f"neither its keeper nor its standby has {self._job} any more"
            raise JobRefused(f"{why}: {advise_move(self._folder)}", RefusalCode.NO_SUCH_JOB)
        if not answers:
            raise Unreachable(describe_lost_keeper(self._folder))
        answers.sort(key=lambda answer: rank_answer(answer.summary), reverse=True)
        self._repeat_cancel(answers)
        return [answer._replace(summary=await_successor(answer.summary)) for answer in answers]

    def _ask(self, peers: JobPeers, nodes: dict[str, NodeId]) -> tuple[list[CopyAnswer], int]:
        """Also return how many have replied, with or without the job."""
        asked = {nodes[holder.machine]: holder for holder in self._holders if holder.machine in nodes}
        replies = peers.ask_each(list(asked), ListRuns(self._job))
        answers = [
            CopyAnswer(asked[node], node, reply.jobs[0]) for node, reply in replies.items() if reply.jobs
        ]
        return answers, len(replies)

    def _repeat_cancel(self, answers: list[CopyAnswer]) -> None:
        """The only machine that knew of the cancellation may be lost."""
        if self._folder.read_control().wanted != "cancelled":
            return
        for answer in answers:
            if answer.summary.is_open:
                self._pass_on(answer, ControlRun(self._job, "cancel", pair=PairOrder(time.time_ns())))

    def order(self, action: JobAction) -> None:
        """The machine that speaks for the job may refuse. Warn if the other cannot be told."""
        first, *others = self.ask_both(is_thorough=True)
        assert self._peers is not None
        if action == "retry":
            orders = self._prepare_retry(first.summary)
        else:
            orders = dict.fromkeys(
                self._holders, ControlRun(self._job, action, pair=PairOrder(time.time_ns()))
            )
        self._peers.ask(first.node, orders[first.holder])
        if action == "cancel":
            self._folder.change_control(lambda control: replace(control, wanted="cancelled"))
        told = [first.holder]
        told += [answer.holder for answer in others if self._pass_on(answer, orders[answer.holder])]
        for holder in self._holders:
            if holder not in told:
                warn_of_untold(self._job, action, holder.host, first.holder.host)

    def _prepare_retry(self, summary: JobSummary) -> dict[Partner, ControlRun]:
        """The round is recorded first, because the reply may be lost."""
        folder = self._folder
        number = max(folder.read_control().retries, summary.retries) + 1
        grants = sign_pair(folder, self._holders)
        folder.change_control(lambda old: replace(old, wanted="running", retries=number, grant=grants[0].run))
        if summary.progress.failed:  # the copy of the journal shows `zlb wait` that it has the last round
            folder.find_journal().unlink(missing_ok=True)
        issued = time.time_ns()
        orders = {}
        for holder, own, for_partner in zip(self._holders, grants, reversed(grants), strict=True):
            orders[holder] = ControlRun(
                self._job, "retry", own.run, PairOrder(issued, number, own, for_partner)
            )
        return orders

    def _pass_on(self, answer: CopyAnswer, order: ControlRun) -> bool:
        """Return whether it has answered."""
        assert self._peers is not None
        try:
            self._peers.ask(answer.node, order)
        except Unreachable:
            return False
        except ZlbError as refusal:  # its copy has ended, or its partner has told it already
            log.debug("%s refuses to %s %s: %s", answer.holder.host, order.action, self._job, refusal)
        return True

    def forget(self) -> list[Partner]:
        """Delete both copies of a job that has ended. Return the machines that are told later."""
        try:
            first = self.ask_both(is_thorough=True)[0]
        except Unreachable:
            return self.dismiss_all_but("")
        except ZlbError:  # neither has it
            return []
        assert self._peers is not None
        self._peers.ask(first.node, ControlRun(self._job, "forget"))
        return self.dismiss_all_but(first.holder.machine)

    def list_undrained(self, machine: str) -> list[Partner]:
        """Return the other machines that still run attempts of a complete job. One that is silent is not awaited."""
        assert self._peers is not None
        busy = []
        for holder in self._holders:
            if holder.machine != machine:
                with suppress(ZlbError):  # its dismissal fails too, and is reported
                    nodes = self._peers.discover(holder.machine)
                    if nodes and not drain(self._peers, nodes[0], self._job):
                        busy.append(holder)
        return busy

    def dismiss_all_but(self, machine: str) -> list[Partner]:
        """Make the other machines stop and delete the job. Return those that a later job command has to tell."""
        untold = []
        for holder in self._holders:
            if holder.machine == machine:
                continue
            add_dismissal(self._folder, holder.machine)
            if self._dismiss(holder):
                remove_dismissal(self._folder, holder.machine)
            else:
                untold.append(holder)
        return untold

    def _dismiss(self, holder: Partner) -> bool:
        if self._peers is None:
            return False
        for node in self._peers.discover():
            if find_machine(node) == holder.machine:
                try:
                    dismiss(self._peers, node, self._job, DISMISS_S)
                except ZlbError as error:
                    log.debug("%s still has %s: %s", holder.host, self._job, error)
                    return False
                return True
        return False


def _is_from_keeper(answer: CopyAnswer) -> bool:
    status = answer.summary.standby
    return status is None or status.is_from_keeper


def warn_of_untold(job: str, action: JobAction, untold: str, told: str) -> None:
    text = "%s has a copy of %s too, but does not answer. It learns of this when it reaches %s"
    if action in ("cancel", "pause", "forget"):
        text += ", and may run items until then"
    log.warning(text, humanize.text(untold), job, humanize.text(told))
