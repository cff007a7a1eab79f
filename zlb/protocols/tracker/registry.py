"""The replicated state of the tracker: its peers and jobs, who coordinates each job, and how far it is.

Everything here is decided by the order of commands in the log and by log time, so all replicas agree. What changes
many times a second stays outside: heartbeats (`leader_duties`), and progress between two checkpoints of a job.

Invariants:

* A job's epoch grows with each `Assign` and `Reopen`, and only the current epoch may send `Checkpoint` or `Finish`.
  That fences off a coordinator that does not know of its replacement.
* Only `Reopen` opens a job that has ended, and never one that has finished.
* No job in `kept` is evicted, except by `Forget`.

During a rolling upgrade, replicas of two releases apply the same log. So the effect of a command never changes with the
release: a new rule is switched on by a command of its own (see `upgrade.py`).
"""

from collections.abc import Callable, Iterable
from itertools import chain, filterfalse
from typing import Any, NamedTuple

import msgspec
from msgspec import Struct

from zlb.core import limits
from zlb.core.formats import TRACKER_SNAPSHOT, Versioned
from zlb.core.held_searches import find_held_search, is_held
from zlb.core.ids import Endpoint, JobId, NodeId, Span, find_machine
from zlb.core.interval_set import IntervalSet
from zlb.core.work import StopRule
from zlb.protocols.membership.departures import Departures
from zlb.protocols.search.verification.authorship import Authorship
from zlb.protocols.search.verification.coverage_rows import CoverageRows
from zlb.protocols.search.verification.credit import add_changes
from zlb.protocols.tracker.commands import (
    CANCELLING,
    DEADLINE_PASSED,
    FINISHED,
    OPEN,
    OVERFLOWS,
    PARKED,
    AllowReopening,
    Assign,
    Checkpoint,
    Commands,
    Denied,
    Establish,
    EvictByEnd,
    Finish,
    Forget,
    Join,
    Leave,
    Listen,
    MarkRead,
    Prioritise,
    Reopen,
    ShareFeed,
    Status,
    Steer,
    Submit,
    Tick,
    WireAuthored,
    WireRow,
    WireSpan,
    pack_result,
    read_authored,
    read_spans,
    row_of,
    unpack,
    wire_row,
    write_authored,
    write_spans,
)
from zlb.protocols.tracker.job_entry import JobEntry
from zlb.wire.feed_messages import Subscription

SNAPSHOT_FORMAT = TRACKER_SNAPSHOT
"""Version 1 is the array `_RegistryState`. Version 2, the map `_StateWithEviction`, follows `EvictByEnd`, and
version 3 `AllowReopening`. A snapshot with a ranked job has version 4."""

_DECODER = msgspec.msgpack.Decoder(Commands)
"""Made once: that costs as much as some dozen commands."""


class PeerEntry(NamedTuple):
    """A peer."""

    endpoint: str
    slots: int
    joined_at: int
    """Log time."""
    incarnation: int


class _RegistryState(NamedTuple):
    version: int
    time_ns: int
    trackers: dict[NodeId, Endpoint]
    peers: dict[NodeId, PeerEntry]
    jobs: dict[JobId, JobEntry]
    keys: dict[str, JobId]
    evidence: dict[JobId, list[WireRow]]
    history: str = ""
    credit: dict[NodeId, int] = {}  # noqa: RUF012 - it is copied
    feeds: dict[str, dict[str, Subscription]] = {}  # noqa: RUF012 - it is copied


class _StateWithEviction(Struct):
    format: int
    state: _RegistryState
    ended: list[JobId]
    evicted: list[JobId]
    kept: list[JobId] = []
    authored: dict[JobId, tuple[WireAuthored, ...]] = {}


