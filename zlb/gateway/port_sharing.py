"""Lets the gateways that share a port find each other, through the state directory's list of running nodes."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from zlb.core.ids import Endpoint
from zlb.drivers.dns import with_own_address
from zlb.drivers.running_nodes import NodeEntry, list_running


@contextmanager
def join_port(state_dir: Path, address: str, gossip: Endpoint) -> Iterator[Callable[[], list[Endpoint]]]:
    """List this gateway as one that listens at `address`. Yield a function that returns where the others gossip."""
    group = f"gateways-{address}"
    own = with_own_address(gossip)

    def list_others() -> list[Endpoint]:
        return [node.endpoint for node in list_running(state_dir, group) if node.endpoint not in ("", own)]

    with NodeEntry(state_dir, "gateway", takes_searches=False, group=group) as entry:
        entry.publish(own)
        yield list_others
