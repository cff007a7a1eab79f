"""Tells whether monkey patching has replaced the program's threads by greenlets.

All of zlb's threads then share one real thread with the program, so none may wait in C. gevent patches the waits of the
standard library, and `bus/green_poller.py` replaces ZeroMQ's. A program may also patch after it has imported zlb, so
look up `queue.SimpleQueue` and `select.poll` on use instead of importing them by name.
"""

from __future__ import annotations

import _thread
import sys
import threading
from collections.abc import Callable
from types import ModuleType
from typing import Any


def has_gevent_threads() -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


def find_unpatched(module: ModuleType, name: str) -> Any:
    """Return an attribute of a standard module, even if gevent has replaced or removed it."""
    if monkey := sys.modules.get("gevent.monkey"):
        return monkey.get_original(module.__name__, name)
    return getattr(module, name)


def start_real_thread(target: Callable[[], None], name: str) -> None:
    """Start a daemon thread that may wait in C. It must use no locks, because those belong to the greenlets."""
    if has_gevent_threads():
        find_unpatched(_thread, "start_new_thread")(target, ())
    else:
        threading.Thread(target=target, name=name, daemon=True).start()


def refuse_eventlet() -> None:
    """Raise `RuntimeError` under eventlet, which removes `select.poll` without a replacement."""
    patcher = sys.modules.get("eventlet.patcher")
    if patcher is not None and patcher.is_monkey_patched("thread"):
        raise RuntimeError("zlb does not work with eventlet's monkey patching: use gevent or real threads")
