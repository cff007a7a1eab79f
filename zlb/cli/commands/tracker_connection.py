"""Connects commands to the trackers, and explains long waits on a terminal."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import TYPE_CHECKING

import click

from zlb.cli.options.command import chosen_state_dir
from zlb.core.ids import Endpoint

if TYPE_CHECKING:
    from zlb.tracker.tracker_client import Trackers


def open_trackers(endpoints: tuple[Endpoint, ...]) -> Trackers:
    """Return a client that reports delays on stderr."""
    from zlb.tracker.tracker_client import Trackers

    trackers = Trackers(endpoints, state_dir=chosen_state_dir())
    report_delays(trackers, lambda line: click.echo(line, err=True))
    return trackers


def report_delays(trackers: Trackers, say: Callable[[str], None]) -> None:
    """Pass delays to `say` on a terminal. Scripts get only the final error."""
    if sys.stderr.isatty():
        trackers.on_delay = say
