"""A job's events as lines: `integer<TAB>digest` or JSON for stdout, words and a summary for stderr."""

from __future__ import annotations

import json
from collections.abc import Mapping
from types import MappingProxyType
from typing import TYPE_CHECKING

from zlb.cli.options.block_headers import make_header
from zlb.cli.options.command import OutputOptions, as_json
from zlb.cli.options.job_request import JobRequest
from zlb.cli.output.job_summary import per_s, rewards, summarise
from zlb.cli.output.screen import Screen
from zlb.core import humanize
from zlb.core.errors import ExitCode
from zlb.core.events import (
    SILENT,
    EndpointSilent,
    Event,
    HitFound,
    JobEnded,
    JobProgress,
    JobWaits,
    NeighbourLost,
    NeighbourRefused,
    NeighbourUp,
    Notice,
    WorkerAccused,
    WorkerView,
)
from zlb.core.ids import NodeId
from zlb.core.limits import SECOND
from zlb.core.work import TASK_FAMILY
from zlb.wire import values

if TYPE_CHECKING:
    from zlb.drivers.state_dir import State

PROGRESS_JSON_NS = SECOND


def exit_code(ended: JobEnded) -> ExitCode:
    """What a command ends with after that job."""
    if (ended.status, ended.detail) == ("cancelled", "interrupted"):
        return ExitCode.INTERRUPTED
    codes = {
        "found": ExitCode.FOUND,
        "complete": ExitCode.FOUND,
        "exhausted": ExitCode.EXHAUSTED,
        "timeout": ExitCode.TIMEOUT,
    }
    return codes.get(ended.outcome, ExitCode.FAILED)


def zero_bits(digest: bytes, match: str) -> int:
    """How many zero bits the digest has where `match` looks for them."""
    as_number = int.from_bytes(digest, "little" if match == "bitcoin" else "big")
    if match == "trailing" and as_number:
        return (as_number & -as_number).bit_length() - 1
    return 8 * len(digest) - as_number.bit_length()


def read_result(kernel: str, digest: bytes) -> dict[str, object] | None:
    """Return the `value` that a call of a named task has returned, or its `error`; None for hits of other kernels.

    What JSON does not have becomes text: bytes in hexadecimal, and NaN.
    """
    if not kernel.startswith(f"{TASK_FAMILY}:"):
        return None
    result: dict[str, object] = json.loads(
        json.dumps(values.unpack(digest), default=_show_bytes), parse_constant=str
    )
    return result


def _show_bytes(value: object) -> str:
    """Return bytes, which JSON does not have, in hexadecimal."""
    assert isinstance(value, bytes), "results are plain data"
    return value.hex()


class TextResults:
    """What stdout gets: here a line per hit and nothing else."""

    def __init__(self, request: JobRequest, screen: Screen) -> None:
        self.request = request
        self.screen = screen
        self.resumed = 0
        """Integers that earlier runs searched. They do not count towards the hash rate."""

    def on_accepted(self, peers: int) -> None:
        """Peers have answered, and the job begins."""

    def hit(self, event: HitFound) -> None:
        """A hit. Of a rolled header its nonce, and the version as a third column; of a padded integer its text."""
        search, columns = self.request.search, [str(event.n), event.digest.hex()]
        if (result := read_result(search.kernel_name, event.digest)) is not None:
            columns[1] = json.dumps(*result.values())
        if search.header is not None and search.rolled is not None:
            found = make_header(search.header, event.n)
            columns = [str(found.nonce), event.digest.hex(), f"{found.version:08x}"]
        if (written := search.written(event.n)) is not None:
            columns.append(written)
        self.screen.write("\t".join(columns))

    def progress(self, event: JobProgress) -> None:
        """The job moves on."""

    def on_accused(self, event: WorkerAccused) -> None:
        """A peer was found out."""

    def on_ended(self, event: JobEnded) -> None:
        """The last word."""


