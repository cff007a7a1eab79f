"""Waits for ZeroMQ sockets and descriptors at a cost that does not grow with their number.

`zmq.Poller` asks every socket for its state twice per wake-up, with a system call each time. A program that is linked
with a hundred peers would spend most of its time there. So only the first few sockets of links are polled that way,
and the others wait in epoll or kqueue, whose own descriptor `zmq.Poller` watches.

A ZeroMQ socket's descriptor only signals that its state may have changed, and sending or receiving on it can consume
that signal. So a socket is also looked at after it was used (`used`), and again for as long as it stays readable.
"""

import selectors

import zmq

from zlb.drivers.bus.frames import POLLIN, is_readable
from zlb.drivers.bus.green_poller import make_poller, to_selector_mask
from zlb.green_threads import has_gevent_threads

POLLED_MAX = 4
"""Sockets and descriptors of links that `zmq.Poller` gets, which is faster for a few."""
POLLOUT = int(zmq.POLLOUT)

Pollable = zmq.Socket[bytes] | int


class SocketPoller:
    """Like `zmq.Poller`, with `register_link` for the sockets and descriptors of which a node may have many."""

    def __init__(self) -> None:
        self._poller = make_poller()
        self._can_nest = hasattr(selectors.DefaultSelector, "fileno") and not has_gevent_threads()
        """The selectors of Windows and of gevent have no descriptor to watch."""
        self._polled_links: set[Pollable] = set()
        self._selector: selectors.BaseSelector | None = None
        self._selector_descriptor = -1
        self._selected: dict[Pollable, int] = {}
        """What waits in the selector, and its descriptor there."""
        self.used: set[zmq.Socket[bytes]] = set()
        """Add each socket of `register_link` that you send on."""

    def register(self, source: Pollable, events: int) -> None:
        """Wait for these events from now on; for none with 0."""
        self._poller.register(source, events)

    def register_link(self, source: Pollable, events: int = POLLIN) -> None:
        """The same for one of many. A ZeroMQ socket can only wait for input."""
        has_room = len(self._polled_links) < POLLED_MAX or not self._can_nest
        if not events:
            self.unregister(source)
        elif source in self._polled_links or (has_room and source not in self._selected):
            self._polled_links.add(source)
            self._poller.register(source, events)
        else:
            self._select(source, events)

    def unregister(self, source: Pollable) -> None:
        """Stop waiting for `source`, if it is registered. Call this before closing it."""
        self._polled_links.discard(source)
        if source in self._selected and self._selector is not None:
            self._selector.unregister(self._selected.pop(source))
        else:
            self._poller.register(source, 0)

    def poll(self, wait_ms: float | None = None) -> list[tuple[Pollable, int]]:
        """Return what is ready, and its events. It may return nothing before the time is up."""
        if self._selector is None:
            self.used.clear()
            return self._poller.poll(wait_ms)  # type: ignore[arg-type]
        readable = {socket: None for socket in self.used if socket in self._selected and is_readable(socket)}
        ready = self._poller.poll(0 if readable else wait_ms)  # type: ignore[arg-type]
        if (self._selector_descriptor, POLLIN) in ready:
            ready.remove((self._selector_descriptor, POLLIN))
            for key, mask in self._selector.select(0):
                if isinstance(key.data, int):
                    ready.append((key.data, POLLIN if mask & selectors.EVENT_READ else POLLOUT))
                elif key.data not in readable and is_readable(key.data):
                    readable[key.data] = None
        self.used.clear()
        self.used.update(readable)
        return ready + [(socket, POLLIN) for socket in readable]

    def close(self) -> None:
        if self._selector is not None:
            self._poller.register(self._selector_descriptor, 0)
            self._selector.close()
            self._selector = None
            self._selected.clear()

    def _select(self, source: Pollable, events: int) -> None:
        if self._selector is None:
            self._selector = selectors.DefaultSelector()
            self._selector_descriptor = self._selector.fileno()  # type: ignore[attr-defined,unused-ignore]
            self._poller.register(self._selector_descriptor, POLLIN)
        mask = to_selector_mask(events)
        if source in self._selected:
            self._selector.modify(self._selected[source], mask, source)
            return
        descriptor = source if isinstance(source, int) else source.fileno()
        self._selector.register(descriptor, mask, source)
        self._selected[source] = descriptor
        if not isinstance(source, int):
            self.used.add(source)
