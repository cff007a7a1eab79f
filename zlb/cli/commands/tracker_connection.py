"""Connects commands to the catalog of jobs and to the trackers, and explains long waits on a terminal."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

import click
from click.core import ParameterSource

from zlb.cli.options.command import chosen_state_dir
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import Endpoint

if TYPE_CHECKING:
    from zlb.api.catalog.catalog import Catalog
    from zlb.tracker.tracker_client import Trackers


@contextmanager
def open_catalog() -> Iterator[Catalog]:
    """Open the catalog that the command's --tracker and --state-dir describe."""
    from zlb.api.catalog.catalog import Catalog

    named, local = _read_tracker_option()
    on_delay = (lambda line: click.echo(line, err=True)) if sys.stderr.isatty() else None
    with Catalog(chosen_state_dir(), named, local_trackers=local, on_delay=on_delay) as catalog:
        try:
            yield catalog
        except OSError as error:
            if isinstance(error, ZlbError | BrokenPipeError):
                raise
            raise ZlbError(f"cannot use the job's folder: {error}", ExitCode.FAILED) from None


def open_trackers(endpoints: tuple[Endpoint, ...]) -> Trackers:
    """Return a client that reports delays on stderr."""
    from zlb.api.catalog.tracker_source import find_default_trackers
    from zlb.tracker.tracker_client import Trackers

    state_dir = chosen_state_dir()
    if click.get_current_context().get_parameter_source("tracker") is ParameterSource.DEFAULT:
        endpoints = find_default_trackers(endpoints, state_dir)
    trackers = Trackers(endpoints, state_dir=state_dir)
    report_delays(trackers, lambda line: click.echo(line, err=True))
    return trackers


def find_running_trackers() -> tuple[Endpoint, ...]:
    """Return the trackers of the command line. If none is named, return the default ones only if they listen."""
    from zlb.api.catalog.tracker_source import TrackerSource

    return TrackerSource(chosen_state_dir(), *_read_tracker_option(), on_delay=None).find_running()


def _read_tracker_option() -> tuple[tuple[Endpoint, ...], tuple[Endpoint, ...]]:
    """Return the trackers that the user has named, and the default ones. One of the two is empty."""
    ctx = click.get_current_context()
    if ctx.get_parameter_source("tracker") is ParameterSource.DEFAULT:
        return (), ctx.params["tracker"]
    return ctx.params["tracker"], ()


def report_delays(trackers: Trackers, say: Callable[[str], None]) -> None:
    """Pass delays to `say` on a terminal. Scripts get only the final error."""
    if sys.stderr.isatty():
        trackers.on_delay = say
