"""Runs any node on real sockets, until it ends or is asked to. Nothing here touches signals, stdout or the process.

    stop = StopToken()
    run_reactor(Reactor(Submitter(...), bus, print, save=state.save), stop)      # blocks; `stop.request()` ends it

What goes with one role: `run_peer.py`, `run_tracker.py`, `direct_search.py`.
"""

from collections.abc import Callable
from contextlib import nullcontext

from zlb.core import endpoints
from zlb.core.events import Event
from zlb.core.ids import Endpoint
from zlb.drivers.reactor import Reactor
from zlb.drivers.stop_token import StopToken
from zlb.drivers.system.cores import count_cores
from zlb.drivers.system.file_descriptors import ConnectionLimiter

__all__ = ["OnEvent", "count_cores", "run_reactor"]

OnEvent = Callable[[Event], None]


def run_reactor(reactor: Reactor, stop: StopToken | None = None) -> None:
    """Drive the reactor's node in this thread until it ends. Raise what the node or its `save` raises."""
    if stop is not None:
        stop.on_request(reactor.stop)
    bound = reactor.bus.listen, reactor.bus.publish_endpoint
    open_to_others = tuple(one for one in bound if one is not None and not _is_inproc(one))
    with ConnectionLimiter(open_to_others) if open_to_others else nullcontext():
        reactor.run()


def _is_inproc(endpoint: Endpoint) -> bool:
    return endpoints.parse(endpoint).transport == "inproc"
