"""Finds out where something accepts TCP connections. Only a link can tell whether that is a node."""

import socket
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress

from zlb.core import endpoints
from zlb.core.ids import Endpoint

POLL_S = 0.005


def knock(
    candidates: Iterable[Endpoint],
    patience_s: float,
    on_open: Callable[[Endpoint], None],
    must_greet: bool = False,
) -> list[threading.Thread]:
    """Try all at once, and return the threads that do so. Looking up a name may outlast `patience_s`."""

    def connect(endpoint: Endpoint) -> None:
        with suppress(OSError, ValueError):  # nobody is there, which is the answer
            parts = endpoints.parse(endpoint)
            if parts.transport == "tcp":
                with socket.create_connection((parts.host.strip("[]"), int(parts.port)), patience_s) as link:
                    if must_greet and not link.recv(1):
                        return
                on_open(endpoint)

    threads = [threading.Thread(target=connect, args=(one,), name="knock", daemon=True) for one in candidates]
    for thread in threads:
        thread.start()
    return threads


def find_listening(
    candidates: Sequence[Endpoint], patience_s: float, must_greet: bool = False
) -> list[Endpoint]:
    """Return those that accept a connection in that time. A suspended node does, but only a running one greets."""
    found: set[Endpoint] = set()
    until = time.monotonic() + patience_s * (2 if must_greet else 1)  # a second round trip
    for thread in knock(candidates, patience_s, found.add, must_greet):
        thread.join(max(0, until - time.monotonic()))
    return [candidate for candidate in candidates if candidate in found]


def is_any_listening(candidates: Sequence[Endpoint], patience_s: float) -> bool:
    """Return True as soon as one accepts a connection, and False once all have failed or the time is up."""
    found = threading.Event()
    until = time.monotonic() + patience_s
    threads = knock(candidates, patience_s, lambda _: found.set())
    while any(thread.is_alive() for thread in threads) and time.monotonic() < until:
        if found.wait(POLL_S):
            break
    return found.is_set()
