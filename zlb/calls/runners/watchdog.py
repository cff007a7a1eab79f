"""Frees the slots of a submitter that was killed.

Peers cannot tell a dead submitter from a suspended or disconnected one, so they keep its calls for minutes. This small
process waits for the submitter's end. If that was abrupt, it greets the peers under the same name and says goodbye.
"""

from __future__ import annotations

import os
import sys

TYPE_CHECKING = False  # the process imports as little as possible until it is needed
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

FAREWELL_S = 5
"""Long enough to find the peers behind relays."""


def start_watchdog(name: str, state_dir: str, endpoints: Sequence[str]) -> Callable[[], None]:
    """Start the process, and return a function that dismisses it."""
    from subprocess import DEVNULL, PIPE

    from zlb.drivers.system.process_trees import start_detached

    process = start_detached(
        [sys.executable, "-P", "-m", __name__, name, state_dir, *endpoints],
        stdin=PIPE,
        stdout=DEVNULL,
        stderr=DEVNULL,
        env=os.environ | {"PYTHONPATH": os.pathsep.join(map(str, sys.path))},
    )

    def dismiss() -> None:
        with process:
            process.kill()

    return dismiss


def _say_goodbye(name: str, state_dir: str, *addresses: str) -> None:
    import random
    import threading
    import time
    from pathlib import Path

    import zmq

    from zlb.core.ids import Endpoint, NodeId
    from zlb.drivers.reactor import Reactor
    from zlb.membership.connections import open_bus
    from zlb.nodes.observer import Observer

    endpoints, context = list(map(Endpoint, addresses)), zmq.Context()
    bus = open_bus(NodeId(name), Path(state_dir), endpoints, context=context)
    reactor = Reactor(Observer(bus.me, time.time_ns(), endpoints, random.Random()), bus, lambda event: None)
    threading.Timer(FAREWELL_S, reactor.stop).start()
    reactor.run()
    context.term()


if __name__ == "__main__":
    os.read(0, 1)
    _say_goodbye(*sys.argv[1:])
