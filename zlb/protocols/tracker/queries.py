"""Queries to a tracker, and their answers from the registry. Encoded like `commands`."""

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Annotated, get_args

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import replace

from zlb.core.held_searches import is_held, name_folder
from zlb.core.humanize import clip
from zlb.core.ids import JobId, NodeId, find_machine
from zlb.core.interval_set import IntervalSet
from zlb.core.limits import (
    CREDITED_MAX,
    CREDITED_TOLD_MAX,
    HITS_PER_CHECKPOINT_MAX,
    HITS_PER_REPORT_MAX,
    MESSAGE_BYTES_MAX,
    NO_PROGRESS_NS,
    OPEN_JOBS_MAX,
    ROWS_BYTES_MAX,
)
from zlb.core.message import AlwaysTrue, Count, Name
from zlb.core.work import StopRule, count_fitting
from zlb.protocols.search.verification.coverage_rows import take_page
from zlb.protocols.search.verification.credit import OTHERS, add_changes
from zlb.protocols.tracker.commands import (
    ENDED_EARLY,
    OVERFLOWS,
    Accusation,
    Denied,
    HitPair,
    Status,
    Submit,
    TrackerCall,
    WireAuthored,
    WireRow,
    WireSpan,
    pack_result,
    read_spans,
    unpack,
    wire_row,
    write_authored,
)
from zlb.protocols.tracker.job_entry import JobEntry
from zlb.protocols.tracker.registry import Registry
from zlb.wire.feed_messages import Subscription


class JobLine(Struct, frozen=True, array_like=True):
    """A job in short. `elapsed_ns` is log time, or the time that its last coordinator took if that is longer."""

    job: str
    name: str
    kernel: str
    status: Status
    detail: str
    priority: int
    coordinator: str
    epoch: int
    size: int
    done: int
    hits: int
    tested: int
    recomputed: int
    elapsed_ns: int
    submitted_wall_ns: int
    still_ns: int | None = None
    """How long an open job has made no progress."""
    is_kept: bool = False
    """Whether it is a detached search that is open, failed or unread, and so is not evicted."""
    new_folder: str = ""
    """See `JobEntry.folder`."""
    best: HitPair | None = None
    """Under a ranked rule: the best hit so far."""

    @property
    def folder(self) -> str:
        """The id of the folder with the present kernel of a held search."""
        return self.new_folder or name_folder(self.job)

    @property
    def is_stalled(self) -> bool:
        """Whether it runs, and yet should have made progress by now."""
        still_ns = self.elapsed_ns if self.still_ns is None else self.still_ns
        return self.status is Status.RUNNING and still_ns >= NO_PROGRESS_NS

    @property
    def may_reopen(self) -> bool:
        return self.status in ENDED_EARLY and self.detail not in OVERFLOWS


class JobView(Struct, frozen=True, array_like=True):
    """A job with some of its hits."""

    line: JobLine
    rule: StopRule
    hits_wanted: int
    hits: tuple[HitPair, ...]
    accused: tuple[Accusation, ...] = ()
    finders: tuple[str, ...] = ()
    """One for each hit, which is empty if it is unknown."""
    warnings: tuple[str, ...] = ()
    has_new_kernel: bool = False
    """Whether `Resumption.by_earlier_kernels` has anything."""


class PeerLine(Struct, frozen=True, array_like=True):
    """A peer. `member_ns` is how long it has been there, in log time."""

    node: str
    endpoint: str
    slots: int
    member_ns: int
    jobs: tuple[str, ...]
    """The jobs that it coordinates."""


class CreditLine(Struct, frozen=True, array_like=True):
    """`node` was the first to search so many `integers`, and is trusted with them."""

    node: str
    integers: int


LIST_BYTES_MAX = MESSAGE_BYTES_MAX - 16_384
HISTORY_PAGE = 5_000
"""At most 480 KB."""
RANKED_MAX = HITS_PER_CHECKPOINT_MAX
"""As many as may have been saved before their ranges."""
LOOSE_MAX = 10_000
"""Some 90 KB; there are few, unless a worker with many hits has just been found out."""


