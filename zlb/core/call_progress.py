"""A reading of a program's tally of calls, as bars and dashboards show it."""

from typing import Annotated, Literal

from msgspec import Meta, Struct

from zlb.core import humanize
from zlb.core.limits import (
    PROGRESS_JOBS_MAX,
    SECOND,
    TIMELINE_COLUMNS,
    TIMELINE_PEERS_MAX,
    TRACEBACK_BYTES_MAX,
)
from zlb.core.message import Count, NodeOrNone, Text

CallsState = Literal["running", "complete", "cancelled"]
JobKind = Literal["map", "commands"]
Columns = Annotated[tuple[Count, ...], Meta(max_length=TIMELINE_COLUMNS)]


class TimelineRow(Struct, array_like=True, frozen=True, gc=False):
    """How many calls have ended on a peer in each period, and how many of them failed."""

    peer: NodeOrNone
    """Empty for all peers that have no row of their own."""
    calls: Columns
    failed: Columns


class CallProgress(Struct, array_like=True, frozen=True, gc=False):
    """One job: a `map`, or all calls of one function by `submit`."""

    name: Text
    """The function, or the label that the program has given."""
    state: CallsState
    total: Count | None
    done: Count
    """Calls that have ended, including the next two."""
    failed: Count
    resumed: Count
    """Results from a checkpoint."""
    per_s: Annotated[float, Meta(ge=0, le=1e18)]
    """The recent rate; after the end, the average. Resumed results do not count."""
    elapsed_ns: Count
    peers: Count
    """How many have returned results."""
    last_error: Annotated[str, Meta(max_length=TRACEBACK_BYTES_MAX)] = ""
    """The last traceback, shortened."""
    error_peer: NodeOrNone = ""
    number: Count = 0
    """Unique within its program."""
    began_wall_ns: Count = 0
    column_ns: Count = SECOND
    timeline: Annotated[tuple[TimelineRow, ...], Meta(max_length=TIMELINE_PEERS_MAX + 1)] = ()
    job: Annotated[str, Meta(max_length=16, pattern=r"^[\w-]*\Z")] = ""
    """Its id, if it keeps a journal."""
    is_paused: bool = False
    is_detached: bool = False
    """Whether the program is a keeper's runner. The job then outlives it."""
    kind: JobKind | None = None
    """None in job folders of format 1."""
    search: Annotated[str, Meta(max_length=16, pattern=r"^[\w-]*\Z")] = ""
    """The id of the search, if its calls are those of a sent kernel. Its counts are then integers."""
    hits: Count = 0

    @property
    def is_held(self) -> bool:
        """Whether it is the keeper's side of a held search. Users see only the search."""
        return bool(self.search) and self.is_detached

    @property
    def eta_s(self) -> float | None:
        if self.state != "running" or self.total is None or self.per_s < 1e-9:
            return None
        return max(self.total - self.done, 0) / self.per_s

    def describe_count(self) -> str:
        """Return `1,200/5,000 (24 %)`."""
        if not self.total:
            return f"{self.done:,} done"
        return f"{self.done:,}/{self.total:,} ({min(self.done * 100 // self.total, 100)} %)"

    def list_facts(self) -> list[str]:
        """Return what there is to say besides the count, the most important first."""
        elapsed = humanize.seconds(self.elapsed_ns / SECOND)
        times = {"complete": f"in {elapsed}", "cancelled": f"stopped after {elapsed}"}
        eta = "" if self.eta_s is None else f"ETA {humanize.seconds(max(self.eta_s, 0.1))}"
        facts = [
            f"{humanize.count(self.hits, 'hit')} in search {self.search}" if self.search else "",
            f"{self.failed:,} failed" if self.failed else "",
            times.get(self.state, eta),
            describe_rate(self.per_s) if self.per_s else "",
            humanize.count(self.peers, "peer") if self.peers else "",
            f"{self.resumed:,} resumed" if self.resumed else "",
        ]
        return list(filter(None, facts))


class ProgramProgress(Struct, array_like=True, frozen=True, gc=False):
    """One report of a program about its jobs."""

    sequence: Count
    """A later report has a higher one."""
    script: Text
    jobs: Annotated[tuple[CallProgress, ...], Meta(max_length=PROGRESS_JOBS_MAX)]


def summarize_traceback(traceback: str) -> str:
    """Return the exception's type and message, which follow the last frame, as one line."""
    _, frame, rest = traceback.rpartition('\n  File "')
    lines = rest.splitlines()
    return " ".join([line for line in lines[1:] if not line.startswith(" ")] if frame else lines).strip()


def summarize_command_failure(traceback: str) -> str:
    """Return a cause such as `exit code 2`. The frames and the class of a command's exception are zlb's own."""
    kind, _, message = summarize_traceback(traceback).partition(": ")
    return message or kind


def describe_rate(per_s: float) -> str:
    """Return calls per second, or per minute or hour if they are slow."""
    if per_s >= 1 or not per_s:
        return humanize.rate(per_s)
    return f"{per_s * 60:.3g} /min" if per_s * 60 >= 1 else f"{per_s * 3600:.3g} /h"
