"""Notices that a tracker's machine has got another address, as from DHCP. A leader sends clients to its own."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from zlb.core import endpoints
from zlb.drivers.dns import list_own_addresses

POLL_S = 1.0


def choose_host(first: str, at_start: list[str], present: list[str]) -> str | None:
    """Return `first` while the machine has it, or else another address of its family; None without any.

    An address that it did not have `at_start` is preferred, because the others belong to other networks.
    """
    candidates = [host for host in present if (":" in host) == (":" in first)]
    if first in candidates:
        return first
    return min(candidates, key=lambda host: host in at_start, default=None)


@contextmanager
def follow_address(advertised: str, on_moved: Callable[[str], None]) -> Iterator[None]:
    """While entered, a thread reports each new endpoint. A host name or a router's address is left alone."""
    first = endpoints.parse(advertised).host
    at_start = list_own_addresses()
    if first not in at_start:
        yield
        return
    ending = threading.Event()

    def watch() -> None:
        current = first
        while not ending.wait(POLL_S):
            host = choose_host(first, at_start, list_own_addresses())
            if host is not None and host != current:
                current = host
                on_moved(advertised.replace(f"{first}:", f"{host}:"))

    watcher = threading.Thread(target=watch, name="own address", daemon=True)
    watcher.start()
    try:
        yield
    finally:
        ending.set()
        watcher.join()
