"""Asks the trackers who is missing."""

from pathlib import Path

from zlb.core import humanize
from zlb.core.errors import ZlbError
from zlb.core.limits import SECOND
from zlb.membership.missing_nodes import NONE_MISSING, MissingNodes
from zlb.tracker.lookup import find_trackers
from zlb.tracker.tracker_client import Trackers

PATIENCE_NS = 3 * SECOND
"""A tracker answers this without a leader, so no election is waited for."""


def ask_missing(trackers: Trackers) -> MissingNodes:
    """A failure is part of the answer, unless our role may not ask."""
    try:
        state = trackers.state()
    except ZlbError as error:
        return NONE_MISSING if trackers.is_denied else MissingNodes(trackers=humanize.text(str(error)))
    down = [member.node for member in state.members if not member.linked]
    facts = []
    if down:
        verb = "is" if len(down) == 1 else "are"
        facts.append(f"{len(down)} of {len(state.members)} trackers {verb} down: {', '.join(down)}")
    if not state.leader:
        facts.append("the trackers have no leader")
    missing = MissingNodes(frozenset(state.missing), humanize.text("; ".join(facts)))
    return missing.drop_revoked(trackers.state_dir)


def find_missing(state_dir: Path) -> MissingNodes:
    """Ask the trackers of this machine or its grid, if it knows any."""
    try:
        endpoints = find_trackers(state_dir).own
        if not endpoints:
            return NONE_MISSING
        with Trackers(endpoints, PATIENCE_NS, state_dir) as trackers:
            return ask_missing(trackers)
    except ZlbError as error:
        return MissingNodes(trackers=humanize.text(f"the trackers cannot be asked: {error}"))
