"""Questions and orders about maps and `zlb run`.

A job's function, files and results do not travel in these. They are the arguments and results of ordinary calls.
"""

from enum import Enum
from typing import Annotated, Literal

from msgspec import Meta, Struct

from zlb.core import limits
from zlb.core.grid_errors import JobFailed
from zlb.core.job_summary import WHOLE_PAGE, Attempt, JobAction, JobSummary, PageQuery, RunAction
from zlb.core.message import AlwaysTrue, Count, Message, Name, Text
from zlb.wire.function_messages import PublicKey
from zlb.wire.job_grant import JobGrant
from zlb.wire.job_pair import CopyState, PairOrder
from zlb.wire.status_messages import ProgramStatus

NO_SUCH_JOB = "there is no such job"
JOB_FORGOTTEN = "the job was collected or forgotten"
AttemptFilter = Literal["all", "failed", "succeeded"]


class RefusalCode(Enum):
    """The refusals on which an asker acts. Each travels as a fixed sentence."""

    OTHER = 0
    NO_SUCH_JOB = 1
    FORGOTTEN = 2


_CODES = {NO_SUCH_JOB: RefusalCode.NO_SUCH_JOB, JOB_FORGOTTEN: RefusalCode.FORGOTTEN}


class JobRefused(JobFailed):
    """A peer's refusal of a `JobRequest`. Without a `code`, it gets the code of its sentence."""

    def __init__(self, text: str, code: RefusalCode | None = None) -> None:
        super().__init__(text)
        self.code = code or _CODES.get(text, RefusalCode.OTHER)


class JobAsk(Struct, array_like=True, frozen=True, gc=False):
    """Base of what a `JobRequest` asks. Each is an array that begins with its tag."""


class ListRuns(JobAsk, frozen=True, tag=1):
    """A request to list the jobs, or only this one."""

    job: Text = ""


class ReadAttempts(JobAsk, frozen=True, tag=2):
    """A request for a page of a job's journal, after this position."""

    job: Name
    after: Count = 0
    only: AttemptFilter = "all"
    query: PageQuery = WHOLE_PAGE


class ControlRun(JobAsk, frozen=True, tag=3):
    """A retry brings a new `grant` from the submitter, because the stored one has ended with the job."""

    job: Name
    action: JobAction
    grant: JobGrant | None = None
    pair: PairOrder | None = None
    """From the submitter of a job with a standby."""


class AskToKeep(JobAsk, frozen=True, tag=4):
    """The question whether the peer would keep jobs that are signed with this key."""

    key: PublicKey
    python: Annotated[str, Meta(max_length=16)]
    store_format: Count = 1
    """The newest format of a job folder that the submitter writes."""


class OrderProgram(JobAsk, frozen=True, tag=5):
    """An order to be passed to the program that reports this job, because no peer on its machine has its folder."""

    job: Name
    action: RunAction


class SyncJob(JobAsk, frozen=True, tag=6):
    """The heartbeat between the two machines of a job with a standby. The reply has the receiver's `copy`."""

    job: Name
    state: CopyState


class KeeperOffer(Struct, array_like=True, frozen=True, gc=False):
    """A peer's answer to `AskToKeep`."""

    host: Text
    key: PublicKey
    refusal: Text
    stays_on: bool
    """False if it runs on a battery, rests for its owner or exits when it is idle."""
    free_bytes: Count
    state_dir: Annotated[str, Meta(max_length=4096)]
    """For the calls that store a job there. It is empty with a `refusal`."""
    store_format: Count = 1
    """The newest format of a job folder that it reads."""
    linked: Annotated[tuple[Name, ...], Meta(max_length=limits.ADDRESSES_KEPT_MAX)] | None = None
    """The machines with which it has direct links; None if it does not say, or if they are too many."""
    knows_alternatives: AlwaysTrue = True
    knows_standby: AlwaysTrue = True
    holds_searches: AlwaysTrue = True


class JobRequest(Message, frozen=True):
    """A question or order about jobs. It is repeated until the reply with its `number` arrives."""

    number: Count
    ask: ListRuns | ReadAttempts | ControlRun | AskToKeep | OrderProgram | SyncJob


class JobReply(Message, frozen=True):
    """The answer to a `JobRequest`.

    With a `refusal` the other fields are empty. Otherwise those are set that answer the request.
    """

    number: Count
    refusal: Text = ""
    jobs: Annotated[tuple[JobSummary, ...], Meta(max_length=limits.JOBS_LISTED_MAX)] = ()
    programs: Annotated[tuple[ProgramStatus, ...], Meta(max_length=limits.STATUS_ROWS_MAX)] = ()
    """What programs have reported to this peer."""
    attempts: Annotated[tuple[Attempt, ...], Meta(max_length=limits.ATTEMPTS_PER_PAGE_MAX)] = ()
    offer: KeeperOffer | None = None
    copy: CopyState | None = None
