"""Reads hits from events, however a coordinator has grouped them."""

from zlb.core.effects import Emit
from zlb.core.events import HitEvent, HitFound


def split_hits(events):
    """Return a `HitFound` for each hit."""
    reports = [event for event in events if isinstance(event, HitEvent)]
    return [HitFound(report.job, *hit, report.worker) for report in reports for hit in report.hits]


def emitted_hits(effects):
    return split_hits(effect.event for effect in effects if isinstance(effect, Emit))