class Registry:
    """Implements `StateMachine`; results are what `commands.unpack_result` reads."""

    def __init__(self, history: str = "") -> None:
        self.version = 0
        """Grows with each change of what a roster tells: trackers, open jobs and their coordinators."""
        self.time_ns = 0
        """Log time of the last command."""
        self.history = history
        """The cluster's id, see `cluster_identity`. Empty until its first leader has put one into the log."""
        self.trackers: dict[NodeId, Endpoint] = {}
        """Where the members of the cluster can be dialled."""
        self.peers: dict[NodeId, PeerEntry] = {}
        self.departures = Departures()
        """Who has left `peers`, in log time. Snapshots omit it, because only people read it."""
        self.jobs: dict[JobId, JobEntry] = {}
        """In the order in which they were submitted."""
        self.keys: dict[str, JobId] = {}
        self.evidence: dict[JobId, CoverageRows] = {}
        """The rows of jobs that will be certified, unless there were too many."""
        self.authorship: dict[JobId, Authorship] = {}
        """If it `reopens`: of the jobs that have not finished. Replicas of an earlier release lack it."""
        self.credit: dict[NodeId, int] = {}
        """The credit for all jobs there ever were."""
        self.credited_nodes: dict[str, set[NodeId]] = {}
        """An index of `credit` by machine."""
        self.feeds: dict[str, dict[str, Subscription]] = {}
        """The server of each sink, by feed and sink; the latest change last."""
        self.open_jobs: dict[JobId, JobEntry] = {}
        """The jobs that have not ended."""
        self.evicts_by_end = False
        """Whether `EvictByEnd` was applied. Until then finished jobs are evicted in the order of submission."""
        self._ended: dict[JobId, None] = {}
        """If `evicts_by_end`: the ended jobs that are not `kept`, in the order in which they are evicted."""
        self.reopens = False
        """Whether `AllowReopening` was applied."""
        self.kept: dict[JobId, None] = {}
        """If it `reopens`: the detached searches that are open, failed or unread."""
        self.evicted: dict[JobId, None] = {}
        """If `evicts_by_end`: the ids of the jobs that were evicted last."""
        self._handlers: dict[type, Callable[[Any], object]] = {
            Establish: self._on_establish,
            Tick: self._on_tick,
            Listen: self._on_listen,
            Join: self._on_join,
            Leave: self._on_leave,
            Submit: self._on_submit,
            Steer: self._on_steer,
            Prioritise: self._on_prioritise,
            Assign: self._on_assign,
            Checkpoint: self._on_checkpoint,
            Finish: self._on_finish,
            ShareFeed: self._on_share_feed,
            EvictByEnd: self._on_evict_by_end,
            AllowReopening: self._on_allow_reopening,
            Reopen: self._on_reopen,
            MarkRead: self._on_mark_read,
            Forget: self._on_forget,
        }

    # -- StateMachine

    def apply(self, time_ns: int, command: bytes) -> bytes:
        if (known := unpack(_DECODER, command)) is None:
            return pack_result(Denied.MALFORMED)
        if isinstance(known, Reopen | MarkRead | Forget) and not self.reopens:  # as other replicas answer
            return pack_result(Denied.MALFORMED)
        self.time_ns = time_ns
        self._expire()
        return pack_result(self._handlers[type(known)](known))

    def snapshot(self) -> bytes:
        state = _RegistryState(
            version=self.version,
            time_ns=self.time_ns,
            trackers=self.trackers,
            peers=self.peers,
            jobs=self.jobs,
            keys=self.keys,
            evidence={job: list(map(wire_row, kept.rows())) for job, kept in self.evidence.items()},
            history=self.history,
            credit=self.credit,
            feeds=self.feeds,
        )
        if not self.evicts_by_end:
            return msgspec.msgpack.encode(state)
        version = 3 if self.reopens else 2
        if self.reopens and any(entry.spec.rule.is_ranked for entry in self.jobs.values()):
            version = 4
        authored = {job: write_authored(authorship) for job, authorship in self.authorship.items()}
        whole = _StateWithEviction(
            version, state, list(self._ended), list(self.evicted), list(self.kept), authored
        )
        return msgspec.msgpack.encode(whole)

    def restore(self, data: bytes) -> None:
        state = msgspec.msgpack.decode(data, type=_RegistryState | Versioned)
        self.evicts_by_end = False
        self._ended = {}
        self.evicted = {}
        self.reopens = False
        self.kept = {}
        self.authorship = {}
        if isinstance(state, Versioned):
            SNAPSHOT_FORMAT.check(state.format, "the cluster's snapshot")
            whole = msgspec.msgpack.decode(data, type=_StateWithEviction)
            state = whole.state
            self.evicts_by_end = True
            self._ended = dict.fromkeys(whole.ended)
            self.evicted = dict.fromkeys(whole.evicted)
            self.reopens = whole.format >= 3
            self.kept = dict.fromkeys(whole.kept)
            self.authorship = {job: Authorship(read_authored(rows)) for job, rows in whole.authored.items()}
        self.version = state.version
        self.time_ns = state.time_ns
        self.history = state.history
        self.trackers = state.trackers
        self.peers = state.peers
        for node in self.peers:
            self.departures.on_present(node)
        self.jobs = state.jobs
        self.keys = state.keys
        self.evidence = {job: CoverageRows(map(row_of, rows)) for job, rows in state.evidence.items()}
        self.credit = dict(state.credit)
        self.credited_nodes = {}
        self._index_credit(self.credit)
        self.feeds = dict(state.feeds)
        self.open_jobs = {job: entry for job, entry in self.jobs.items() if entry.open}

    def list_working_peers(self) -> list[NodeId]:
        """Return `peers` without the holders of searches, which register like peers."""
        return list(filterfalse(find_held_search, self.peers))

    def _index_credit(self, nodes: Iterable[NodeId]) -> None:
        for node in nodes:
            if node in self.credit:  # else there was no room for it
                self.credited_nodes.setdefault(find_machine(node), set()).add(node)

    def begin_anew(self, history: str) -> None:
        """Continue as another cluster. The end of the log may be lost.

        Peers may have seen rosters and coordinators that we have not. So versions and epochs go on far above those.
        """
        self.history, self.trackers = history, {}
        self.version += limits.COUNTS_LOST_MAX
        for entry in self.open_jobs.values():
            entry.coordinator = ""
            entry.epoch += limits.COUNTS_LOST_MAX

    # -- trackers and peers

    def _on_establish(self, establish: Establish) -> object:
        self.history = self.history or establish.history
        return self.history

    def _on_tick(self, _tick: Tick) -> object:
        return None

    def _on_listen(self, listen: Listen) -> object:
        self.trackers.pop(NodeId(listen.node), None)
        if listen.endpoint:
            self.trackers[NodeId(listen.node)] = Endpoint(listen.endpoint)
        self.version += 1
        return None

    def _on_join(self, join: Join) -> object:
        node = NodeId(join.node)
        known = self.peers.get(node)
        if known is None:
            self.departures.on_present(node)
            self.peers[node] = PeerEntry(join.endpoint, join.slots, self.time_ns, join.incarnation)
            return self.time_ns
        if join.incarnation < known.incarnation:  # a late message of a process that is gone
            return known.joined_at
        self.peers[node] = PeerEntry(join.endpoint, join.slots, known.joined_at, join.incarnation)
        if join.incarnation > known.incarnation:
            self._remove_coordinators([node])
        elif join.endpoint != known.endpoint:
            self.version += 1
        return known.joined_at

    def _on_leave(self, leave: Leave) -> object:
        gone = [NodeId(node) for node in leave.nodes if self.peers.pop(NodeId(node), None) is not None]
        for node in filterfalse(find_held_search, gone):
            self.departures.on_left(self.time_ns, node)
        self._remove_coordinators(gone)
        return gone

    def _remove_coordinators(self, nodes: list[NodeId]) -> None:
        """Let other peers coordinate the jobs of these."""
        for entry in self.open_jobs.values():
            if entry.coordinator in nodes:
                entry.coordinator = ""
                self.version += 1

    # -- jobs

    def _on_submit(self, submit: Submit) -> object:
        if submit.key and submit.key in self.keys:
            return self.keys[submit.key]
        if submit.job in self.jobs:
            return Denied.JOB_EXISTS
        if not _searchable(submit.spans):
            return Denied.MALFORMED
        job = JobId(submit.job)
        is_kept = self.reopens and submit.is_detached
        if why := self._find_limit(job, is_kept):
            return why
        entry = JobEntry(submit, self.time_ns, submit.priority, advanced_at=self.time_ns)
        self.jobs[job] = self.open_jobs[job] = entry
        if self.reopens:
            entry.submitter = submit.submitter
        if is_kept:
            self.kept[job] = None
        if submit.certified:
            self.evidence[job] = CoverageRows()
        if submit.key:
            self.keys[submit.key] = job
        self.version += 1
        return job

    def _find_limit(self, job: JobId, is_kept: bool) -> Denied | None:
        """Return why one more job cannot open; None if it can."""
        if len(self.open_jobs) >= limits.OPEN_JOBS_MAX:
            return Denied.TOO_MANY_JOBS
        if is_kept and job not in self.kept and len(self.kept) >= limits.KEPT_JOBS_MAX:
            return Denied.TOO_MANY_KEPT
        return None

    def _on_reopen(self, reopen: Reopen) -> object:
        job = JobId(reopen.job)
        entry = self.jobs.get(job)
        if entry is None:
            return Denied.NO_SUCH_JOB
        if entry.status in FINISHED:
            return Denied.ENDED
        if entry.detail in OVERFLOWS:
            return Denied(entry.detail)
        if reopen.epoch != entry.epoch or (entry.open and reopen.kernel is None):
            return Denied.STALE
        if reopen.kernel is not None and not _may_replace(entry.spec.kernel, reopen.kernel.name):
            return Denied.MALFORMED
        if not entry.open:
            if why := self._find_limit(job, is_kept=True):
                return why
            entry.reopen(self.time_ns)
            self._ended.pop(job, None)
            self.kept[job] = None
            self.open_jobs = {
                job: entry for job, entry in self.jobs.items() if entry.open
            }  # as `restore` does
        if reopen.kernel is not None:
            entry.replace_kernel(reopen.kernel)
        entry.coordinator = ""
        entry.epoch += 1
        entry.advanced_at = self.time_ns
        self.version += 1
        return None

    def _on_steer(self, steer: Steer) -> object:
        entry = self.jobs.get(JobId(steer.job))
        if entry is None:
            return Denied.NO_SUCH_JOB
        if not entry.open:
            return None if entry.status is steer.status else Denied.ENDED
        if steer.parking and steer.status is Status.PAUSED:
            if entry.status is Status.RUNNING:  # otherwise a user's pause has come first
                entry.detail = PARKED
            entry.status = Status.PAUSED
            self.version += 1
        elif steer.status in OPEN:
            entry.status = steer.status
            entry.detail = CANCELLING if steer.cancelling else ""
            entry.advanced_at = self.time_ns
            self.version += 1
        elif steer.status is Status.CANCELLED:
            self._end(JobId(steer.job), entry, Status.CANCELLED, "")
        else:
            return Denied.MALFORMED
        return None

    def _on_prioritise(self, prioritise: Prioritise) -> object:
        entry = self.jobs.get(JobId(prioritise.job))
        if entry is None:
            return Denied.NO_SUCH_JOB
        if not entry.open:
            return Denied.ENDED
        entry.priority = prioritise.priority
        self.version += 1
        return None

    def _on_assign(self, assign: Assign) -> object:
        entry = self.jobs.get(JobId(assign.job))
        if entry is None:
            return Denied.NO_SUCH_JOB
        if not entry.open:
            return Denied.ENDED
        if assign.node not in self.peers:
            return Denied.NO_SUCH_PEER
        if assign.epoch != entry.epoch + 1:
            return Denied.STALE
        entry.coordinator = entry.last_coordinator = assign.node
        entry.epoch = assign.epoch
        entry.checkpoint = 0
        self.version += 1
        return entry.epoch

    def _on_checkpoint(self, checkpoint: Checkpoint) -> object:
        """Add a job's progress. Return why not, or else whether its rows for a certificate are still collected."""
        entry = self.jobs.get(JobId(checkpoint.job))
        if why := _find_refusal(entry, checkpoint.epoch):
            return why
        assert entry is not None
        if 0 < checkpoint.number <= entry.checkpoint:
            return JobId(checkpoint.job) in self.evidence  # a duplicate
        new = {n: digest for n, digest in checkpoint.hits if n not in entry.hits}
        if len(entry.hits) + len(new) > limits.HITS_PER_JOB_MAX:
            return Denied.TOO_MANY_HITS
        result_bytes = sum(map(len, entry.hits.values())) + sum(map(len, new.values()))
        if result_bytes > limits.RESULTS_BYTES_PER_JOB_MAX:
            return Denied.RESULTS_TOO_LARGE
        entry.checkpoint = checkpoint.number
        finished = IntervalSet(read_spans(entry.done))
        wanted = IntervalSet(read_spans(entry.spec.spans))
        replaced = [part for span in read_spans(checkpoint.done) for part in finished.overlap(*span)]
        for span in read_spans(checkpoint.undone):
            replaced += finished.remove(*span)
        for span in read_spans(checkpoint.done):
            for part in wanted.overlap(*span):
                finished.add(*part)
        entry.done = list(write_spans(finished))
        if self.reopens:  # before, snapshots have no room for it
            self._note_authors(checkpoint, replaced, finished)
        if checkpoint.done:
            entry.advanced_at = self.time_ns
        entry.accused = (*entry.accused, *checkpoint.accused)[: limits.BANS_PER_JOB_MAX]
        entry.warnings = tuple(dict.fromkeys(entry.warnings + checkpoint.warnings))[
            : limits.WARNINGS_PER_JOB_MAX
        ]
        entry.hits.update(checkpoint.hits)
        entry.add_finders(checkpoint)
        entry.tested = max(entry.tested, checkpoint.tested)
        entry.recomputed = max(entry.recomputed, checkpoint.recomputed)
        add_changes(entry.credit, checkpoint.credit, limits.CREDITED_PER_JOB_MAX)
        add_changes(self.credit, checkpoint.credit, limits.CREDITED_MAX)
        self._index_credit(NodeId(node) for node, _ in checkpoint.credit)
        if JobId(checkpoint.job) in self.evidence:
            self._on_evidence(max(0, self.time_ns - entry.submitted_at), checkpoint, entry, wanted)
        return JobId(checkpoint.job) in self.evidence

    def _note_authors(self, checkpoint: Checkpoint, replaced: list[Span], finished: IntervalSet) -> None:
        """The `replaced` integers were taken back or searched again, so their earlier authors no longer count."""
        authorship = self.authorship.setdefault(JobId(checkpoint.job), Authorship())
        authorship.remove(replaced)
        authorship.extend(
            (author, *span)
            for author, start, stop in read_authored(checkpoint.authored)
            for span in finished.overlap(start, stop)
        )

    def _on_evidence(self, at_ns: int, checkpoint: Checkpoint, entry: JobEntry, wanted: IntervalSet) -> None:
        """Keep a checkpoint's rows for the certificate. They replace earlier rows about the same integers.

        Rows that are out of order, or outside what this checkpoint calls done, are ignored.
        """
        kept = self.evidence[JobId(checkpoint.job)]
        previous_stop = 0
        news = IntervalSet(part for span in read_spans(checkpoint.done) for part in wanted.overlap(*span))
        kept.remove([*news, *read_spans(checkpoint.undone)])
        for row in map(row_of, checkpoint.rows):
            if row.start >= previous_stop:
                previous_stop = row.stop
                shares = sorted({n for n in row.shares if row.start <= n < row.stop})
                kept.add(row.worker, row.pattern, news.overlap(row.start, row.stop), shares, at_ns)
        if entry.spec.rule is StopRule.LOWEST and entry.hits:
            kept.remove([(min(entry.hits) + 1, limits.INTEGERS_MAX)])  # nobody wants them any more
        if kept.size > limits.ROWS_BYTES_PER_JOB_MAX:
            del self.evidence[JobId(checkpoint.job)]
        while sum(one.size for one in self.evidence.values()) > limits.ROWS_BYTES_PER_TRACKER_MAX:
            ended = chain(self._ended, filterfalse(self.open_jobs.__contains__, self.kept))
            finished = (job for job in ended if job in self.evidence)
            oldest = next(iter(self.evidence))
            del self.evidence[next(finished, oldest)]

    def _on_finish(self, finish: Finish) -> object:
        entry = self.jobs.get(JobId(finish.job))
        if entry is not None and not entry.open and entry.epoch == finish.epoch:
            return None  # a duplicate
        if why := _find_refusal(entry, finish.epoch):
            return why
        assert entry is not None
        if finish.status in OPEN:
            return Denied.MALFORMED
        entry.coordinated_ns = finish.coordinated_ns
        self._end(JobId(finish.job), entry, finish.status, finish.detail)
        return None

    # -- feeds

    def _on_share_feed(self, shared: ShareFeed) -> object:
        table = self.feeds[shared.feed] = self.feeds.pop(shared.feed, {})
        _merge_rows(table, shared.rows)
        while len(self.feeds) > limits.FEEDS_LOGGED_MAX:
            del self.feeds[next(iter(self.feeds))]
        return [table[row.sink] for row in shared.rows if row.sink in table]

    # -- the end of jobs

    def _on_evict_by_end(self, _evict: EvictByEnd | AllowReopening) -> object:
        if not self.evicts_by_end:
            self.evicts_by_end = True
            ended = (job for job, entry in self.jobs.items() if not entry.open)
            self._ended = dict.fromkeys(sorted(ended, key=lambda job: self.jobs[job].ended_at))
        return None

    def _on_allow_reopening(self, allow: AllowReopening) -> object:
        """Earlier submissions do not tell who was detached, so keep all that may still be wanted."""
        if self.reopens:
            return None
        self._on_evict_by_end(allow)
        self.reopens = True
        for job, entry in self.jobs.items():
            if entry.open or is_held(entry.spec.kernel):
                self.kept[job] = None
                self._ended.pop(job, None)
        return None

    def _on_mark_read(self, read: MarkRead) -> object:
        job = JobId(read.job)
        if job not in self.kept:
            return None
        entry = self.jobs[job]
        if entry.epoch == read.epoch and not entry.open and entry.status is not Status.FAILED:
            del self.kept[job]
            self._ended[job] = None
            self._evict_oldest()
        return None

    def _on_forget(self, forget: Forget) -> object:
        job = JobId(forget.job)
        entry = self.jobs.get(job)
        if entry is None:
            return None
        if forget.machine not in ("", entry.submitter):
            return Denied.NOT_SUBMITTER
        if entry.open:
            return Denied.STILL_OPEN
        self._evict(job)
        return None

    def _expire(self) -> None:
        """Fail jobs whose deadline has passed. A search for the best has its result by then."""
        for job, entry in list(self.open_jobs.items()):
            if entry.spec.within_ns and entry.submitted_at + entry.spec.within_ns < self.time_ns:
                status = Status.CANCELLED if entry.spec.rule is StopRule.BEST else Status.FAILED
                self._end(job, entry, status, DEADLINE_PASSED)

    def _end(self, job: JobId, entry: JobEntry, status: Status, detail: str) -> None:
        entry.status = status
        entry.detail = detail
        entry.ended_at = self.time_ns
        del self.open_jobs[job]
        if status in FINISHED:
            self.authorship.pop(job, None)
        self.version += 1
        if self.evicts_by_end and job not in self.kept:
            self._ended[job] = None
        self._evict_oldest()

    def _evict_oldest(self) -> None:
        if self.evicts_by_end:
            while len(self._ended) > limits.ENDED_JOBS_MAX:
                self._evict(next(iter(self._ended)))
            return
        while len(self.jobs) - len(self.open_jobs) > limits.ENDED_JOBS_MAX:
            self._evict(next(job for job, entry in self.jobs.items() if not entry.open))

    def _evict(self, job: JobId) -> None:
        self._ended.pop(job, None)
        self.kept.pop(job, None)
        self.keys.pop(self.jobs.pop(job).spec.key, None)
        self.evidence.pop(job, None)
        self.authorship.pop(job, None)
        if self.evicts_by_end:
            self.evicted[job] = None
        if len(self.evicted) > limits.EVICTED_JOBS_MAX:
            del self.evicted[next(iter(self.evicted))]


