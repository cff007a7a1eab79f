"""How a map or a `zlb run` is described: as a whole, and attempt by attempt.

These types are stored in job folders and journals, and travel in `wire.job_messages`. Fields are only appended.
"""

from typing import Annotated, Literal

from msgspec import Meta, Struct
from msgspec.structs import replace

from zlb.core.call_progress import CallProgress, JobKind
from zlb.core.humanize import count
from zlb.core.job_phase import OPEN_STATUSES, JobPhase, JobStatus, Waiting, describe_phase
from zlb.core.limits import (
    ATTEMPTS_PER_PAGE_MAX,
    FAILURE_GROUPS_MAX,
    JOB_WARNINGS_MAX,
    JOURNAL_TEXT_BYTES_MAX,
    RUNNING_ITEMS_MAX,
)
from zlb.core.message import Count, Name, NodeOrNone, Text
from zlb.core.older.phases import infer_phase

RunAction = Literal["pause", "resume", "cancel"]
JobAction = Literal[RunAction, "retry", "forget"]
Tail = Annotated[str, Meta(max_length=JOURNAL_TEXT_BYTES_MAX)]
CANCELLED = "cancelled"
"""The outcome and the cause of an attempt that was running when its job was cancelled or halted."""


class Attempt(Struct, array_like=True, frozen=True, gc=False):
    """One attempt at one item, as the journal has it."""

    number: Count
    """The item's position in the input, from 0."""
    item: Text
    outcome: Text
    """A value of `protocols.calls.attempts.Outcome`, "not run", or `CANCELLED`."""
    is_last: bool
    """False if the item has not ended with it: it was tried again automatically, or cancelled."""
    cause: Text = ""
    """What failures of one kind have in common, such as "exit code 3". It is empty if the attempt has succeeded."""
    peer: NodeOrNone = ""
    started_wall_ns: Count = 0
    duration_ns: Count = 0
    peak_bytes: Count = 0
    """0 if it is unknown."""
    exit_code: int | None = None
    output: Tail = ""
    """The end of what it has printed."""
    error: Tail = ""
    """The end of its traceback, or of a command's stderr."""
    message: Text = ""
    """Its failure in one line."""
    devices: Text = ""
    """The GPUs that it was given."""
    position: Count = 0
    """Its place in the journal, from 1. It is 0 until it has been read from there."""


class PageQuery(Struct, array_like=True, frozen=True, gc=False):
    """A filter that narrows a page of a journal."""

    size: Annotated[int, Meta(ge=1, le=ATTEMPTS_PER_PAGE_MAX)] = ATTEMPTS_PER_PAGE_MAX
    text: Text = ""
    """What the item, its failure or its output must contain, ignoring the case of ASCII letters.

    Only the next `JOURNAL_SEARCH_SPAN` positions are searched, so an empty page need not be the last one.
    """


WHOLE_PAGE = PageQuery()


class RunningItem(Struct, array_like=True, frozen=True, gc=False):
    """An item that has started and not yet ended."""

    number: Count
    item: Text
    started_wall_ns: Count
    output: Tail = ""
    error: Tail = ""
    """The end of what it has printed so far, and of a command's stderr."""
    peer: NodeOrNone = ""
    """Empty if it runs on the job's own cores."""


class FailureGroup(Struct, array_like=True, frozen=True, gc=False):
    """The failed items with one cause, and the first of them."""

    cause: Text
    count: Count
    item: Text
    message: Text


class StandbyStatus(Struct, array_like=True, frozen=True, gc=False):
    """The standby of a job, as one of its two machines sees it. See `protocols/jobs/standby.py`."""

    host: Text
    lag: Count = 0
    """How many results only the keeper has."""
    is_linked: bool = True
    """Whether the two machines hear each other."""
    problem: Text = ""
    """Why the standby cannot copy results at present."""
    term: Count = 0
    is_from_keeper: bool = True
    has_successor: bool = False
    """Whether the other machine could continue the job now."""

    def describe(self) -> str:
        facts = [self.host]
        if not self.is_linked and self.is_from_keeper:
            facts.append("does not answer")
        elif not self.is_linked:
            facts.append("has lost its keeper")
        if self.lag:
            facts.append(f"{count(self.lag, 'item')} behind")
        elif self.is_linked:
            facts.append("up to date")
        if self.problem:
            facts.append(self.problem)
        return ", ".join(facts)


class JobSummary(Struct, array_like=True, frozen=True, gc=False):
    """A map or `zlb run` as a whole. Read its `phase`, and change that with `in_phase`."""

    job: Name
    kind: JobKind
    progress: CallProgress
    state: JobStatus = "running"
    detail: Text = ""
    """These two are rendered from the phase, for people. Format 1 has stored only these."""
    script: Text = ""
    submitter: Text = ""
    """The host name of the machine that has submitted it."""
    keeper: Text = ""
    """The host name of the machine that runs it in the submitter's place. It is empty if the job is attached."""
    running: Annotated[tuple[RunningItem, ...], Meta(max_length=RUNNING_ITEMS_MAX)] = ()
    failures: Annotated[tuple[FailureGroup, ...], Meta(max_length=FAILURE_GROUPS_MAX)] = ()
    retries: Count = 0
    """How many times `zlb retry` has been served."""
    attempts: Count = 0
    """The position of its latest attempt in the journal."""
    repeated: Count = 0
    lost_ns: Count = 0
    """How many attempts were followed by another one automatically, and how long they ran."""
    stored_phase: JobPhase | None = None
    name: Text = ""
    """What `--name` has called it."""
    warnings: Annotated[tuple[Text, ...], Meta(max_length=JOB_WARNINGS_MAX)] = ()
    """The first that an attached run would have printed. Only a detached job has them."""
    standby: StandbyStatus | None = None
    grant_ends_wall_ns: Count = 0
    """Only of a held search that runs under a grant."""
    is_starting: bool = False
    """Whether the runner that it lacks is on its way."""

    @property
    def phase(self) -> JobPhase:
        return self.stored_phase or infer_phase(self.state, self.detail)

    def in_phase(self, phase: JobPhase) -> JobSummary:
        state, detail = describe_phase(phase)
        return replace(self, state=state, detail=detail, stored_phase=phase)

    @property
    def is_open(self) -> bool:
        return self.state in OPEN_STATUSES

    @property
    def is_queued(self) -> bool:
        """Its `state` is then "running", because programs know no other for a job that goes on by itself."""
        return isinstance(self.phase, Waiting) and self.phase.is_queued
