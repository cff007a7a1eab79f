"""A search at the trackers. Polls them and emits the same events as a search that this process coordinates."""

import contextlib
import queue
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack

from msgspec.structs import asdict, replace

from zlb.calls.packing.resources import job_depth
from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.events import (
    INTERRUPTED,
    TIMEOUT,
    HitFound,
    JobEnded,
    JobPolled,
    JobProgress,
    JobWarning,
    Notice,
    TrackerOutage,
    WorkerAccused,
    WorkerView,
)
from zlb.core.held_searches import is_held
from zlb.core.ids import Endpoint, JobId, NodeId, Span, find_machine
from zlb.core.limits import (
    COUNT_MAX,
    HITS_PER_JOB_MAX,
    INTEGERS_MAX,
    MS,
    NO_PROGRESS_NS,
    PEERS_KNOWN_MAX,
    SECOND,
)
from zlb.core.timers import NEVER
from zlb.core.work import (
    NO_RANKING,
    TASK_FAMILY,
    Hit,
    Hits,
    Oracle,
    Row,
    SearchJob,
    StopRule,
)
from zlb.drivers.state_dir import State
from zlb.drivers.stop_token import StopToken
from zlb.green_threads import make_queue
from zlb.membership.grid_target import GridTarget
from zlb.protocols.search.coordinator.job_warnings import JobWarnings
from zlb.protocols.search.verification.credit import OTHERS
from zlb.protocols.tracker.commands import (
    DEADLINE_PASSED,
    OPEN,
    Accusation,
    Denied,
    MarkRead,
    Status,
    Submit,
    read_spans,
    row_of,
    write_spans,
)
from zlb.protocols.tracker.job_state import explain_priority
from zlb.protocols.tracker.queries import (
    CreditLine,
    DescribeJob,
    JobLine,
    ListCredit,
    PeerLine,
    ReadEvidence,
    ResumeJob,
    Resumption,
    WatchJob,
)
from zlb.search.checkpoint_file import SearchCheckpoint
from zlb.search.request import SearchRequest, parse_call_verification
from zlb.search.run import UNCLAIMED, Listener, OpenSearch
from zlb.search.search_bans import ban_cheat, warn_of_banned_work
from zlb.search.search_notes import SearchNote, SearchNotes
from zlb.search.wait_reasons import ask_coordinators
from zlb.tracker import tracker_client
from zlb.tracker.hit_reader import HitReader
from zlb.tracker.tracker_client import Trackers, TrackersRefuse
from zlb.wire.capabilities import Capability

PERIOD_NS_MIN, PERIOD_NS_MAX = 20 * MS, 500 * MS
"""The polling interval starts short, so that short jobs return quickly, and grows to relieve the trackers."""
WAITS_NS = 3 * SECOND
"""After this long without progress, look for a reason."""
ASK_NS = NO_PROGRESS_NS + SECOND
"""By then its coordinator has a reason. It is asked at growing intervals, because each question takes a connection."""
STUCK_NS = 60 * SECOND
"""No progress in this time although the job has a coordinator: perhaps other peers cannot reach it."""
NO_COORDINATOR = "nobody"
"""The coordinator in the certificate of a job that ended before any peer took it."""
MISS_TRIES = 64
"""Finds an integer that is not a hit even at a difficulty of one bit."""


def fetch_request(trackers: Trackers, job: JobId) -> SearchRequest:
    """Return a job as it was submitted. Raise `TrackersRefuse` if there is no such job."""
    spec = trackers.ask(DescribeJob(job))
    target = GridTarget(trackers.state_dir, 0, trackers=trackers.endpoints)
    search = SearchJob(job, spec.kernel, spec.params, read_spans(spec.spans), spec.rule, spec.hits_wanted)
    return SearchRequest.recall(target, search)._replace(options=spec, name=humanize.text(spec.name) or None)


def fetch_progress(trackers: Trackers, request: SearchRequest) -> SearchCheckpoint:
    """Return what is done of a job. Of its hits, that has only those which change what remains, without digests."""
    job = request.job
    state = _fetch_resumption(trackers, job.id)
    progress = SearchCheckpoint(job)
    progress.done = () if explain_kept_cheat(trackers, request, state.accused) else read_spans(state.done)
    if job.rule is StopRule.LOWEST:
        progress.hits = Hits.of([state.lowest] if state.lowest else [])
    else:
        progress.hits = Hits.of((n, b"") for n in state.loose)
        progress.has_all_hits = not state.hits
    return progress


