"""Reads what earlier releases have recorded about clusters of trackers."""

from collections.abc import Iterable
from pathlib import Path

from zlb.core import endpoints
from zlb.core.ids import Endpoint
from zlb.drivers.state_dir import State


def list_contacted_trackers(state_dir: Path) -> Iterable[Endpoint]:
    """Up to 0.5.0 there was no list of clusters. Only the contacts of a member's peer named the trackers."""
    return State(state_dir).find_trackers()


def is_from_demo(data: str, members: Iterable[Endpoint]) -> bool:
    """Up to 0.7.0, `zlb demo` recorded its temporary cluster in the user's state directory.

    A missing log would prove nothing: the other members of a real cluster still have theirs.
    """
    has_demo_log = Path(data).match("zlb-demo-????????/t[123].data")
    return has_demo_log and all(map(endpoints.is_local, members))
