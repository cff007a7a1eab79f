"""What the two machines of a job with a standby store and tell each other. See `protocols/jobs/standby.py`."""

from msgspec import Struct

from zlb.core.job_summary import JobSummary
from zlb.core.message import Count, Text
from zlb.wire.job_grant import JobGrant


class CopyGrants(Struct, array_like=True, frozen=True, gc=False):
    """What the submitter signs for one of the two machines."""

    run: JobGrant
    mirror: JobGrant
    """For reading the other machine's copy. It names `JOB.mirror`, so that presenting it replaces no run of the job."""


class OrderTimes(Struct, array_like=True, frozen=True, gc=False):
    """When each kind of order was last given, in ns of the clock of whoever gave it. 0 means never."""

    retry: Count = 0
    cancel: Count = 0
    pause: Count = 0
    resume: Count = 0


class PairOrder(Struct, array_like=True, frozen=True, gc=False):
    """What an order needs so that both machines give it the same place among the others."""

    issued_wall_ns: Count
    round: Count = 0
    own: CopyGrants | None = None
    for_partner: CopyGrants | None = None
    """These three come only with a retry. The submitter numbers the rounds, so that no two retries share one."""


class CopyState(Struct, array_like=True, frozen=True, gc=False):
    """One machine's copy of a job, as its heartbeat describes it."""

    summary: JobSummary
    """Without the running items."""
    running: Count
    side: Count
    term: Count
    round: Count
    orders: OrderTimes
    for_partner: CopyGrants
    """The receiver's grants, in case it has missed the retry that began this round."""
    last_commit: Text = ""
    """The name of the latest commit of the sender's own runners. It was read after the summary."""
    last_copied: Text = ""
    """The name of the receiver's latest commit that the sender has."""
    lag: Count = 0
    """How many of the sender's results the receiver was last known to lack."""
    problem: Text = ""
    """Why the sender cannot copy results at present."""