def fetch_earlier_ranges(trackers: Trackers, job: JobId) -> tuple[Span, ...]:
    """Return what was searched before a retry has replaced the job's kernel."""
    return read_spans(_fetch_resumption(trackers, job).by_earlier_kernels)


def explain_kept_cheat(trackers: Trackers, request: SearchRequest, accused: Iterable[Accusation]) -> str:
    """Return why none of a job's integers count as searched; empty if they do.

    In a search that an old release has stored, some work of a cheat may still count, and the log does not say which.
    In a held search, `OTHERS` has the credit for that.
    """
    caught = {one.node if one.is_browser else find_machine(one.node): one.node for one in accused}
    if not caught:
        return ""
    options = request.options
    copies = parse_call_verification(options.call_verify)[0] if options.call_verify else options.copies
    if len(caught) < copies:  # each integer has the vote of another machine
        return ""
    if is_held(request.job.kernel) and not options.confirms_volunteers:
        caught[OTHERS] = min(caught.values())
    for line in trackers.ask(ListCredit((request.job.id,))):
        cheat = caught.get(line.node) or caught.get(find_machine(line.node))
        if cheat and line.integers > 0:
            why = f"{cheat} has failed a check, and its coordinator has not repeated all of its work"
            return f"{why}: submit it again"
    return ""


def claims_coverage(status: Status, rule: StopRule) -> bool:
    """Return whether a job's end says that there are no other hits, or no lower ones."""
    if status is Status.FOUND:
        return rule is StopRule.LOWEST
    return status in (Status.COMPLETE, Status.EXHAUSTED)


def _fetch_resumption(trackers: Trackers, job: JobId) -> Resumption:
    while True:
        epoch = trackers.ask(WatchJob(job, HITS_PER_JOB_MAX)).line.epoch
        try:
            return trackers.ask(ResumeJob(job, epoch))
        except TrackersRefuse as refusal:
            if refusal.why is not Denied.STALE:  # else it has just got another coordinator
                raise