class Resumption(Struct, frozen=True, array_like=True):
    """The state from which a coordinator continues a job."""

    spec: Submit
    priority: int
    status: Status
    done: tuple[WireSpan, ...]
    hits: int
    """Without those that `loose` has no room for, which count when they are found again."""
    lowest: HitPair | None
    tested: int
    recomputed: int
    loose: tuple[Count, ...] = ()
    """Hits whose integers are not done; at most `LOOSE_MAX`."""
    accused: tuple[Accusation, ...] = ()
    credit: tuple[tuple[str, int], ...] = ()
    """Only of a held search, whose holder takes back all the credit of a machine that is caught."""
    searchers: tuple[tuple[str, int], ...] = ()
    """The credit of any other search. The previous release would count that twice if it came as `credit`."""
    by_earlier_kernels: tuple[WireSpan, ...] = ()
    has_history: bool = False
    """Whether `ReadHistory` tells more: authors, or hits that `loose` has no room for."""
    ranked: tuple[HitPair, ...] = ()
    """Under a ranked rule: the latest `RANKED_MAX` hits."""


class HistoryPage(Struct, frozen=True, array_like=True):
    """Up to `HISTORY_PAGE` of a job's hits, and as many of its ranges with their authors."""

    hits: tuple[Count, ...]
    authored: tuple[WireAuthored, ...]


class Evidenced(Struct, frozen=True, array_like=True):
    """Some of `count` rows, and the peer that coordinated the job last."""

    count: int
    rows: tuple[WireRow, ...]
    coordinator: str


class Query[T](TrackerCall, frozen=True):
    """A read of the registry whose answer has the type `T`."""

    @classmethod
    def read(cls, result: bytes) -> T | Denied:
        """Decode the answer, or why there is none."""
        ok, value = msgspec.msgpack.decode(result, type=tuple[bool, msgspec.Raw])
        answer_type = get_args(vars(cls)["__orig_bases__"][0])[0]
        decoded: T | Denied = msgspec.msgpack.decode(value, type=answer_type if ok else Denied)
        return decoded


class ListJobs(Query[list[JobLine]], frozen=True):
    """Return every job as `JobLine`, oldest first."""


class ListPeers(Query[list[PeerLine]], frozen=True):
    """Return every peer as `PeerLine`."""


class WatchJob(Query[JobView], frozen=True):
    """Return a job as `JobView`, with its hits from position `hits_from` on, as many as fit."""

    job: Name
    hits_from: Count


class DescribeJob(Query[Submit], frozen=True):
    """Return the `commands.Submit` of a job."""

    job: Name
    reports_eviction: AlwaysTrue = True


class ResumeJob(Query[Resumption], frozen=True):
    """Return the `Resumption` for the coordinator of that epoch."""

    job: Name
    epoch: Count


class ReadHistory(Query[HistoryPage], frozen=True):
    """Return a `HistoryPage` from `position` on, for the coordinator of that epoch."""

    job: Name
    epoch: Count
    position: Annotated[int, Meta(ge=0, le=1 << 32)]


class ReadEvidence(Query[Evidenced], frozen=True):
    """Return rows of a certificate as `Evidenced`, from position `rows_from` on, ascending."""

    job: Name
    rows_from: Count


class ListCredit(Query[list[CreditLine]], frozen=True):
    """Return as `CreditLine`s what peers have contributed to these jobs, or to all if none are named, most first."""

    jobs: tuple[Name, ...] = ()


class ListOwnCredit(Query[list[CreditLine]], frozen=True):
    """Like `ListCredit`, for the peers of the asking machine. Volunteers may ask it, in a request of its own."""

    jobs: Annotated[tuple[Name, ...], Meta(max_length=OPEN_JOBS_MAX)] = ()


class ListSinks(Query[tuple[Subscription, ...]], frozen=True):
    """Return the `Subscription`s of a pushed feed. Sinks without a server have left."""

    feed: Name


Queries = (
    ListSinks
    | ListJobs
    | ListPeers
    | WatchJob
    | DescribeJob
    | ResumeJob
    | ReadHistory
    | ReadEvidence
    | ListCredit
)
_DECODER = msgspec.msgpack.Decoder(Queries)
_OWN_CREDIT_DECODER = msgspec.msgpack.Decoder(ListOwnCredit)


