"""What the trackers know of one job. `registry.py` changes it."""

from itertools import islice

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from zlb.core.ids import NodeId
from zlb.core.interval_set import IntervalSet
from zlb.core.limits import COUNT_MAX
from zlb.protocols.tracker.commands import (
    OPEN,
    PARKED,
    Accusation,
    Checkpoint,
    NewKernel,
    Status,
    Submit,
    WireSpan,
    read_spans,
    write_spans,
)


class JobEntry(Struct):
    """The state of a job. Times are log time."""

    spec: Submit
    submitted_at: int
    """Each reopening moves it on by the time for which the job had ended."""
    priority: int
    status: Status = Status.RUNNING
    detail: str = ""
    coordinator: str = ""
    epoch: int = 0
    tested: int = 0
    recomputed: int = 0
    ended_at: int = 0
    done: list[WireSpan] = msgspec.field(default_factory=list)
    hits: dict[int, bytes] = msgspec.field(default_factory=dict)
    checkpoint: int = 0
    """The number of the last one of this epoch."""
    last_coordinator: str = ""
    """The last coordinator, even if it has left."""
    credit: dict[NodeId, int] = msgspec.field(default_factory=dict)
    """Integers by the peer that was the first to search them, and is believed."""
    accused: tuple[Accusation, ...] = ()
    finders: list[str] = msgspec.field(default_factory=list)
    found_by: dict[int, int] = msgspec.field(default_factory=dict)
    """For each hit, an index into `finders`. Older logs lack them."""
    coordinated_ns: int = 0
    """See `Finish`. Unlike log time, it includes the periods in which the trackers had no leader."""
    warnings: tuple[str, ...] = ()
    advanced_at: int = 0
    """When it last made progress, or was let go on. No command depends on it."""
    submitter: str = ""
    """That of `spec`, if all replicas could read it."""
    ran_earlier_ns: int = 0
    """How long it had run when it was last reopened."""
    folder: str = ""
    """Of a held search whose kernel was replaced: the id of the keeper's folder with the present one."""
    by_earlier_kernels: list[WireSpan] = msgspec.field(default_factory=list)
    """The integers that were searched before its kernel was replaced."""

    def add_finders(self, checkpoint: Checkpoint) -> None:
        """A hit that is found again keeps its first finder."""
        hits = iter(checkpoint.hits)
        indexes = {finder: index for index, finder in enumerate(self.finders)}
        for finder, count in checkpoint.finders:
            for n, _ in islice(hits, min(count, len(checkpoint.hits))):
                if n in self.found_by:
                    continue
                if finder not in indexes:
                    indexes[finder] = len(self.finders)
                    self.finders.append(finder)
                self.found_by[n] = indexes[finder]

    def name_finder(self, n: int) -> str:
        """Return the worker that reported a hit; empty if that is unknown."""
        return self.finders[self.found_by[n]] if n in self.found_by else ""

    @property
    def open(self) -> bool:
        """Whether it has not ended."""
        return self.status in OPEN

    @property
    def standing(self) -> tuple[Status, str]:
        """The status and the detail that users and coordinators get."""
        if self.status is Status.PAUSED and self.detail == PARKED:
            return Status.RUNNING, ""
        return self.status, self.detail

    def reopen(self, now_ns: int) -> None:
        """Continue after an early end. The time since then does not count, and a deadline starts again."""
        ran_ns = self.ended_at - self.submitted_at
        if self.spec.within_ns:
            allowed_ns = self.spec.within_ns - self.ran_earlier_ns
            self.spec = replace(self.spec, within_ns=min(ran_ns + allowed_ns, COUNT_MAX))
        self.ran_earlier_ns = ran_ns
        self.submitted_at = now_ns - ran_ns
        self.status = Status.RUNNING
        self.detail = ""
        self.ended_at = 0
        self.coordinated_ns = 0

    def replace_kernel(self, new: NewKernel) -> None:
        """Keep what the present kernel has found, and remember where."""
        searched = IntervalSet(read_spans((*self.done, *self.by_earlier_kernels)))
        for n in self.hits:  # some lie in ranges that were taken back
            searched.add(n, n + 1)
        self.by_earlier_kernels = list(write_spans(searched))
        self.folder = new.folder
        self.warnings = ()
        self.spec = replace(
            self.spec, kernel=new.name, kernel_version=new.version, keeper=new.keeper, kernel_file=new.file
        )