class TrackedSearch(OpenSearch):
    """A job that outlives this process. It also continues while no tracker answers, so polling does too.

    For a job that was submitted earlier, pass the result of `fetch_request` and do not call `submit`. `ask_keeper`
    says why a held search waits.
    """

    def __init__(
        self,
        request: SearchRequest,
        trackers: Trackers | None = None,
        ask_keeper: Callable[[JobLine], str] | None = None,
    ) -> None:
        if request.certificate is not None and not request.options.certified:
            raise TrackersRefuse(Denied.NO_EVIDENCE, request.job.id)
        super().__init__(request)
        self.trackers = trackers or self.enter_context(
            tracker_client.Trackers(request.target.trackers, state_dir=request.target.state_dir)
        )
        self.left = ""
        """Why following stopped before the job ended: `INTERRUPTED` or `TIMEOUT`."""
        self.line: JobLine | None = None
        """The result of the last poll."""
        self.marks_read = True
        """Whether following it to its end counts as reading its hits. If not, call `mark_read` once they are read."""
        self._job = request.job.id
        self._ask_keeper = ask_keeper
        self._notes = SearchNotes(request.target.state_dir)
        self._hits = HitReader(self._job)
        self._has_new_kernel = False
        self._accused: dict[str, Accusation] = {}
        self._warnings = JobWarnings()
        self.roster: list[PeerLine] = []
        """The registered peers, as of `count_peers`."""
        self.is_sent = False
        """Whether `submit` has come as far as telling the trackers."""
        self._began: int | None = None
        self._outage = ""
        self._coordinator = "", 0
        self._done = -1
        self._moved_at = time.monotonic_ns()
        self._ask_after_ns = ASK_NS
        self._coordinators_reason = ""
        self._leave_at = NEVER if request.timeout_ns is None else time.monotonic_ns() + request.timeout_ns
        self._woken: queue.SimpleQueue[None] = make_queue()
        self._following = self.enter_context(ExitStack())
        """Until it is closed, requests give up as soon as we have left."""
        self._following.enter_context(self.trackers.giving_up_when(self._has_left))

    def submit(self) -> None:
        """Raise `TrackersUnreachable` if no tracker ever answered, in which case the job does not exist."""
        job = self.request.job
        command = Submit(
            job=job.id,
            key=job.id,
            name=self.request.name or "",
            kernel=job.kernel,
            params=job.params,
            spans=write_spans(job.spans),
            rule=job.rule,
            hits_wanted=job.hits_wanted,
            **asdict(self.request.with_options(depth=job_depth(), submitter=self.trackers.machine).options),
        )
        tracker_client.require_fit(command)
        if job.rule.is_ranked:
            self._require_capability(Capability.RANKING, NO_RANKING)
        self.is_sent = True
        try:
            self.trackers.tell(command)
        except ZlbError as error:
            may_have_arrived = self.trackers.linked or self.left
            if error.exit_code is ExitCode.UNREACHABLE and not may_have_arrived:
                raise tracker_client.TrackersUnreachable(str(error), error.exit_code) from None
            raise
        self._notes.write(replace(SearchNote.describe(self.request), cluster=self.trackers.cluster_id))

    def _require_capability(self, capability: Capability, otherwise: str) -> None:
        """Trackers without it could appoint a coordinator that lacks it too."""
        try:
            self.trackers.list_peers()
        except ZlbError as error:
            if error.exit_code is ExitCode.UNREACHABLE:
                raise tracker_client.TrackersUnreachable(str(error), error.exit_code) from None
            raise
        if lacking := self.trackers.list_lacking(capability):
            trackers = humanize.text(", ".join(lacking))
            raise ZlbError(f"the tracker {trackers}, and {otherwise}", ExitCode.FAILED)

    def follow_again(self) -> TrackedSearch:
        """Return a successor of this closed search, which emits only the hits that this one has not."""
        successor = TrackedSearch(self.request)
        successor._hits = self._hits
        successor._accused = self._accused
        return successor

    def detach(self) -> None:
        """After `submit`, note that nobody is reading the hits, so that a plain `zlb wait` does not omit them."""
        self._notes.mark_unread(self._job)

    def confirm_start(self) -> list[str]:
        """After `submit`, wait until the user may leave. Return lines that say what else the job depends on."""
        return []

    def run(self, on_event: Listener, stop: StopToken) -> JobEnded:
        stop.on_request(self.leave)
        return self.follow(on_event) or self.cancel(on_event)

    def leave(self) -> None:
        """Stop following soon, without cancelling the job. Safe in a signal handler."""
        self.left = self.left or INTERRUPTED
        self._woken.put(None)

    def follow(self, on_event: Listener) -> JobEnded | None:
        """Poll until the job has ended. Return None after `leave` or the request's timeout."""
        period_ns = PERIOD_NS_MIN
        while not self._has_left():
            if (ended := self._try_poll(on_event)) is not None:
                return ended
            self._sleep(period_ns)
            period_ns = min(period_ns * 3 // 2, PERIOD_NS_MAX)
        return None

    def cancel(self, on_event: Listener) -> JobEnded:
        """Cancel the job. If it has ended meanwhile, return that result instead."""
        self._following.close()
        try:
            self.trackers.cancel(self._job)
        except TrackersRefuse as refusal:
            if refusal.why is not Denied.ENDED:
                raise
        ended = self.poll(on_event)
        assert ended is not None, "a cancelled job has ended"
        return ended._replace(detail=self.left) if ended.status == Status.CANCELLED else ended

    def poll(self, on_event: Listener) -> JobEnded | None:
        """Emit what is new since the last poll. Return None while the job is open."""
        on_event = self._collect_hits(on_event)
        line = self._read_pages(on_event)
        if line.status in OPEN:
            is_paused = line.status is Status.PAUSED
            on_event(JobPolled(self._job, is_paused, line.coordinator, self.explain_wait(line)))
        elapsed_ns = self._elapsed(line.elapsed_ns)
        best = Hit(*line.best) if line.best else None
        on_event(JobProgress(self._job, line.size, line.done, line.hits, 0.0, elapsed_ns, (), best))
        if line.status in OPEN:
            return None
        return self._conclude(line)

    def _read_pages(self, on_event: Listener) -> JobLine:
        """Emit all new hits and accusations. Return the job's state as of the last page."""
        while True:
            page = self._hits.read(self.trackers)
            line = self.line = page.line
            if page.is_after_restore:
                text = f"the trackers were restored: {self._job} continues from the restored state"
                on_event(TrackerOutage(text))
            if line.coordinator and self._coordinator != (line.coordinator, line.epoch):
                self._coordinator = line.coordinator, line.epoch
                on_event(Notice(f"{line.coordinator} coordinates it, epoch {line.epoch}"))
            self._has_new_kernel = page.has_new_kernel
            self._warnings.add(page.warnings)
            for text in self._warnings.take():
                on_event(JobWarning(self._job, text))
            self._report_accused(page.accused, on_event)
            for n, digest in page.new_hits:
                on_event(HitFound(self._job, n, digest, NodeId(page.finders.get(n, ""))))
            if page.is_last:
                return line

    def _conclude(self, line: JobLine) -> JobEnded:
        """Return the end of a job. Raise `ZlbError` if a restore has lost hits that we have already emitted."""
        self._notes.mark_ended(self._job)
        if self._hits.surplus and line.status is not Status.CANCELLED:
            lost = humanize.count(self._hits.surplus, "hit")
            why = f"the trackers were restored, and {self._job} has ended without {lost} reported earlier"
            raise ZlbError(f"{why}: see zlb result {self._job}", ExitCode.FAILED)
        credit = self.trackers.ask(ListCredit((self._job,)))
        warn_of_banned_work(self.request, [peer.node for peer in credit if peer.node not in self._accused])
        if self.marks_read:
            self.mark_read()
        ended = _describe_end(line, credit)
        if self._has_new_kernel:
            ended = ended._replace(by_earlier_kernels=fetch_earlier_ranges(self.trackers, self._job))
        why = explain_kept_cheat(self.trackers, self.request, self._accused.values())
        if why and claims_coverage(line.status, self.request.job.rule):
            return ended._replace(status="failed", detail=why)
        return ended

    def mark_read(self) -> None:
        """Let a search that was seen to end be evicted in its turn. It may be closed by now. Raise `ZlbError`."""
        line = self.line
        if line is None or line.status in OPEN:
            return
        self._notes.mark_read(self._job)
        if not line.is_kept or line.status is Status.FAILED:
            return
        command = MarkRead(self._job, line.epoch)
        if self.marks_read:
            self.trackers.tell(command)
            return
        target = self.request.target
        with tracker_client.Trackers(target.trackers, state_dir=target.state_dir) as trackers:
            trackers.tell(command)

    def fetch_checkpoint(self) -> SearchCheckpoint:
        self._following.close()  # the timeout applied only while the job was open
        return fetch_progress(self.trackers, self.request)

    def count_peers(self, state: State | None = None) -> int | None:
        """Return None if no tracker answers. Save the peers' endpoints in `state`, for `find_fallback`."""
        try:
            peers = self.roster = self.trackers.list_peers()
        except ZlbError:
            return None
        if state is not None:
            known = state.contacts()
            endpoints = sorted({Endpoint(peer.endpoint) for peer in peers if peer.endpoint})
            trackers = tuple(dict.fromkeys(known.trackers + self.trackers.endpoints))
            contacts = known._replace(trackers=trackers, peers=tuple(endpoints[:PEERS_KNOWN_MAX]))
            if contacts != known:
                state.save([contacts])
        return len(peers)

    def write_certificate(self, ended: JobEnded) -> None:
        if self.request.certificate is None:
            return
        self._following.close()  # the timeout applied only while the job was open
        rows = list[Row]()
        while True:
            page = self.trackers.ask(ReadEvidence(ended.job, len(rows)))
            if self.trackers.cluster_id != self._hits.cluster_id:
                why = (
                    f"the trackers were restored before the certificate was written: run zlb wait {ended.job}"
                )
                raise ZlbError(f"{why} again", ExitCode.FAILED)
            rows += map(row_of, page.rows)
            if len(rows) >= page.count:
                break
        coordinator = NodeId(page.coordinator or NO_COORDINATOR)
        super().write_certificate(ended._replace(rows=tuple(rows), coordinator=coordinator))

    def explain_wait(self, line: JobLine) -> str:
        """Return what a running job seems to wait for, or "" while it moves."""
        if line.done != self._done or line.status is not Status.RUNNING:
            self._done, self._moved_at = line.done, time.monotonic_ns()
            self._ask_after_ns = ASK_NS
            self._coordinators_reason = ""
        still_ns = time.monotonic_ns() - self._moved_at
        if is_held(line.kernel):
            return self._explain_held(line, still_ns)
        if still_ns < WAITS_NS:
            return ""
        if why := explain_priority(line, self.trackers.list_jobs()):
            return why
        if not line.coordinator:
            return UNCLAIMED
        if self._is_time_to_ask(still_ns):
            self._coordinators_reason = humanize.text(
                ask_coordinators(self.trackers, [line]).get(line.job, "")
            )
        if self._coordinators_reason:
            return self._coordinators_reason
        family, _, task = line.kernel.partition(":")
        if family == TASK_FAMILY:  # only peers know which tasks they have
            question = f"is the task {task} installed on any peer?"
            causes = f"It may also be slow, crash or lack a quorum: see the log of {line.coordinator}"
            return f"no result for several seconds: {question} {causes}"
        if still_ns >= STUCK_NS:
            return (
                f"no result for over a minute: can other peers reach {line.coordinator}? Run zlb doctor there"
            )
        return ""

    def _explain_held(self, line: JobLine, still_ns: int) -> str:
        if self._ask_keeper and self._is_time_to_ask(still_ns):
            self._coordinators_reason = self._ask_keeper(line)
        return self._coordinators_reason

    def _is_time_to_ask(self, still_ns: int) -> bool:
        if still_ns < self._ask_after_ns:
            return False
        self._ask_after_ns = still_ns + min(still_ns // 2, STUCK_NS)
        return True

    def _report_accused(self, accused: tuple[Accusation, ...], on_event: Listener) -> None:
        for accusation in accused:
            if accusation.node in self._accused:
                continue
            self._accused[accusation.node] = accusation
            why = humanize.text(accusation.why)
            event = WorkerAccused(
                self._job, NodeId(accusation.node), why, accusation.again, accusation.is_browser
            )
            on_event(event)
            if self._notes.is_own(self._job):
                ban_cheat(self.request, event)

    def _try_poll(self, on_event: Listener) -> JobEnded | None:
        try:
            ended = self.poll(on_event)
        except ZlbError as error:
            if error.exit_code is not ExitCode.UNREACHABLE:
                raise
            if self.trackers.is_replaced:
                why = f"{self._job} is lost, unless its trackers' data is restored: a new cluster has replaced them"
                raise ZlbError(f"{why} ({error})", ExitCode.FAILED) from None
            if str(error) != self._outage and not self._has_left():
                self._outage = str(error)
                on_event(TrackerOutage(f"{error}; {self._job} is still running; retrying"))
            return None
        if self._outage:
            self._outage = ""
            on_event(TrackerOutage("the trackers answer again"))
        return ended

    def _has_left(self) -> bool:
        if not self.left and time.monotonic_ns() >= self._leave_at:
            self.left = TIMEOUT
        return bool(self.left)

    def _elapsed(self, log_ns: int) -> int:
        """Return how long the job has run. The trackers' `log_ns` stands still while nothing happens; this goes on."""
        now = time.monotonic_ns()
        if self._began is None or now - self._began < log_ns:
            self._began = now - log_ns
        return now - self._began

    def _sleep(self, period_ns: int) -> None:
        wait_ns = max(0, min(period_ns, self._leave_at - time.monotonic_ns()))
        with contextlib.suppress(queue.Empty):
            self._woken.get(timeout=wait_ns / SECOND)


def _describe_end(line: JobLine, credit: list[CreditLine]) -> JobEnded:
    is_timeout = (line.status, line.detail) == (Status.CANCELLED, DEADLINE_PASSED)
    return JobEnded(
        job=JobId(line.job),
        status=line.status.value,
        detail=TIMEOUT if is_timeout else humanize.text(line.detail),
        hits=line.hits,
        done=line.done,
        tested=line.tested,
        recomputed=line.recomputed,
        elapsed_ns=line.elapsed_ns,
        workers=tuple(WorkerView(NodeId(peer.node), 0, 0.0, 0, peer.integers) for peer in credit),
    )


def fit_to_trackers(job: SearchJob, oracle: Oracle) -> SearchJob:
    """Return a job with the same hits whose counts fit 64 bits, as trackers require.

    The full range has one integer too many, so one that is tested here and is not a hit is left out.
    """
    job = job._replace(hits_wanted=min(job.hits_wanted, COUNT_MAX))
    if job.size <= COUNT_MAX:
        return job
    if job.rule.is_ranked:  # no search gets that far
        return job._replace(spans=((0, COUNT_MAX),))
    for n in range(COUNT_MAX, COUNT_MAX - MISS_TRIES, -1):
        if oracle.check(n) is None:
            above = ((n + 1, INTEGERS_MAX),) if n < COUNT_MAX else ()
            return job._replace(spans=((0, n), *above))
    raise ValueError(
        "nearly every integer is a hit: at trackers such a search needs fewer than 2**64 integers"
    )