class JsonResults(TextResults):
    """One JSON object per line; the fields are documented in docs/reference/json.md. Integers are strings."""

    def __init__(self, request: JobRequest, screen: Screen, with_progress: bool) -> None:
        super().__init__(request, screen)
        self._with_progress = with_progress
        self._progress_at_ns = 0

    def on_accepted(self, peers: int) -> None:
        """See docs/reference/json.md."""
        search = self.request.search
        fields: dict[str, object] = {
            "range": [str(search.ranges[0][0]), str(search.ranges[-1][1])],
            "expected_hits": search.expected_hits,
            "peers": peers,
        }
        if len(search.ranges) > 1:
            fields["ranges"] = [[str(start), str(stop)] for start, stop in search.ranges]
        if search.rolled is not None:
            fields["versions"] = search.rolled
        if self.request.name is not None:
            fields["name"] = self.request.name
        self._write("accepted", fields)

    def hit(self, event: HitFound) -> None:
        """See docs/reference/json.md."""
        search = self.request.search
        if (result := read_result(search.kernel_name, event.digest)) is not None:
            self._write("hit", {"n": str(event.n)} | result)
            return
        bits = None if search.match is None else zero_bits(event.digest, search.match)
        fields: dict[str, object] = {"n": str(event.n)}
        if search.header is not None:
            found = make_header(search.header, event.n)
            fields |= {"nonce": str(found.nonce), "version": f"{found.version:08x}"}
            fields["header"] = found.header.hex()
        if (written := search.written(event.n)) is not None:
            fields["text"] = written
        fields |= {"digest": event.digest.hex(), "bits": bits}
        self._write("hit", fields | ({"peer": event.worker} if event.worker else {}))

    def progress(self, event: JobProgress) -> None:
        """See docs/reference/json.md; once a second, if wanted at all."""
        if not self._with_progress or event.elapsed_ns < self._progress_at_ns:
            return
        self._progress_at_ns = event.elapsed_ns + PROGRESS_JSON_NS
        fields: dict[str, object] = {
            "done": str(event.done),
            "size": str(event.size),
            "hits": str(event.hits),
        }
        fields |= {
            "elapsed_s": _seconds(event.elapsed_ns),
            "hashrate": per_s(event.done - self.resumed, event.elapsed_ns),
        }
        self._write("progress", fields | ({} if self.request.tracked else {"peers": len(event.workers)}))

    def on_ended(self, event: JobEnded) -> None:
        """See docs/reference/json.md."""
        fields: dict[str, object] = {"status": event.outcome}
        if event.outcome == "failed":
            fields["detail"] = event.detail
        fields |= {"tested": str(event.tested), "recomputed": str(event.recomputed)}
        fields |= {"elapsed_s": _seconds(event.elapsed_ns), "hashrate": per_s(event.tested, event.elapsed_ns)}
        parts = rewards(event)
        fields["credit"] = [describe_credit(view, parts) for view in event.workers if view.credit]
        self._write("done", fields)

    def on_accused(self, event: WorkerAccused) -> None:
        """See docs/reference/json.md."""
        self._write("accused", {"peer": event.node, "why": event.why, "again": str(event.again)})

    def _write(self, event: str, fields: dict[str, object]) -> None:
        line = {"event": event, "job": self.request.job.id, **fields}
        self.screen.write(as_json(line))


def name_cheats(state: State) -> dict[NodeId, str]:
    """Return what to say of each peer that gets no work because of what it did in earlier jobs."""
    from zlb.protocols.verification.trust import read_standing

    file = state.path / "trust.json"
    why = f"failed checks in earlier jobs and gets no work; to forgive all peers, rename {file}"
    return {one.node: f"{one.node} {why}" for one in state.standings() if not read_standing(one).accepted}


def open_report(
    request: JobRequest,
    screen: Screen,
    output: OutputOptions,
    dialled: int,
    known: Mapping[NodeId, str] = MappingProxyType({}),
) -> Report:
    """Return what shows the events of a job that asks `dialled` peers; 0 for one at trackers.

    `known`: what to say when that peer joins.
    """
    results = JsonResults(request, screen, output.verbose) if output.json else TextResults(request, screen)
    return Report(results, dialled, known, output.quiet, output.verbose)


