"""The life of a detached job on its keeper: which phase it is in, and what each command does to it.

Two processes write to a job's folder, and either may die at any time. The runner writes a summary of its progress.
Commands, and the keeper's peer, write a `JobControl`: what people want. Neither waits for the other, so no file holds
the job's phase. `find_current` derives it from both, and from whether a runner is alive.

Each `zlb retry` begins a new *round*. A summary counts only for the round that it was written in, so a job that had
ended is open again as soon as the retry is recorded.
"""

from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

from zlb.core.job_phase import QUEUED, Cancelled, Failed, Halted, JobPhase, Paused, Running, Stopping, Waiting
from zlb.core.job_summary import JobAction, JobSummary
from zlb.wire.job_grant import JobGrant
from zlb.wire.job_pair import CopyGrants, OrderTimes


def leads_in(term: int, side: int) -> bool:
    return term % 2 == side


class PairControl(Struct, frozen=True):
    """What each copy of a job with a standby adds to its control. `standby.py` changes it."""

    side: int
    """0 on the first keeper, and 1 on the first standby."""
    permit: JobGrant
    """`CopyGrants.mirror`. It outlasts the job's end, because the last results are copied afterwards."""
    for_partner: CopyGrants
    term: int = 0
    orders: OrderTimes = OrderTimes()


class JobControl(Struct, frozen=True):
    """What people want of a job. It is stored as `control.json`, so fields are only appended."""

    wanted: Literal["running", "paused", "cancelled"] = "running"
    failure: str = ""
    """Set if it is its keeper that has cancelled it."""
    retries: int = 0
    """The number of the round."""
    grant: JobGrant | None = None
    """None if the submitter keeps the job itself. Once the job has ended it has no signature, and only names keys."""
    is_released: bool = False
    """Whether all items have succeeded and were collected. Nothing but the record is left to keep then."""
    is_expired: bool = False
    """Whether its inputs were deleted, because nobody has retried it within `RETRY_WINDOW_NS` of its collection."""
    pair: PairControl | None = None
    """None without a standby, and once the job was released."""

    @property
    def leads(self) -> bool:
        """Whether this copy runs the job, and is not its standby."""
        return self.pair is None or leads_in(self.pair.term, self.pair.side)

    @property
    def holds_grant(self) -> bool:
        return self.grant is not None and bool(self.grant.signature)


def find_current(
    written: JobSummary, control: JobControl, has_runner: bool, has_room: bool, is_queued: bool = False
) -> JobSummary:
    """Return the summary that a runner has last `written`, corrected by what has happened since."""
    if not written.is_open and written.retries == control.retries:
        return written
    current = replace(written, retries=control.retries)
    if written.progress.is_held and control.grant is not None:
        current = replace(current, grant_ends_wall_ns=control.grant.expires_wall_ns)
    if (
        written.is_open and written.progress.state == "cancelled"
    ):  # its runner has stopped, but the job has not
        current = replace(current, progress=replace(written.progress, state="running"))
    # On a disk that is really full, a runner can write neither that it waits nor that its items have ended.
    is_outdated = not has_room and written.phase != Waiting("room")
    if is_outdated or is_queued or not has_runner:
        current = replace(current, running=())
    return current.in_phase(_find_phase(written, control, has_runner, has_room, is_queued))


def _find_phase(
    written: JobSummary, control: JobControl, has_runner: bool, has_room: bool, is_queued: bool
) -> JobPhase:
    if control.wanted == "cancelled":
        return Stopping() if has_runner else find_ending(control)
    if control.wanted == "paused":
        return Paused()
    if not control.leads:  # it has its keeper's summary
        return _find_written_phase(written)
    if not has_room:
        return Waiting("room")
    if is_queued:
        return QUEUED
    if not has_runner:
        return Waiting("runner")
    return _find_written_phase(written)


def _find_written_phase(written: JobSummary) -> JobPhase:
    if isinstance(written.phase, Running | Waiting):
        return written.phase
    return Running()  # the runner has not yet noticed a resume or a retry


