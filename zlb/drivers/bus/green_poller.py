"""Waits for ZeroMQ sockets without blocking the other greenlets of a program that uses gevent."""

import selectors
import time
from importlib import import_module
from typing import Any

import zmq

from zlb.green_threads import has_gevent_threads


def make_poller() -> zmq.Poller:
    return _GreenPoller() if has_gevent_threads() else zmq.Poller()


def to_selector_mask(events: int) -> int:
    """Translate ZeroMQ's poll events."""
    reading = selectors.EVENT_READ if events & zmq.POLLIN else 0
    writing = selectors.EVENT_WRITE if events & zmq.POLLOUT else 0
    return reading | writing


class _GreenPoller(zmq.Poller):
    """A socket's descriptor only signals that its state may have changed, so ZeroMQ is asked before each wait."""

    def poll(self, timeout: int | None = None) -> list[tuple[Any, int]]:
        deadline = None if timeout is None else time.monotonic() + timeout / 1000
        import_module("gevent").sleep(0)  # a busy loop must let the other greenlets run too
        while not (ready := super().poll(0)):
            left_s = None if deadline is None else deadline - time.monotonic()
            if left_s is not None and left_s <= 0:
                break
            self._wait(left_s)
        return ready

    def _wait(self, timeout_s: float | None) -> None:
        with import_module("gevent.selectors").GeventSelector() as selector:
            for source, events in self.sockets:
                mask = selectors.EVENT_READ if isinstance(source, zmq.Socket) else to_selector_mask(events)
                selector.register(source, mask)
            selector.select(timeout_s)
