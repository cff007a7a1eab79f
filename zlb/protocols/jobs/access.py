"""Who may see, read and control a job, given the role of its link. `membership.permissions` has the roles."""

from enum import IntEnum

from msgspec.structs import replace

from zlb.core.ids import NodeId, find_machine
from zlb.core.job_phase import Running
from zlb.core.job_summary import JobSummary
from zlb.protocols.membership.permissions import GridRole, LocalRole, Operation, Role, permits

NOT_YOURS = "only the job's submitter and the grid's owner may read its items or control it"


class Access(IntEnum):
    """The rights that an asker has to a job."""

    NONE = 0
    """It is not told that the job exists."""
    WATCH = 1
    """It sees whose job it is and how far it has come."""
    CONTROL = 2
    """It also reads the items and their output, and controls the job."""


def find_access(role: Role, asker: NodeId, submitter: str, is_on_grid: bool) -> Access:
    """`submitter` is the fingerprint in the node ids of the machine that has submitted the job.

    A job that has not used the grid concerns only the state directory that has it.
    """
    if role is LocalRole.SELF:
        if find_machine(asker) != asker:
            return Access.CONTROL
        # Without keys it may have another state directory, or be a trusted account. Ours reads its jobs from the disk.
        return Access.WATCH if is_on_grid else Access.NONE
    if not (is_on_grid and permits(role, Operation.CONTROL_JOBS)):
        return Access.NONE
    # Only a link with keys has proved the fingerprint in its node id.
    is_submitter = isinstance(role, GridRole) and find_machine(asker) == submitter
    return Access.CONTROL if is_submitter or permits(role, Operation.CONTROL_ALL_JOBS) else Access.WATCH


def find_program_access(
    role: Role, asker: NodeId, own_role: Role, program: NodeId, program_role: Role
) -> Access:
    """The same for a program that merely uses this peer. Owning the peer gives no rights over others' programs."""
    if not isinstance(program_role, GridRole):
        return Access.CONTROL if role is LocalRole.SELF and program_role is LocalRole.SELF else Access.NONE
    return find_access(
        own_role if role is LocalRole.SELF else role, asker, find_machine(program), is_on_grid=True
    )


def hide_items(summary: JobSummary) -> JobSummary:
    """Return what `Access.WATCH` may see."""
    if isinstance(summary.phase, Running):  # a warning may name a file
        summary = summary.in_phase(Running())
    if summary.standby:
        summary = replace(summary, standby=replace(summary.standby, problem=""))
    progress = replace(summary.progress, last_error="")
    return replace(summary, running=(), failures=(), warnings=(), progress=progress)
