"""A job at the trackers, as commands see it: put into their log, followed, waited for, looked at."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from msgspec.structs import replace

from zlb.cli.commands.signals import stop_on_signals
from zlb.cli.commands.tracker_connection import open_trackers, report_delays
from zlb.cli.options.command import OutputOptions
from zlb.cli.options.invocation import suggest
from zlb.cli.options.job_from_tracker import recall_request
from zlb.cli.options.job_request import JobRequest
from zlb.cli.options.submit_options import SubmitOptions
from zlb.cli.options.types import ChunkSize, Verification
from zlb.cli.output.job_report import Report, exit_code, open_report
from zlb.cli.output.screen import Screen, open_screen
from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.events import INTERRUPTED, TIMEOUT, Event, JobEnded
from zlb.core.ids import Endpoint, JobId, NodeId
from zlb.core.limits import COUNT_MAX, PEERS_KNOWN_MAX, PRIORITY_DEFAULT
from zlb.core.work import Row
from zlb.drivers.state_dir import State
from zlb.protocols.tracker import commands, queries
from zlb.protocols.tracker.commands import Denied
from zlb.search.certificate_writer import CertificateWriter
from zlb.search.job_follower import JobFollower, describe
from zlb.search.result_checker import checker
from zlb.tracker import tracker_client

NOBODY = "nobody"
"""Coordinator of a job that ended before any peer took it."""


def submit(
    request: JobRequest,
    endpoints: tuple[Endpoint, ...],
    options: SubmitOptions,
    certificate: CertificateWriter | None,
    state: State,
) -> int:
    """Put the job into the log, and follow it unless it is detached; return the exit code.

    If its time is up, or nobody reads its results any more, it is cancelled; after Ctrl-C it goes on. Remember where
    the peers listen. Raise `TrackersUnreachable` if no tracker has answered: then nothing has happened.
    """
    request, output = replace(request, tracked=True), options.output
    command = _make_command(request, options)
    tracker_client.require_fit(command)
    with open_trackers(endpoints) as asking, _open_report(request, output) as (screen, report):
        listen = report.on_event if certificate is None else certificate.listen(report.on_event)
        follower = _follow(asking, request, screen, listen, options.timeout)
        with stop_on_signals() as stop:
            stop.on_request(follower.leave)
            _enter(asking, command, follower)
            if options.detach and not output.json:  # first of all: the job is safe now
                screen.write(request.job.id)
            peers = _count_peers(asking, state)
            if peers == 0 and not output.quiet:
                start = suggest("peer", "--tracker", endpoints[0])
                screen.say(f"no peer has joined yet, and the job waits for one; to start it: {start}")
            if output.json or not options.detach:
                report.accept(peers or 0)
            if options.detach:
                if not (output.json or output.quiet):
                    screen.say(f"to come back to it: {suggest('wait', request.job.id)}")
                if certificate is not None and not output.quiet:
                    get = suggest("result", request.job.id, "--certificate", certificate.path)
                    screen.say(f"to get the certificate: {get}")
                return ExitCode.FOUND
            ended = follower.follow()
            if ended is None and follower.left == INTERRUPTED and screen.failure is None:
                _say_that_it_goes_on(screen, request, output)
                return ExitCode.INTERRUPTED
            ended = ended or _cancel(follower, request)
        report.end(ended)
        _write_certificate(asking, ended, certificate, screen, output)
        return exit_code(ended)


def wait(job: JobId, endpoints: tuple[Endpoint, ...], output: OutputOptions, timeout_ns: int | None) -> int:
    """Follow the job to its end; return the exit code. Leaving early does the job no harm."""
    with open_trackers(endpoints) as asking:
        request = recall_request(describe(asking, job))
        with _open_report(request, output) as (screen, report):
            follower = _follow(asking, request, screen, report.on_event, timeout_ns)
            with stop_on_signals() as stop:
                stop.on_request(follower.leave)
                report.accept(_count_peers(asking) or 0)
                ended = follower.follow()
            if ended is not None:
                report.end(ended)
                return exit_code(ended)
            if screen.failure is None:
                _say_that_it_goes_on(screen, request, output)
            return ExitCode.TIMEOUT if follower.left == TIMEOUT else ExitCode.INTERRUPTED


def _say_that_it_goes_on(screen: Screen, request: JobRequest, output: OutputOptions) -> None:
    screen.close()
    if not output.quiet:
        again, end = suggest("wait", request.job.id), suggest("cancel", request.job.id)
        screen.say(f"{request.title} goes on. To come back to it: {again}; to end it: {end}")


def show_result(
    job: JobId,
    endpoints: tuple[Endpoint, ...],
    output: OutputOptions,
    file: Path | None,
    state_dir: Path,
) -> int:
    """Show the hits so far, and how the job ended; return the exit code, TIMEOUT if it has not ended.

    Write its certificate to `file`, if one is given and the job has ended.
    """
    with open_trackers(endpoints) as asking:
        spec = describe(asking, job)
        request = recall_request(spec)
        certificate = None if file is None else _prepare_certificate(spec, request, file, state_dir)
        with _open_report(request, output) as (screen, report):
            seen: list[queries.JobLine] = []
            listen = report.on_event if certificate is None else certificate.listen(report.on_event)
            follower = _follow(asking, request, screen, listen, None, seen.append)
            with stop_on_signals() as stop:
                stop.on_request(follower.leave)
                report.accept(_count_peers(asking) or 0)
                ended = follower.look()
            if ended is not None:
                report.end(ended)
                _write_certificate(asking, ended, certificate, screen, output)
                return exit_code(ended)
            line = seen[-1]
            so_far = f"{humanize.count(line.hits, 'hit')} after {humanize.share(line.done, line.size)}"
            screen.say(f"{request.title} has not ended, it is {line.status.value}: {so_far} of the range")
            return ExitCode.TIMEOUT


def _make_command(request: JobRequest, options: SubmitOptions) -> commands.Submit:
    """Return what the log keeps of a job."""
    chunk = options.chunk or ChunkSize(None, None)
    return tracker_client.describe_job(
        request.job,
        name=request.name or "",
        priority=PRIORITY_DEFAULT if options.priority is None else options.priority,
        within_ns=options.deadline or 0,
        chunk_ns=chunk.time_ns or 0,
        chunk_count=min(chunk.count or 0, COUNT_MAX),
        verify=options.verify.method,
        copies=options.verify.copies,
        certified=options.certificate is not None,
        scheme=options.scheme[0],
        seed_factor=options.scheme[1],
    )


def _enter(asking: tracker_client.Trackers, command: commands.Submit, follower: JobFollower) -> None:
    """Make the job durable."""
    try:
        asking.tell(command)
    except ZlbError as error:
        if error.exit_code is not ExitCode.UNREACHABLE:
            raise
        if not (asking.linked or follower.left):
            raise tracker_client.TrackersUnreachable(str(error), error.exit_code) from None
        maybe = (
            f"; if the job arrived there, {suggest('cancel', command.job)} ends it" if asking.linked else ""
        )
        code = {INTERRUPTED: ExitCode.INTERRUPTED, TIMEOUT: ExitCode.TIMEOUT}.get(
            follower.left, ExitCode.UNREACHABLE
        )
        raise ZlbError(f"{error}{maybe}", code) from None


def _count_peers(asking: tracker_client.Trackers, state: State | None = None) -> int | None:
    """Return how many peers have joined; None if no tracker answers now. Remember them in `state`."""
    try:
        peers = asking.list_peers()
    except ZlbError:
        return None
    if state is not None:
        _remember(state, asking.endpoints, {Endpoint(peer.endpoint) for peer in peers if peer.endpoint})
    return len(peers)


def _remember(state: State, endpoints: tuple[Endpoint, ...], peers: set[Endpoint]) -> None:
    """Save where peers listen, for when no tracker answers at `endpoints`."""
    known = state.contacts()
    told = known._replace(
        trackers=known.trackers + tuple(one for one in endpoints if one not in known.trackers),
        peers=tuple(sorted(peers)[:PEERS_KNOWN_MAX]),
    )
    if told != known:
        state.save([told])


def _follow(
    asking: tracker_client.Trackers,
    request: JobRequest,
    screen: Screen,
    on_event: Callable[[Event], None],
    timeout_ns: int | None,
    on_line: Callable[[queries.JobLine], None] = lambda line: None,
) -> JobFollower:
    def on_line_too(line: queries.JobLine) -> None:
        screen.is_paused = line.status is commands.Status.PAUSED
        if line.status in commands.OPEN:
            screen.standing = follower.describe_standing(line)
        on_line(line)

    report_delays(asking, screen.say)
    follower = JobFollower(asking, request.job.id, on_event, screen.say, on_line_too, timeout_ns)
    return follower


def _prepare_certificate(
    spec: commands.Submit, request: JobRequest, file: Path, state_dir: Path
) -> CertificateWriter:
    """Return what will write the certificate of a job that was submitted before."""
    if not spec.certified:
        raise tracker_client.TrackersRefuse(Denied.NO_EVIDENCE, spec.job)
    oracle = checker(spec.kernel, spec.params, request.job.spans)
    if isinstance(oracle, str):
        raise ZlbError(f"no certificate: {oracle}", ExitCode.FAILED)
    checks = Verification(spec.verify, spec.copies).text
    return CertificateWriter(file, request.job, checks, oracle.word, state_dir, spec.submitted_wall_ns)


def _write_certificate(
    asking: tracker_client.Trackers,
    ended: JobEnded,
    certificate: CertificateWriter | None,
    screen: Screen,
    output: OutputOptions,
) -> None:
    """Write what the log says of who searched what."""
    if certificate is None:
        return
    asking.unwanted = lambda: False  # the job has ended, so its timeout is over
    rows = list[Row]()
    while True:
        found = asking.ask(queries.ReadEvidence(ended.job, len(rows)), queries.Evidenced)
        rows += map(commands.row_of, found.rows)
        if len(rows) >= found.count:
            break
    certificate.write(ended._replace(rows=tuple(rows), coordinator=NodeId(found.coordinator or NOBODY)))
    if not output.quiet:
        screen.say(f"to check the certificate: {suggest('verify', certificate.path)}")


def _cancel(follower: JobFollower, request: JobRequest) -> JobEnded:
    """Cancel the job that was left; return how it ended."""
    try:
        return follower.cancel()
    except ZlbError as error:
        again = suggest("cancel", request.job.id)
        why = f"{error}; {request.job.id} could not be cancelled and goes on; to try again: {again}"
        raise ZlbError(why, error.exit_code) from None


@contextmanager
def _open_report(request: JobRequest, output: OutputOptions) -> Iterator[tuple[Screen, Report]]:
    """Yield where the job's events go."""
    with open_screen(request, output) as screen:
        yield screen, open_report(request, screen, output, 0)
