"""Why a search at the trackers makes no progress. They know of priorities, but only its coordinator knows the peers."""

import logging
import random
import time
from collections.abc import Iterable

from zlb.core.endpoints import is_local, is_relayed
from zlb.core.errors import ZlbError
from zlb.core.held_searches import is_held
from zlb.core.ids import Endpoint
from zlb.drivers.random_names import draw_node_id
from zlb.drivers.reactor import Reactor
from zlb.membership.connections import open_bus
from zlb.nodes.wait_inquiry import WaitInquiry
from zlb.protocols.tracker.queries import JobLine
from zlb.tracker.tracker_client import Trackers


def ask_coordinators(trackers: Trackers, lines: Iterable[JobLine]) -> dict[str, str]:
    """Return the reasons of stalled searches by id, as far as their coordinators have any and can be reached."""
    stalled: dict[str, list[str]] = {}
    for line in lines:
        if line.is_stalled and line.coordinator and not is_held(line.kernel):
            stalled.setdefault(line.coordinator, []).append(line.job)
    reasons: dict[str, str] = {}
    for coordinator, jobs in stalled.items():
        if inquiry := _inquire(trackers, coordinator, jobs):
            reasons |= inquiry.reasons
    return reasons


def _inquire(trackers: Trackers, node: str, jobs: list[str]) -> WaitInquiry | None:
    """Return the finished inquiry; None if the peer cannot be dialled from here."""
    endpoints = {peer.node: Endpoint(peer.endpoint) for peer in trackers.list_peers()}
    endpoint = endpoints.get(node)
    if not endpoint or is_relayed(endpoint):
        return None
    if is_local(endpoint) and not any(map(is_local, trackers.endpoints)):
        return None  # the loopback address of another machine
    try:
        bus = open_bus(draw_node_id("u"), trackers.state_dir, [endpoint])
    except ZlbError as error:  # following a search needs only the trackers
        logging.getLogger("zlb").debug("cannot ask %s about %s: %s", node, jobs, error)
        return None
    inquiry = WaitInquiry(bus.me, time.time_ns(), endpoint, jobs, random.Random())
    Reactor(inquiry, bus, lambda event: None).run()
    return inquiry
