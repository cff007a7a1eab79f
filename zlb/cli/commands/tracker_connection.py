"""Connects commands to the catalog of jobs and to the trackers, and explains long waits on a terminal."""

import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import TYPE_CHECKING

import click

from zlb.cli.options.command import chosen_state_dir, read_named_trackers
from zlb.core.errors import ExitCode, ZlbError

if TYPE_CHECKING:
    from zlb.api.catalog.catalog import Catalog
    from zlb.tracker.tracker_client import Trackers


@contextmanager
def open_catalog() -> Iterator[Catalog]:
    """Open the catalog that the command's --tracker and --state-dir describe."""
    from zlb.api.catalog.catalog import Catalog

    named = read_named_trackers(click.get_current_context())
    on_delay = (lambda line: click.echo(line, err=True)) if sys.stderr.isatty() else None
    with Catalog(chosen_state_dir(), named, finds_trackers=True, on_delay=on_delay) as catalog:
        try:
            yield catalog
        except OSError as error:
            if isinstance(error, ZlbError | BrokenPipeError):
                raise
            raise ZlbError(f"cannot use the job's folder: {error}", ExitCode.FAILED) from None


@contextmanager
def open_trackers() -> Iterator[Trackers]:
    """Connect to the trackers that the command names or finds."""
    with open_catalog() as catalog:
        yield catalog.trackers.connect(catalog.trackers.usual)


def report_delays(trackers: Trackers, say: Callable[[str], None]) -> AbstractContextManager[None]:
    """Pass delays to `say` on a terminal. Scripts get only the final error."""
    return trackers.reporting_delays(say if sys.stderr.isatty() else None)
