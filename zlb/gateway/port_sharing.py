"""Lets the gateways that share a port find each other through the state directory, and leave it without a loss."""

import asyncio
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from zlb.core.ids import Endpoint
from zlb.drivers.dns import with_own_address
from zlb.drivers.running_nodes import NodeEntry, list_running
from zlb.drivers.system.sockets import POLLIN, Poller, ignore_new_connections, migrates_connections

HANDSHAKE_S = 0.2
"""The longest round trip of a TCP handshake that a leaving gateway waits for."""
ACCEPT_S = 2.0
"""How long it goes on accepting, if its backlog does not become empty."""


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


async def empty_backlog(server: asyncio.Server, complain: Callable[[str], None]) -> None:
    """Return when `server` can be closed. The system would reset its pending connections, not pass them on."""
    if migrates_connections():
        return
    poller = Poller()
    for listener in server.sockets:
        poller.register(listener.fileno(), POLLIN)
        try:
            with listener.dup() as duplicate:
                ignore_new_connections(duplicate)
        except OSError:
            complain(
                "a client that connects as this gateway stops may be reset: set net.ipv4.tcp_migrate_req=1"
            )
    await asyncio.sleep(HANDSHAKE_S)
    deadline = time.monotonic() + ACCEPT_S
    while poller.poll(0) and time.monotonic() < deadline:
        await asyncio.sleep(0)
