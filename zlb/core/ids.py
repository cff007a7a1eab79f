"""Identifiers of nodes, endpoints, jobs and so on as distinct types, so that type checks tell them apart."""

from collections.abc import Iterable
from typing import NewType

NodeId = NewType("NodeId", str)
"""Identifies a node: printable ASCII without blanks, at most `limits.NODE_ID_BYTES_MAX` long."""

Endpoint = NewType("Endpoint", str)
"""Where a node listens: `tcp://host:port`, `ipc://path` or `inproc://name`."""

Connection = NewType("Connection", str)
"""The driver's name for a connection that was made to us. It contains a blank, unlike nodes and endpoints."""

Address = NodeId | Endpoint | Connection
"""The receiver of a `Send`: a linked node, an endpoint, which is dialled if needed, or an unlinked node's
connection."""

JobId = NewType("JobId", str)
LeaseId = NewType("LeaseId", int)
NO_LEASE = LeaseId(0)
"""Integers were searched under no lease of the receiver: for a node that is gone, or for an earlier epoch."""
RunId = NewType("RunId", int)

Span = tuple[int, int]
"""A half-open range of integers `[start, stop)`, `0 <= start < stop <= 2**64`."""

BROWSER_PREFIX = "browser-"
"""How the node id of a browser volunteer begins."""
LONE_TRACKER = NodeId("t1")
"""The id of a tracker that starts alone on loopback. Its log keeps that id if it is opened to a grid later."""


def next_incarnation(clock_ns: int, last: int) -> int:
    """Return the number of a node's next start: the time `clock_ns`, but more than the last one; 0 if there is none."""
    return max(clock_ns, last + 1)


def find_machine(node: str) -> str:
    """Return what the nodes of one member share: the key fingerprint in their ids. Other ids are returned whole."""
    parts = node.split(".")
    return parts[1] if len(parts) == 3 else node


def may_be_on_machine(nodes: Iterable[str], machine: str) -> bool:
    """Return whether any of the nodes may run there. `machine` is empty without keys, when ids do not tell."""
    return not machine or machine in map(find_machine, nodes)


def is_endpoint(address: str) -> bool:
    """Return whether it is an endpoint, not a node id: only endpoints begin with a transport."""
    return "://" in address


PROGRAM_MARKS = 1 << 24
"""The remainder of a feed's incarnation, at most 17 ms, is a random mark of the process that publishes it."""


def mark_incarnation(least: int, marked: int) -> int:
    """Return the first incarnation from `least` on that has the same mark as `marked`."""
    return least + (marked - least) % PROGRAM_MARKS