def _may_replace(kernel: str, new: str) -> bool:
    """Only `Submit` chooses among installed kernels and named tasks, and is checked for the right to do so."""
    return is_held(new) if is_held(kernel) else new == kernel


def _merge_rows(table: dict[str, Subscription], rows: Iterable[Subscription]) -> None:
    """Take in newer rows. If there are too many, remove those of sinks that have left first."""
    for row in rows:
        known = table.get(row.sink)
        if known is None or (row.epoch, row.server) > (known.epoch, known.server):
            table.pop(row.sink, None)
            table[row.sink] = row
    while len(table) > limits.FEED_ROWS_LOGGED_MAX:
        del table[next((sink for sink, row in table.items() if not row.server), next(iter(table)))]


def _searchable(spans: tuple[WireSpan, ...]) -> bool:
    """Return whether ranges are sorted, disjoint, within the integers, and not too many to count."""
    at = size = 0
    for start, count in spans:
        if start < at or start + count > limits.INTEGERS_MAX:
            return False
        at, size = start + count, size + count
    return size < limits.INTEGERS_MAX


def _find_refusal(entry: JobEntry | None, epoch: int) -> Denied | None:
    """Return why a coordinator of `epoch` may not report about a job; None if it may."""
    if entry is None:
        return Denied.NO_SUCH_JOB
    if epoch != entry.epoch or not entry.coordinator:
        return Denied.STALE
    return None if entry.open else Denied.ENDED
