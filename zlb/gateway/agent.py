"""Runs beside an HTTP server, and tells gateways how busy the server and its machine are."""

import random
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

import zmq

from zlb.core.effects import Effect
from zlb.core.events import EndpointSilent, Event, NeighbourLost, NeighbourRefused, NeighbourUp
from zlb.core.ids import Endpoint
from zlb.core.refusals import RefusalFilter
from zlb.drivers.random_names import draw_node_id
from zlb.drivers.reactor import Reactor, ReactorThread
from zlb.drivers.system.activity import total_cpu_ticks
from zlb.drivers.system.host_activity import TICK_NS, Meter
from zlb.drivers.system.server_activity import count_requests, read_memory_share
from zlb.gateway.gateway_directory import GatewayDirectory
from zlb.membership.connections import open_bus
from zlb.nodes.gateway import AgentNode
from zlb.wire.gateway_messages import ServerLoad

PERIOD_S = 0.1
"""The time between two messages. Measuring takes a millisecond."""
LOOKS = 10
"""CPU time is that of the last second: shorter is noise, which makes gateways run after the same server."""


def measure_server(address: str) -> Iterator[ServerLoad]:
    """Yield at each step how busy the server at `address`, on this machine, is."""
    meter, sequence = Meter(LOOKS), 0
    port = int(address.rpartition(":")[2])
    while True:
        sequence += 1
        ticks = total_cpu_ticks()
        cpu, memory = meter.share(ticks, 0), read_memory_share()
        used_ns = None if ticks is None else ticks.busy * TICK_NS
        yield ServerLoad(sequence, address, cpu or 0.0, memory, count_requests(port), used_ns)


def _tell(node: AgentNode, load: ServerLoad, _now: int) -> list[Effect]:
    return node.on_load(load)


def run_agent(
    address: str,
    peers: tuple[Endpoint, ...],
    trackers: tuple[Endpoint, ...],
    state_dir: Path,
    say: Callable[[str], None],
    on_load: Callable[[ServerLoad], None],
    is_over: threading.Event,
) -> None:
    """Tell the gateways at `peers`, and those that they or `trackers` know, until `is_over`.

    Raise `ZlbError` as `open_bus` and `GatewayDirectory` do.

    `say` gets a line about each gateway that comes or goes, `on_load` all that gateways are told.
    """
    refusals = RefusalFilter()

    def on_event(event: Event) -> None:
        if refusals.is_repeated(event):
            return
        match event:
            case NeighbourUp(node):
                say(f"reporting the load of {address} to {node}")
            case NeighbourLost(node, reason):
                say(f"{node} is gone: {reason}")
            case NeighbourRefused(where, _, why):
                say(f"{where} refuses: {why}")
            case EndpointSilent(endpoint):
                say(f"no gateway answers at {endpoint}; still trying")

    context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
    bus = open_bus(draw_node_id("a"), state_dir, (*peers, *trackers), context=context)
    try:
        node = AgentNode(bus.me, time.time_ns(), peers, random.Random())
        reactor = Reactor(node, bus, on_event)
        thread = ReactorThread(reactor, "agent link", on_failure=is_over.set)

        def dial(endpoint: Endpoint) -> None:
            reactor.call(lambda now: node.try_dialling(now, endpoint))

        with ExitStack() as stack:
            stack.callback(thread.join)
            if trackers:
                stack.enter_context(closing(GatewayDirectory(trackers, state_dir, None, dial, say)))
            for load in measure_server(address):
                reactor.call(partial(_tell, node, load))
                on_load(load)
                if is_over.wait(PERIOD_S):
                    break
    finally:
        context.term()
