"""The search form, and the searches that `zlb web` coordinates itself because there is no tracker."""

import threading
from contextlib import ExitStack
from typing import Annotated, Literal

from msgspec import Meta, Struct
from msgspec.structs import replace

from zlb.core.errors import ZlbError
from zlb.core.events import Event, HitFound, HitsFound, JobProgress
from zlb.core.limits import HITS_PER_JOB_MAX
from zlb.core.range_syntax import RangeError, parse_range
from zlb.core.work import StopRule
from zlb.drivers.stop_token import StopToken
from zlb.kernels.hashes.functions.registry import HASHES
from zlb.membership.grid_target import GridTarget
from zlb.protocols.tracker.commands import OPEN, Status
from zlb.protocols.tracker.queries import JobLine
from zlb.search.direct_search import DirectSearch
from zlb.search.hit_limit import estimate_hits
from zlb.search.request import DEFAULT_KERNEL, DEFAULT_MATCH, SearchRequest
from zlb.search.search_notes import SearchNote, SearchNotes
from zlb.web.job_goal import read_goal


class SearchForm(Struct, forbid_unknown_fields=True):
    """The body of POST /api/jobs."""

    range: str
    name: Annotated[str, Meta(max_length=100)] = ""
    kernel: str = DEFAULT_KERNEL
    prefix: str = ""
    difficulty: int | None = None
    match: str = DEFAULT_MATCH
    digest: str = ""
    stop: Literal["first", "lowest", "all"] = "lowest"
    offer: bool | None = None

    def to_request(self, target: GridTarget) -> SearchRequest:
        """Raise `ValueError` for invalid input."""
        if self.kernel not in HASHES:
            raise ValueError(f"kernel must be one of {', '.join(HASHES)}")
        if (self.difficulty is None) == (not self.digest):
            raise ValueError("give either a difficulty or a digest")
        params: dict[str, object] = {"prefix": self.prefix.encode()}
        if self.digest:
            try:
                params["digest"] = bytes.fromhex(self.digest)
            except ValueError:
                raise ValueError("the digest must consist of pairs of hexadecimal digits") from None
        else:
            params |= {"difficulty": self.difficulty, "match": self.match}
        try:
            span = parse_range(self.range)
        except RangeError as error:
            raise ValueError(f"invalid range: {error.reason}") from None
        request = SearchRequest.create(target, self.kernel, params, (span,), StopRule(self.stop))
        if estimate_hits(request) > HITS_PER_JOB_MAX:  # a warning would reach only the server's log
            raise ValueError(f"this search would have over {HITS_PER_JOB_MAX:,} hits: use zlb submit")
        return request._replace(name=self.name.strip()).with_options(is_detached=True)


class HostedSearch:
    """Runs a search in a thread, and describes it as a tracker would."""

    def __init__(self, search: DirectSearch) -> None:
        request = search.request
        self.hits: list[tuple[int, bytes]] = []
        self.goal = read_goal(request.job.kernel, request.job.params)
        self._search, self._stop, self._is_paused = search, StopToken(), False
        self._line = JobLine(
            job=request.job.id,
            name=request.name or "",
            kernel=request.job.kernel,
            status=Status.RUNNING,
            detail="",
            priority=request.options.priority,
            coordinator="",
            epoch=0,
            size=request.size,
            done=0,
            hits=0,
            tested=0,
            recomputed=0,
            elapsed_ns=0,
            submitted_wall_ns=request.options.submitted_wall_ns,
            still_ns=0,  # unlike a search at the trackers, it never waits for a coordinator
        )
        self._ending = ExitStack()
        """Holds the note by which `zlb status` finds the search after its end."""
        self.thread = threading.Thread(target=self._run, name=request.job.id, daemon=True)
        self.thread.start()

    @property
    def line(self) -> JobLine:
        line = self._line
        return replace(line, status=Status.PAUSED) if self._is_paused and line.status in OPEN else line

    def steer(self, status: Status) -> None:
        if status is Status.CANCELLED:
            self._stop.request()
        else:
            self._search.pause(status is Status.PAUSED)
            self._is_paused = status is Status.PAUSED

    def close(self) -> None:
        """Wait for its end, and forget it."""
        self.thread.join()
        self._ending.close()

    def _run(self) -> None:
        try:
            with self._search:
                ended = self._search.run(self._on_event, self._stop)
        except Exception as error:
            self._end(replace(self._line, status=Status.FAILED, detail=str(error)))
            if not isinstance(error, ZlbError):
                raise
        else:
            names = "detail", "coordinator", "done", "hits", "tested", "recomputed", "elapsed_ns"
            final = {name: getattr(ended, name) for name in names}
            self._end(replace(self._line, status=Status(ended.status), **final))

    def _end(self, line: JobLine) -> None:
        request = self._search.request
        facts = {
            "status": line.status.value,
            "done": line.done,
            "hits": line.hits,
            "elapsed_ns": line.elapsed_ns,
        }
        note = replace(SearchNote.describe(request), submitted_wall_ns=line.submitted_wall_ns, **facts)
        self._ending.enter_context(SearchNotes(request.target.state_dir).hold(note))
        self._line = line

    def _on_event(self, event: Event) -> None:
        match event:
            case HitFound(hits=found) | HitsFound(hits=found):
                self.hits.extend(found)
            case JobProgress(_, _, done, hits, _, elapsed_ns, workers):
                tested = sum(worker.tested for worker in workers)
                self._line = replace(self._line, done=done, hits=hits, tested=tested, elapsed_ns=elapsed_ns)