def answer(registry: Registry, query: bytes, time_ns: int = 0) -> bytes:
    """Return the encoded answer. `time_ns` is the present log time, if known."""
    time_ns = max(time_ns, registry.time_ns)
    if (known := unpack(_DECODER, query)) is None:
        return pack_result(Denied.MALFORMED)
    return pack_result(_find_answer(registry, known, time_ns))


def answer_own_credit(registry: Registry, query: bytes, asker: NodeId) -> bytes:
    """Return the encoded answer to `ListOwnCredit`. The link has proved the key in the id of `asker`."""
    if (known := unpack(_OWN_CREDIT_DECODER, query)) is None:
        return pack_result(Denied.MALFORMED)
    jobs = dict.fromkeys(map(JobId, known.jobs))
    if not jobs.keys() <= registry.jobs.keys():
        return pack_result(Denied.NO_SUCH_JOB)
    accounts = [registry.jobs[job].credit for job in jobs] or [registry.credit]
    nodes = registry.credited_nodes.get(find_machine(asker), ())
    return pack_result(_rank({node: sum(credit.get(node, 0) for credit in accounts) for node in nodes}))


def _find_answer(registry: Registry, query: Queries, time_ns: int) -> object:
    match query:
        case ListJobs():
            return _fit([_line(registry, job, time_ns) for job in registry.jobs])
        case ListSinks(feed):
            return list(registry.feeds.get(feed, {}).values())
        case ListPeers():
            return _peers(registry, time_ns)
        case WatchJob(job, hits_from) if (entry := registry.jobs.get(JobId(job))) is not None:
            hits = tuple(islice(_shown(entry).items(), hits_from, hits_from + HITS_PER_REPORT_MAX))
            hits = hits[: count_fitting(hits, HITS_PER_REPORT_MAX)]
            line = _line(registry, JobId(job), time_ns)
            finders = tuple(entry.name_finder(n) for n, _ in hits)
            spec = entry.spec
            has_new_kernel = bool(entry.by_earlier_kernels)
            return JobView(
                line,
                spec.rule,
                spec.hits_wanted,
                hits,
                entry.accused,
                finders,
                entry.warnings,
                has_new_kernel,
            )
        case DescribeJob(job) if (entry := registry.jobs.get(JobId(job))) is not None:
            return entry.spec
        case DescribeJob(job) if JobId(job) in registry.evicted:
            return Denied.EVICTED
        case ResumeJob(job, epoch) if (entry := registry.jobs.get(JobId(job))) is not None:
            has_authors = bool(registry.authorship.get(JobId(job)))
            return _resumption(entry, has_authors) if epoch == entry.epoch else Denied.STALE
        case ReadHistory(job, epoch, position) if (entry := registry.jobs.get(JobId(job))) is not None:
            if epoch != entry.epoch:
                return Denied.STALE
            page = position, position + HISTORY_PAGE
            authored = islice(registry.authorship.get(JobId(job), ()), *page)
            return HistoryPage(tuple(islice(entry.hits, *page)), write_authored(authored))
        case ReadEvidence(job, rows_from) if (entry := registry.jobs.get(JobId(job))) is not None:
            return _evidence(registry, JobId(job), entry, rows_from)
        case ListCredit(jobs) if all(JobId(job) in registry.jobs for job in jobs):
            return _credit(registry, dict.fromkeys(map(JobId, jobs)))
    return Denied.NO_SUCH_JOB


def _fit(lines: list[JobLine]) -> list[JobLine]:
    """Shorten their texts if one message could not carry them. Users need this list to forget jobs."""
    if len(msgspec.msgpack.encode(lines)) <= LIST_BYTES_MAX:
        return lines
    return [replace(line, name=clip(line.name, 48), detail=clip(line.detail, 48)) for line in lines]


def _line(registry: Registry, job: JobId, time_ns: int) -> JobLine:
    entry = registry.jobs[job]
    spec = entry.spec
    until = time_ns if entry.open else entry.ended_at
    status, detail = entry.standing
    return JobLine(
        job=job,
        name=spec.name,
        kernel=spec.kernel,
        status=status,
        detail=detail,
        priority=entry.priority,
        coordinator=entry.coordinator if entry.open else "",
        epoch=entry.epoch,
        size=sum(count for _, count in spec.spans),
        done=sum(count for _, count in entry.done),
        hits=len(_shown(entry)),
        tested=entry.tested,
        recomputed=entry.recomputed,
        elapsed_ns=max(entry.coordinated_ns, until - entry.submitted_at),
        submitted_wall_ns=spec.submitted_wall_ns,
        still_ns=until - max(entry.advanced_at, entry.submitted_at),
        is_kept=job in registry.kept,
        new_folder=entry.folder,
        best=next(_list_ranked(entry), None),
    )


