"""What a node announces about itself in HELLO and WELCOME: its release, protocol versions and capabilities.

Grids mix releases, so a new message goes only to nodes that understand it. Add a name to `Capability` and to
docs/protocol.md, and ask before sending:

    if self.neighbours.supports(node, Capability.NAME): ...
    self.neighbours.software_of(node).release
"""

from __future__ import annotations

import sys
from enum import StrEnum
from typing import Annotated

from msgspec import Meta, Struct

from zlb.core.limits import CAPABILITIES_MAX
from zlb.core.message import Count, Key, Name
from zlb.version import __version__


class Capability(StrEnum):
    """Protocol extensions since release 0.1.0. A node announces all of them. Never rename or reuse a value."""

    STATUS = "status"

    BULK_LANE = "bulk-lane"
    CALLS = "calls"
    EVICT_BY_END = "evict-by-end"
    FEED_NAMES = "feed-names"
    HELD_SEARCHES = "held-searches"
    JOBS = "jobs"
    KEEP_ALIVE = "keep-alive"
    LARGE_CERTIFICATES = "large-certificates"
    MEMBER_LIST = "member-list"
    MEMBER_NAMES = "member-names"
    PROGRESS = "progress"
    PUZZLES = "puzzles"
    REQUESTS = "requests"
    ROSTER_CHANGES = "roster-changes"
    SLOTS = "slots"
    SUBWORKER_BANS = "subworker-bans"


INSECURE_MARK = "insecure"
"""Listed among the capabilities by a listener with --insecure, so that its local neighbours trust it no further."""


class Software(Struct, array_like=True, frozen=True, gc=False):
    """The zlb that a node runs. It speaks the protocol versions from `protocol_min` to `protocol_max`."""

    release: Name
    """For display only: decide by capabilities."""
    protocol_min: Count
    protocol_max: Count
    capabilities: Annotated[tuple[Key, ...], Meta(max_length=CAPABILITIES_MAX)] = ()
    """Strings, because a later release announces names that this one does not know."""
    python: Annotated[str, Meta(max_length=8, pattern=r"^[0-9.]*\Z")] = ""
    """Its minor version, such as 3.12, for display only. Releases before 0.5.0 announce none."""


_PYTHON = f"{sys.version_info.major}.{sys.version_info.minor}"
CURRENT = Software(__version__, 2, 2, tuple(map(str, Capability)), _PYTHON)
UNANNOUNCED = Software("0.1.0", 2, 2)
"""Assumed for a node that announces nothing: release 6cafd2f."""
FIRST_RELEASE = Software("0.1.0", 1, 1)
"""Release 1415f22. Its lease reports have another layout, so it is refused."""
FIRST_RELEASE_REFUSAL = "the routing id is no node id"
"""How a listener of the first release answers every later dialler."""


def explain_outdated_calls(software: Software) -> str:
    """Return why no calls are exchanged with a node, in either direction; empty if they are.

    `CALLS` does not tell, because 0.2.0 announces it too. `PROGRESS` came with the oldest runs that are supported.
    """
    if Capability.PROGRESS in software.capabilities:
        return ""
    return f"runs zlb {software.release}, but calls and commands need 0.3.0 or newer: upgrade zlb there"


def explain_incompatibility(me: str, other: str, theirs: Software) -> str:
    """Return which of two nodes to upgrade, worded for the users of both; empty if they share a protocol version."""
    if theirs.protocol_max < CURRENT.protocol_min:
        old_node, old = other, theirs
        new_node, new = me, CURRENT
    elif CURRENT.protocol_max < theirs.protocol_min:
        old_node, old = me, CURRENT
        new_node, new = other, theirs
    else:
        return ""
    return (
        f"upgrade zlb on {old_node}: it runs {old.release} with protocol {old.protocol_max}, "
        f"but {new_node} runs {new.release} and needs protocol {new.protocol_min}"
    )