class Report:
    """Takes a job's events as they come; `end` has the last word, which a job that reached no peer never gets."""

    def __init__(
        self, results: TextResults, dialled: int, known: Mapping[NodeId, str], quiet: bool, verbose: bool
    ) -> None:
        self.refusals: list[str] = []
        self._results = results
        self._request, self._screen = results.request, results.screen
        self._dialled = dialled
        self._known = dict(known)
        self._quiet, self._verbose = quiet, verbose
        self._neighbours: dict[str, None] = {}
        self._accepted = False
        self._is_over = False

    def on_event(self, event: Event) -> None:
        """Tell people or programs about an event."""
        match event:
            case HitFound():
                self.accept(len(self._neighbours))
                self._results.hit(event)
            case JobProgress():
                if self._neighbours or self._accepted:
                    self.accept(len(self._neighbours))
                    self._results.progress(event)
                self._screen.update(event)
            case NeighbourUp(node):
                self._neighbours[node] = None
                self._accept_if_all_answered()
                if node in self._known:
                    self._tell(self._known.pop(node))
                else:
                    self._murmur(f"{node} joined")
            case NeighbourLost(node, reason) if node in self._neighbours and not self._is_over:
                del self._neighbours[node]
                self._known[node] = f"{node} is back"
                how = "does not answer" if reason == SILENT else f"has left ({reason})"
                self._tell(f"{node} {how}: others take over what it had not finished")
            case EndpointSilent(endpoint) if self._neighbours:
                self._tell(f"nobody answers at {endpoint}: the job goes on without it")
            case NeighbourRefused(where, _, detail):
                line = f"{where} refused: {detail}"
                if line not in self.refusals:  # it is tried again and again: once is enough
                    self.refusals.append(line)
                    self._screen.say(line)
                self._accept_if_all_answered()
            case WorkerAccused(_, node, why, again):
                self._results.on_accused(event)
                if not self._quiet:
                    self._screen.say(humanize.accusation(node, why, "this job", again))
            case JobWaits(_, why):
                self._tell(why)
            case Notice(text):
                self._murmur(text)
            case JobEnded():
                self._screen.close()
                self._is_over = True

    def on_resumed(self, done: int) -> None:
        """Note that the job starts from a checkpoint with `done` integers."""
        self._results.resumed = done
        share = humanize.share(done, self._request.job.size)
        self._tell(f"resuming from the checkpoint: {share} of the range is done")

    def accept(self, peers: int) -> None:
        """Say once that the job begins. `peers` know of it; if it is at trackers, they may hear of it."""
        if not self._accepted:
            self._accepted = True
            self._results.on_accepted(peers)

    def end(self, ended: JobEnded) -> None:
        """The summary, after everything else."""
        self._screen.close()
        self.accept(len(self._neighbours))
        self._results.on_ended(ended)
        if not self._quiet:
            for line in summarise(self._request, ended):
                self._screen.say(line)

    def _accept_if_all_answered(self) -> None:
        """Peers answer within milliseconds of each other; later ones are not waited for, see `JobProgress`."""
        if self._neighbours and len(self._neighbours) + len(self.refusals) >= self._dialled:
            self.accept(len(self._neighbours))

    def _tell(self, line: str) -> None:
        if not self._quiet:
            self._screen.say(line)

    def _murmur(self, line: str) -> None:
        if self._verbose:
            self._screen.say(line)


def describe_credit(view: WorkerView, parts: dict[NodeId, int]) -> dict[str, object]:
    """A peer's line of the credit, see docs/reference/json.md."""
    return {"peer": view.node, "integers": str(view.credit), "reward_ppm": parts[view.node]}


def _seconds(elapsed_ns: int) -> float:
    return round(elapsed_ns / SECOND, 6)
