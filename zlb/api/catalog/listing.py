"""What the sources say about jobs, and which of them have said nothing."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Literal, NamedTuple

from zlb.core.errors import ZlbError
from zlb.core.held_searches import is_held
from zlb.core.job_summary import JobSummary
from zlb.protocols.tracker.commands import OPEN
from zlb.protocols.tracker.job_state import JobState, decide_state, describe_silence
from zlb.protocols.tracker.queries import JobLine


class Kind(Enum):
    """The kinds of job. `docs/reference/jobs.md` says which commands each takes."""

    RUN = auto()
    """A map or `zlb run`: `RunHandle`."""
    DIRECT_SEARCH = auto()
    """A search that its own process coordinates: `DirectHandle`."""
    TRACKED_SEARCH = auto()
    """A search at the trackers whose kernel the peers have: `TrackedHandle`."""
    HELD_SEARCH = auto()
    """A search at the trackers whose kernel only its keeper has: `HeldHandle`."""


def find_search_kind(kernel: str) -> Kind:
    """Return the kind of a search at the trackers. They store nothing else that tells."""
    return Kind.HELD_SEARCH if is_held(kernel) else Kind.TRACKED_SEARCH


@dataclass(frozen=True)
class CatalogEntry:
    """One job of any kind."""

    line: JobLine
    summary: JobSummary | None = None
    """Only a map or `zlb run` has one. In this package, both are called runs."""
    is_own: bool = True
    """False if another account or member of the grid has submitted it."""
    is_tracked: bool = False
    """Whether it is a search that trackers keep."""
    has_just_ended: bool = False
    """Whether it is a search of this machine whose end no earlier command has seen."""
    is_stale: bool = False
    """Whether this is only its last known state, because its keeper or its trackers do not answer."""
    is_uncollected: bool = False
    """Whether it is a detached run of this machine that has, or will have, results which are not here yet."""
    directory: str = ""
    """Where this machine has submitted it, if it is a detached run. Only `zlb wait` looks that up."""
    is_unread: bool = False
    """Whether it is a search that this machine has detached, and whose hits nobody has read since its end."""
    holder: JobSummary | None = None
    """Of a held search: what its keeper says, if that answers."""
    wait_reason: str = ""
    """Of another search: why its coordinator waits."""
    others: Sequence[JobLine] = field(default=(), compare=False, repr=False)
    """Of a search at the trackers: all their jobs, which may go first."""

    @property
    def kind(self) -> Kind:
        if self.summary is not None:
            return Kind.RUN
        return find_search_kind(self.line.kernel) if self.is_tracked else Kind.DIRECT_SEARCH

    @property
    def state(self) -> JobState:
        if self.is_stale and self.is_open:
            return describe_silence(self.line.detail)
        return decide_state(self.line, self.summary or self.holder, self.wait_reason, self.others)

    @property
    def job(self) -> str:
        return self.line.job

    @property
    def name(self) -> str:
        """What `--name` has called it."""
        return self.summary.name if self.summary else self.line.name

    @property
    def is_open(self) -> bool:
        return self.line.status in OPEN


class Silence(NamedTuple):
    """A source that has not answered."""

    source: Literal["trackers", "keeper", "peers"]
    error: ZlbError
    may_hide_own: bool
    """Whether it may have jobs of this machine. It then prevents a default."""
    jobs: tuple[str, ...] = ()
    """The open jobs that this machine has left with it."""
    remedy: str = ""
    """A better way out than to forget them."""

    def explain(self) -> ZlbError:
        """Return the error, with the way out for a source that will never answer again."""
        if not self.jobs:
            return self.error
        orders = "; ".join(f"zlb forget {job}" for job in self.jobs)
        if self.remedy:
            orders += f". Or {self.remedy}"
        restart = " Its searches go on when it runs again." if self.source == "trackers" else ""
        return ZlbError(f"{self.error}.{restart} If it is gone for good: {orders}", self.error.exit_code)


class JobListing(NamedTuple):
    """The list that `zlb jobs` prints."""

    entries: Sequence[CatalogEntry]
    """The oldest first."""
    silences: Sequence[Silence] = ()
    holders: Sequence[JobSummary] = ()
    """What keepers say about held searches, which are no jobs of their own."""
