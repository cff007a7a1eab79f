"""Connects commands to the trackers, and explains long waits on a terminal."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import TYPE_CHECKING

import click
from click.core import ParameterSource

from zlb.cli.options.command import chosen_state_dir
from zlb.core.ids import Endpoint

if TYPE_CHECKING:
    from pathlib import Path

    from zlb.tracker.tracker_client import Trackers

KNOCK_S = 1.0


def open_trackers(endpoints: tuple[Endpoint, ...]) -> Trackers:
    """Return a client that reports delays on stderr."""
    from zlb.tracker.tracker_client import Trackers

    state_dir = chosen_state_dir()
    if click.get_current_context().get_parameter_source("tracker") is ParameterSource.DEFAULT:
        endpoints = _find_default(endpoints, state_dir)
    trackers = Trackers(endpoints, state_dir=state_dir)
    report_delays(trackers, lambda line: click.echo(line, err=True))
    return trackers


def find_running_trackers() -> tuple[Endpoint, ...]:
    """Return the trackers of the command line. If none is named, return the default ones only if they listen."""
    from zlb.membership.open_ports import find_listening

    ctx = click.get_current_context()
    endpoints: tuple[Endpoint, ...] = ctx.params["tracker"]
    if ctx.get_parameter_source("tracker") is not ParameterSource.DEFAULT:
        return endpoints
    endpoints = _find_default(endpoints, chosen_state_dir())
    return endpoints if find_listening(endpoints, KNOCK_S) else ()


def _find_default(local: tuple[Endpoint, ...], state_dir: Path) -> tuple[Endpoint, ...]:
    """Return the trackers that this member's peer has registered with, unless one runs at the `local` endpoint."""
    from zlb.drivers.state_dir import State
    from zlb.membership.grid_membership import find_grid
    from zlb.membership.open_ports import find_listening

    known = State(state_dir).find_trackers() if find_grid(state_dir) else ()
    return known if known and not find_listening(local, KNOCK_S) else local


def report_delays(trackers: Trackers, say: Callable[[str], None]) -> None:
    """Pass delays to `say` on a terminal. Scripts get only the final error."""
    if sys.stderr.isatty():
        trackers.on_delay = say