def _shown(entry: JobEntry) -> dict[int, bytes]:
    """The hits that are results: no more than were asked for, though more were found; of a search for the lowest only
    the last, and only when it is proven to be so."""
    rule, wanted = entry.spec.rule, entry.spec.hits_wanted
    if rule.covers_range:
        return entry.hits
    if rule is not StopRule.LOWEST:
        if len(entry.hits) <= wanted:
            return entry.hits
        return dict(islice(entry.hits.items(), wanted))
    lowest = _lowest(entry)
    return dict([lowest]) if lowest is not None and entry.status is Status.FOUND else {}


def _list_ranked(entry: JobEntry) -> Iterator[HitPair]:
    """Yield the hits of a ranked job, the best first. Coordinators save each after those that it beats."""
    return reversed(entry.hits.items()) if entry.spec.rule.is_ranked else iter(())


def _lowest(entry: JobEntry) -> HitPair | None:
    return min(entry.hits.items()) if entry.hits else None


def _peers(registry: Registry, time_ns: int) -> list[PeerLine]:
    jobs: dict[str, list[str]] = {}
    for job, entry in registry.open_jobs.items():
        jobs.setdefault(entry.coordinator, []).append(job)
    peers = ((node, registry.peers[node]) for node in registry.list_working_peers())
    return [
        PeerLine(node, peer.endpoint, peer.slots, time_ns - peer.joined_at, tuple(jobs.get(node, ())))
        for node, peer in peers
    ]


def _credit(registry: Registry, jobs: Iterable[JobId]) -> list[CreditLine]:
    total = dict[NodeId, int]()
    for credit in [registry.jobs[job].credit for job in jobs] or [registry.credit]:
        add_changes(total, credit.items(), CREDITED_MAX)
    return _rank(total)


def _rank(total: dict[NodeId, int]) -> list[CreditLine]:
    ranked = sorted(total.items(), key=lambda pair: (-pair[1], pair[0]))
    lines = [CreditLine(node, count) for node, count in ranked if count > 0]
    rest = sum(line.integers for line in lines[CREDITED_TOLD_MAX:])
    return lines[:CREDITED_TOLD_MAX] + ([CreditLine(OTHERS, rest)] if rest else [])


def _evidence(registry: Registry, job: JobId, entry: JobEntry, rows_from: int) -> Evidenced | Denied:
    if not entry.spec.certified:
        return Denied.NO_EVIDENCE
    if job not in registry.evidence:
        return Denied.TOO_MUCH_EVIDENCE
    rows = registry.evidence[job].rows()
    some = take_page(rows, rows_from, ROWS_BYTES_MAX)
    return Evidenced(len(rows), tuple(map(wire_row, some)), entry.last_coordinator)


def _resumption(entry: JobEntry, has_authors: bool = False) -> Resumption:
    finished = IntervalSet(read_spans(entry.done))
    loose = [n for n in entry.hits if n not in finished]
    unnamed = len(loose[LOOSE_MAX:])
    return Resumption(
        spec=entry.spec,
        priority=entry.priority,
        status=entry.status,
        done=tuple(entry.done),
        hits=len(entry.hits) - unnamed,
        lowest=_lowest(entry),
        tested=entry.tested,
        recomputed=entry.recomputed,
        loose=tuple(loose[:LOOSE_MAX]),
        accused=entry.accused,
        credit=tuple(entry.credit.items()) if is_held(entry.spec.kernel) else (),
        searchers=() if is_held(entry.spec.kernel) else tuple(entry.credit.items()),
        by_earlier_kernels=tuple(entry.by_earlier_kernels),
        has_history=has_authors or unnamed > 0,
        ranked=tuple(islice(_list_ranked(entry), RANKED_MAX)),
    )