def find_ending(control: JobControl) -> JobPhase:
    """Return the phase in which a cancelled job ends."""
    return Failed(control.failure) if control.failure else Cancelled()


def has_broken_down(summary: JobSummary) -> bool:
    """Return whether a job has stopped for a reason that its standby may not have, such as a damaged input."""
    return isinstance(summary.phase, Failed) and bool(summary.phase.error)


def explain_refusal(
    current: JobSummary, control: JobControl, action: JobAction, grant: JobGrant | None
) -> str:
    """Return why an action makes no sense now; empty if it does. `grant` has come with the request."""
    job = current.job
    if action == "retry":
        return _explain_no_retry(current, control, grant)
    if action == "forget":
        if current.is_open:
            return f"{job} is {current.state}: end it first, with zlb cancel {job}"
        return ""
    is_repeated = action == "cancel" and current.phase == Cancelled()
    if current.is_open or is_repeated:
        return ""
    if action == "cancel" and control.pair and has_broken_down(current):  # its partner may have continued it
        return ""
    why = f"{job} has already ended, as {current.state}"
    if current.keeper and current.state != "complete":
        why += f": zlb retry {job} runs the items that have not succeeded"
    return why


def _explain_no_retry(current: JobSummary, control: JobControl, grant: JobGrant | None) -> str:
    job = current.job
    if not current.keeper:
        remedy = "To run only those that have failed, repeat it with a checkpoint"
        return f"{job} was not detached, so zlb does not have its items. {remedy}"
    if current.phase == Halted(has_succeeded=True):
        return f"{job} is complete: it has the successes that --halt asks for"
    may_have_failures = current.progress.failed or current.retries or control.wanted == "cancelled"
    is_stopped = current.phase == Waiting("runner") and control.pair is None
    # A held search may outlast its grant.
    is_renewable = may_have_failures or is_stopped or current.progress.is_held
    if current.state == "complete" or (current.is_open and not is_renewable):
        return f"no item of {job} has failed"
    if control.is_expired:
        return f"the inputs of {job} were deleted 30 days after it was collected: submit it again"
    has_lost_grant = control.grant is not None and not (current.is_open and control.holds_grant)
    if not has_lost_grant or _renews(control, grant):
        return ""
    if current.progress.is_held:  # after weeks, its submitter may well be gone
        return (
            f"the grant of {job} has ended, and only its submitter ({current.submitter}) could sign a new one"
        )
    return f"the grant of {job} has ended with it: only zlb retry on {current.submitter} signs a new one"


def apply_action(control: JobControl, action: JobAction, grant: JobGrant | None) -> JobControl:
    """Return the control after an action that was not refused."""
    if action == "retry":
        if _renews(control, grant):
            control = replace(control, grant=grant)
        return replace(control, wanted="running", failure="", retries=control.retries + 1)
    if action == "cancel":
        return replace(end_grant(control), wanted="cancelled")
    if control.wanted == "cancelled":  # it is being stopped
        return control
    return replace(control, wanted="paused" if action == "pause" else "running")


def fail_job(control: JobControl, why: str) -> JobControl:
    """Return the control of a job that its keeper stops."""
    return replace(end_grant(control), wanted="cancelled", failure=why)


def end_grant(control: JobControl) -> JobControl:
    """Give up the submitter's rights. The keys stay, because only a grant between the same two may follow."""
    if control.grant is None:
        return control
    return replace(control, grant=replace(control.grant, signature=b"", certificate=None))


def end_unused_grant(current: JobSummary, control: JobControl) -> JobControl:
    """End the grant of a job that was seen to have ended, unless it has been retried since."""
    return control if current.is_open else end_grant(control)


def expire_inputs(current: JobSummary, control: JobControl) -> JobControl:
    """Rule out further rounds of a job that was seen to have rested, unless it has been retried since."""
    return control if current.is_open else replace(control, is_expired=True, pair=None)


def _renews(control: JobControl, grant: JobGrant | None) -> bool:
    if grant is None or control.grant is None:
        return False
    return grant.submitter == control.grant.submitter and grant.keeper == control.grant.keeper
