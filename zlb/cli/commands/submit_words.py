"""`zlb-submit --words FILE`: which words of a list are hits? Shown like any other job."""

from __future__ import annotations

import click

from zlb.api.grid import Grid
from zlb.calls.task_processes import cores_here
from zlb.cli.commands.signals import stop_on_signals
from zlb.cli.options.destination import Destination
from zlb.cli.options.job_request import JobRequest, SearchSpec, choose_kernel, choose_stop_rule, mean_tests
from zlb.cli.options.submit_options import SubmitOptions
from zlb.cli.output.job_report import exit_code, open_report
from zlb.cli.output.screen import open_screen
from zlb.core import humanize
from zlb.core.ids import Endpoint
from zlb.core.limits import SECOND
from zlb.core.work import SearchJob
from zlb.search.word_search import start_word_search

OF_INTEGERS = ("range", "encoding", "header", "roll_version", "chunk", "verify", "certificate", "scheme")
OF_JOBS = ("name", "detach", "priority", "deadline", "dry_run", "checkpoint")


def search_words(options: SubmitOptions, destination: Destination) -> int:
    """Search the list on the grid's processes, or on this machine's; return the exit code."""
    for name in (*OF_INTEGERS, *OF_JOBS):
        if name in options.typed:
            raise click.UsageError(f"--words and --{name.replace('_', '-')} cannot be combined")
    assert options.words is not None
    kernel, name, params = choose_kernel(options)
    rule, hits_wanted = choose_stop_rule(options, is_short=False)
    timeout = None if options.timeout is None else options.timeout / SECOND
    with _open_grid(options, destination) as grid, stop_on_signals() as stop:
        try:
            search = start_word_search(grid, kernel, options.words, hits_wanted, timeout, params)
        except ValueError as error:
            raise click.UsageError(str(error)) from None
        spans = ((1, search.lines + 1),)
        spec = SearchSpec(kernel, name, params, spans, spans, mean_tests(kernel, params), None, search.words)
        job = SearchJob(search.id, name, b"", spans, rule, hits_wanted)
        request = JobRequest(job, spec, None, tracked=True)
        with open_screen(request, options.output) as screen:
            screen.standing = f"{humanize.count(grid.count_slots(), 'slot')} at work"
            report = open_report(request, screen, options.output, 0)
            report.accept(len(_list_endpoints(destination)) or 1)
            ended = search(report.on_event, stop)
            report.end(ended)
    return exit_code(ended)


def _open_grid(options: SubmitOptions, destination: Destination) -> Grid:
    endpoints = _list_endpoints(destination)
    slots = destination.slots or cores_here() if destination.is_chosen and not endpoints else None
    return Grid(*endpoints, max_workers=slots, state_dir=options.state_dir)


def _list_endpoints(destination: Destination) -> tuple[Endpoint, ...]:
    return destination.trackers or destination.peers
