"""Chooses the port of a peer whose user has named none."""

import logging
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from zlb.core import endpoints
from zlb.core.errors import EndpointInUse
from zlb.core.ids import Endpoint
from zlb.drivers.free_ports import PORTS_TRIED, find_free_port
from zlb.drivers.running_nodes import START_POLL_S, START_S, list_running

if TYPE_CHECKING:
    from zlb.peer.run_peer import PeerOptions

log = logging.getLogger(__name__)

ANY_LOOPBACK_PORT = Endpoint("tcp://127.0.0.1:*")


def run_at_free_port(options: PeerOptions, run: Callable[[PeerOptions], None]) -> None:
    """Run a peer at the port that we have chosen, or at a later one if a peer that starts with it binds that first."""
    is_saved = options.grid is not None and bool(options.grid.record.listen)  # other members dial that port
    if is_saved:
        return run(options)
    for _ in range(PORTS_TRIED):
        try:
            return run(options)
        except EndpointInUse as error:
            if error.endpoint != options.listen:
                raise
        options = replace(options, listen=find_free_port(options.listen))
    return run(options)


def run_beside_others(options: PeerOptions, run: Callable[[PeerOptions], None]) -> None:
    """Like `run_at_free_port`, but listen on loopback if another peer of this member has its public endpoint."""
    try:
        return run_at_free_port(options, run)
    except EndpointInUse:
        if options.grid is None or not _has_peer_at(options.grid.state_dir, options.listen):
            raise
    log.warning(
        "another peer of this machine listens on %s, so this one is an additional peer", options.listen
    )
    return run(replace(options, listen=ANY_LOOPBACK_PORT))


def _has_peer_at(state_dir: Path, listen: Endpoint) -> bool:
    local = endpoints.with_host(listen, "127.0.0.1")
    deadline = time.monotonic() + START_S
    while True:  # unlike `wait_for_running`, it ends early: additional peers would wait for each other
        others = [node for node in list_running(state_dir) if node.kind == "peer"]
        if any(endpoints.shown(node.endpoint) == local for node in others):
            return True
        if not any(node.is_awaited for node in others) or time.monotonic() >= deadline:
            return False
        time.sleep(START_POLL_S)
