"""Where a blob comes from. Every program loads this type, and most need no other part of the protocol."""

from typing import NamedTuple

from zlb.core.ids import NodeId


class ResultPart(NamedTuple):
    """A place in a result that a peer keeps. See `host/kept_results.py`."""

    node: NodeId
    result: int
    offset: int
