"""What a peer does as a member of a grid: it uses the remembered settings, and dials the remembered addresses."""

import logging
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path

from zlb.core import endpoints
from zlb.core.errors import ZlbError
from zlb.core.ids import Endpoint
from zlb.drivers.state_dir import has_running_peer
from zlb.membership.addresses import list_all_endpoints, list_remote_endpoints
from zlb.membership.grid_files import GRID_FILE, GridRecord, read_record
from zlb.membership.grid_membership import GridMembership
from zlb.membership.peer_settings import (
    ADVERTISE,
    FUNCTIONS_FROM,
    PUBLISH,
    find_useless_options,
    read_settings,
)
from zlb.peer.peer_options import PeerOptions

log = logging.getLogger(__name__)

REREAD_S = 3.0
"""How often a running peer looks for new addresses in the grid file, such as those of a new invitation."""
STOP_S, STOP_POLL_S = 15.0, 0.1
"""How long `wait_for_peers_to_stop` waits, and how often it looks."""


def apply_settings(options: PeerOptions) -> PeerOptions:
    """Fill in what the grid file remembers and `options` leave open. Warn of options that cannot take effect."""
    if options.grid is None:
        return options
    record = options.grid.record
    options = replace(
        options.with_limits(options.limits.fill(record.limits)),
        functions_from=options.functions_from or record.functions_from,
        beacon=options.beacon or record.beacon,
        sandbox=options.sandbox or record.sandbox,
        allow_read=options.allow_read or record.allow_read,
        allow_network=options.allow_network or record.allow_network,
        trust_owner=options.trust_owner or read_settings(options.grid).trust_owner,
    )
    assert options.grid is not None
    values = {FUNCTIONS_FROM: options.functions_from, ADVERTISE: options.advertise, PUBLISH: options.publish}
    named = tuple(name for name, value in values.items() if value)
    for useless in find_useless_options(options.grid, named, endpoints.needs_key(options.listen)):
        log.warning("%s; %s", *useless)
    if record.last_options != named:
        options.grid.change(lambda record: setattr(record, "last_options", named))
    return replace(options, advertise=options.advertise or Endpoint(record.advertise) or None)


def wait_for_peers_to_stop(state_dir: Path) -> None:
    """Wait until the peers have noticed that the machine has left its grid. Warn if one may still run.

    If it joined again before that, they would never notice, and would go on trusting whom they had trusted.
    """
    try:
        for _ in range(int(STOP_S / STOP_POLL_S)):
            if not has_running_peer(state_dir):
                return
            time.sleep(STOP_POLL_S)
    except OSError as error:
        log.warning("%s: check that this machine's peers have stopped", error)
        return
    log.warning("a peer of this machine is still running with its former options: end it yourself")


@contextmanager
def mention_known_peers(
    grid: GridMembership,
    mention: Callable[[Endpoint], None],
    is_alone: Callable[[], bool],
    stop: Callable[[], None],
) -> Iterator[None]:
    """Meanwhile call `mention` with the remembered addresses, again and again: a peer forgets those that are silent.

    The less likely ones would crowd out those that neighbours name, so they count only while the peer `is_alone`.
    Call `stop` when the machine has left the grid, whose code the peer would otherwise go on running.
    """
    ended = threading.Event()

    def repeat() -> None:
        list_endpoints = list_remote_endpoints  # at its start every peer is alone
        while not ended.is_set():
            with suppress(ZlbError):  # the bus reads the same file, and reports damage
                record = read_record(grid.state_dir / GRID_FILE, GridRecord)
                if record is None or record.grid != grid.record.grid:
                    log.warning("this machine has left the grid, so the peer stops")
                    stop()
                    return
                for endpoint in list_endpoints(record):
                    mention(endpoint)
            ended.wait(REREAD_S)
            list_endpoints = list_all_endpoints if is_alone() else list_remote_endpoints

    thread = threading.Thread(target=repeat, name="known peers", daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()
