"""Lends ZeroMQ contexts to buses that bring none.

Buses cannot share one, because a context has a single handler of handshakes. Nor can a bus end its context without
waiting for its last messages. So a context is used again by the next bus, and lasts as long as the process.
"""

import os

import zmq

Context = zmq.Context[zmq.Socket[bytes]]

_made: list[Context] = []
"""Keeps them from the garbage collector, which would end them."""
_idle: dict[int, list[Context]] = {}
"""By process id: a forked child cannot use its parent's."""


def borrow_context() -> Context:
    """Return a context that no other bus uses. For any thread."""
    try:
        return _idle[os.getpid()].pop()
    except LookupError:
        context = Context()
        _made.append(context)
        return context


def return_context(context: Context) -> None:
    _idle.setdefault(os.getpid(), []).append(context)
