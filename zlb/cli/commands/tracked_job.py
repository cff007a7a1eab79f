"""Renders a job at the trackers for `zlb submit`, `zlb wait` and `zlb result`."""

from collections.abc import Iterator
from contextlib import contextmanager

import click

from zlb.cli.commands.signals import stop_on_signals
from zlb.cli.commands.tracker_connection import report_delays
from zlb.cli.options.command import OutputOptions, log_lines
from zlb.cli.options.invocation import suggest
from zlb.cli.output.job_report import Report, open_report
from zlb.cli.output.resume_command import is_worth_continuing, print_resumption
from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.events import INTERRUPTED, TIMEOUT, JobEnded
from zlb.drivers.state_dir import State
from zlb.membership.host_routes import warn_of_down_hosts
from zlb.protocols.tracker.commands import Status
from zlb.search.checkpoint_file import SearchCheckpoint
from zlb.search.default_target import explain_unregistered
from zlb.search.tracked_search import TrackedSearch
from zlb.tracker import tracker_client

_EXIT_CODES = {INTERRUPTED: ExitCode.INTERRUPTED, TIMEOUT: ExitCode.TIMEOUT}


def submit(search: TrackedSearch, output: OutputOptions, detach: bool) -> ExitCode:
    """A timeout or a closed stdout cancels the job, and Ctrl-C leaves it with trackers that were named.

    Trackers that were found must not change what a signal does: `timeout 10 zlb-submit` still ends its search.
    """
    request = search.request
    job = search.request.job.id
    target = search.request.target
    with State(target.state_dir, target.trackers) as state, open_report(request, output) as report:
        with _leave_on_signals(search, report):
            _submit(search)
            if detach:
                search.detach()
            if detach and not output.json:  # before anything else can fail: the job is durable now
                report.screen.write(job)
            for line in search.confirm_start():
                report.inform(line)
            peers = search.count_peers(state)
            if peers == 0:
                start = suggest("peer", *(("--tracker", target.trackers[0]) if target.is_named else ()))
                report.inform(f"no peer has joined yet, and the job waits for one; to start it: {start}")
            _explain_roster(search, report)
            report.accept(peers or 0)
            if detach:
                if not output.json:
                    report.inform(f"to come back to it: {suggest('wait', job)}")
                if not (output.json or target.is_named):
                    report.inform(f"to cancel it: {suggest('cancel', job)}")
                if request.certificate is not None:
                    fetch = suggest("result", job, "--certificate", request.certificate)
                    report.inform(f"to get the certificate: {fetch}")
                return ExitCode.SUCCESS
            if not target.is_named:
                cancel = suggest("cancel", job)
                report.inform(
                    f"the trackers keep {job} even if this process is killed; to end it: Ctrl-C or {cancel}"
                )
            ended = search.follow(report.on_event)
            is_interrupted = ended is None and search.left == INTERRUPTED and report.screen.failure is None
            if is_interrupted and target.is_named:
                return _leave(search, report)
            ended = ended or _cancel(search, report)
        code = report.finish(search, ended)
    if report.progress and is_worth_continuing(ended) and not output.quiet:
        _say_how_to_continue(search, ended, report.progress)
    return code


def _say_how_to_continue(search: TrackedSearch, ended: JobEnded, progress: SearchCheckpoint) -> None:
    """For a search that this command has submitted. The lines bypass the screen, which would shorten keys."""
    from zlb.cli.output.continuation import describe_retry, suggest_here

    request = search.request
    job = request.job.id
    assert search.line is not None
    if not search.line.may_reopen:
        print_resumption(progress, ended.hits, is_new_job=True)
        return
    if request.certificate is not None:
        fetch = suggest_here("result", job, "--certificate", str(request.certificate))
        click.echo(f"to get the whole certificate afterwards: {fetch}", err=True)
    if lines := "\n".join(describe_retry(request, search.line)):
        click.echo(f"{lines} && {suggest_here('wait', job)}", err=True)


def wait(search: TrackedSearch, output: OutputOptions) -> ExitCode:
    """Follow the job to its end. Leaving early never cancels it."""
    with open_report(search.request, output) as report:
        with _leave_on_signals(search, report):
            report.accept(search.count_peers() or 0)
            ended = search.follow(report.on_event)
        return _leave(search, report) if ended is None else report.finish(search, ended)


def show_result(search: TrackedSearch, output: OutputOptions) -> ExitCode:
    """Print the hits so far. Return TIMEOUT if the job has not ended."""
    with open_report(search.request, output) as report:
        with _leave_on_signals(search, report):
            report.accept(search.count_peers() or 0)
            ended = search.poll(report.on_event)
        if ended is not None:
            return report.finish(search, ended)
        line = search.line
        assert line is not None
        so_far = (
            f"{humanize.count(line.hits, 'hit')} after {humanize.share(line.done, line.size)} of the range"
        )
        state = ", it is paused" if line.status is Status.PAUSED else ""  # only its keeper knows if one runs
        report.screen.say(f"{search.request.title} has not ended{state}: {so_far}")
        return ExitCode.TIMEOUT


@contextmanager
def _leave_on_signals(search: TrackedSearch, report: Report) -> Iterator[None]:
    search.enter_context(report_delays(search.trackers, report.screen.say))
    with log_lines(report.screen.note, warnings_only=True), stop_on_signals() as stop:
        stop.on_request(search.leave)
        yield


def _explain_roster(search: TrackedSearch, report: Report) -> None:
    """Say what a coordinator in this process would say: who is banned or missing, and whether a quorum is possible."""
    request = search.request
    for peer in search.roster:
        report.name_if_banned(peer.node)
    if why := explain_unregistered(request.target, search.roster):
        report.inform(f"{why}, so the job may run without them")
    warn_of_down_hosts(request.target.state_dir, [peer.node for peer in search.roster])
    usable = sum(not request.bans(peer.node) for peer in search.roster)
    if search.roster and usable < request.options.copies:
        needed = humanize.count(request.options.copies, "peer")
        report.inform(f"the job needs {needed}, but only {usable} can be used so far: it may wait for more")


def _submit(search: TrackedSearch) -> None:
    try:
        search.submit()
    except ZlbError as error:
        if error.exit_code is not ExitCode.UNREACHABLE or isinstance(
            error, tracker_client.TrackersUnreachable
        ):
            raise
        cancel = suggest("cancel", search.request.job.id)
        may_have_arrived = search.is_sent and search.trackers.linked and not search.trackers.is_denied
        hint = f"; if the job arrived there, {cancel} ends it" if may_have_arrived else ""
        raise ZlbError(f"{error}{hint}", _EXIT_CODES.get(search.left, error.exit_code)) from None


def _leave(search: TrackedSearch, report: Report) -> ExitCode:
    if report.screen.failure is None:
        report.screen.close()
        again, end = (suggest(command, search.request.job.id) for command in ("wait", "cancel"))
        report.inform(
            f"{search.request.title} is still running. To come back to it: {again}; to cancel it: {end}"
        )
    return _EXIT_CODES[search.left]


def _cancel(search: TrackedSearch, report: Report) -> JobEnded:
    try:
        return search.cancel(report.on_event)
    except ZlbError as error:
        job = search.request.job.id
        why = f"{error}; {job} could not be cancelled and is still running; to try again: {suggest('cancel', job)}"
        raise ZlbError(why, error.exit_code) from None
