"""Why a search at the trackers makes no progress. They know of priorities, but only its coordinator knows the peers."""

from __future__ import annotations

import logging
import random
import time

from zlb.core import humanize
from zlb.core.endpoints import is_local, is_relayed
from zlb.core.errors import ZlbError
from zlb.core.held_searches import is_held
from zlb.core.ids import Endpoint
from zlb.drivers.random_names import draw_node_id
from zlb.drivers.reactor import Reactor
from zlb.membership.connections import open_bus
from zlb.nodes.wait_inquiry import WaitInquiry
from zlb.protocols.tracker.commands import Status
from zlb.protocols.tracker.queries import JobLine
from zlb.tracker.tracker_client import Trackers
from zlb.wire.capabilities import Capability

NO_COORDINATOR = "waiting for a coordinator: start a peer that accepts connections and is not a volunteer"


def explain_priority(trackers: Trackers, line: JobLine) -> str:
    """Name a running job that goes first; return "" if there is none. A held search never goes first."""
    for other in trackers.list_jobs():
        if other.status is Status.RUNNING and other.priority > line.priority and not is_held(other.kernel):
            return f"waits for {other.job}, which has priority {other.priority}"
    return ""


def explain_old_trackers(trackers: Trackers) -> str:
    """Return why these trackers run no held search; empty if they do. They must have answered something."""
    lacking = trackers.list_lacking(Capability.HELD_SEARCHES)
    if not lacking:
        return ""
    return f"needs zlb 0.13.0 or newer on its trackers, but {humanize.text(', '.join(lacking))}: upgrade zlb there"


def ask_coordinator(trackers: Trackers, line: JobLine) -> str:
    """Return the coordinator's reason; "" if it has none, or cannot be reached from here."""
    endpoints = {peer.node: Endpoint(peer.endpoint) for peer in trackers.list_peers()}
    endpoint = endpoints.get(line.coordinator)
    if not endpoint or is_relayed(endpoint):
        return ""
    if is_local(endpoint) and not any(map(is_local, trackers.endpoints)):
        return ""  # the loopback address of another machine
    try:
        bus = open_bus(draw_node_id("u"), trackers.state_dir, [endpoint], insecure=True)
    except ZlbError as error:  # following a search needs only the trackers
        logging.getLogger("zlb").debug("cannot ask %s about %s: %s", line.coordinator, line.job, error)
        return ""
    inquiry = WaitInquiry(bus.me, time.time_ns(), endpoint, line.job, random.Random())
    Reactor(inquiry, bus, lambda event: None).run()
    return humanize.text(inquiry.reason)
