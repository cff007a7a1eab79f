"""Ways to wait that suit the program's threads, whatever gevent has patched.

gevent patches each standard module separately, and possibly after the program has imported zlb. Only `threading`
decides how zlb's threads must wait:

* If it is patched, they are greenlets that share one real thread with the program, so none may wait in C. They need
  gevent's queues, pollers and sockets, even if the program has not asked for them. `drivers/bus/green_poller.py`
  replaces ZeroMQ's poller.
* If not, as after `import grequests`, they need the originals. gevent's queues, pollers and sockets belong to the
  thread that has made them, its `os.close` needs an event loop, and its `subprocess` works only in the main thread.

So code that can run in a user's program takes these things from here, each time that it needs one.
"""

import _thread
import os
import sys
import threading
import time
from collections.abc import Callable
from functools import cache
from importlib import import_module
from types import ModuleType, SimpleNamespace
from typing import IO, TYPE_CHECKING, Any

if TYPE_CHECKING:
    import socket
    from queue import SimpleQueue
    from subprocess import Popen

CHILD_POLL_S = 0.05


def _is_patched(module: str) -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched(module))


def has_gevent_threads() -> bool:
    return _is_patched("threading")


def find_unpatched(module: ModuleType, name: str) -> Any:
    """Return an attribute of a standard module, even if gevent has replaced or removed it."""
    if monkey := sys.modules.get("gevent.monkey"):
        return monkey.get_original(module.__name__, name)
    return getattr(module, name)


def make_queue() -> SimpleQueue[Any]:
    """Return an unbounded queue between threads."""
    if has_gevent_threads():
        return import_module("gevent.queue").Queue()  # type: ignore[no-any-return]
    return find_unpatched(import_module("queue"), "SimpleQueue")()  # type: ignore[no-any-return]


def make_poll() -> Any:
    """Return a `select.poll`, which Windows lacks."""
    if has_gevent_threads():
        return import_module("gevent.select").poll()
    return find_unpatched(import_module("select"), "poll")()


def sleep(seconds: float) -> None:
    """Like `time.sleep`, for a loop that waits for another thread."""
    if has_gevent_threads():
        import_module("gevent").sleep(seconds)
    else:
        time.sleep(seconds)


def close_descriptor(descriptor: int) -> None:
    """For pipes and directories, which gevent's `os.close` leaves to an event loop that a real thread never runs."""
    if has_gevent_threads():
        os.close(descriptor)
    else:
        find_unpatched(os, "close")(descriptor)


def adopt_socket(made: socket.socket) -> socket.socket:
    """Replace a socket by one on which any of zlb's threads may wait. It has no timeout."""
    if has_gevent_threads():
        kind = import_module("gevent.socket").socket
    else:
        kind = find_unpatched(import_module("socket"), "socket")
    adopted: socket.socket = kind(fileno=made.detach())
    adopted.settimeout(None)
    return adopted


def _has_blocking_children() -> bool:
    return has_gevent_threads() and not _is_patched("subprocess")


def adopt_pipe(pipe: IO[bytes]) -> IO[bytes]:
    """Return a child's unbuffered pipe in a form that lets other threads run. Closing that closes the pipe."""
    if _has_blocking_children():
        return import_module("gevent.fileobject").FileObjectPosix(pipe, pipe.mode, 0)  # type: ignore[no-any-return]
    return pipe


def wait_for_child(child: Popen[Any]) -> None:
    """gevent's own `subprocess` cannot be used unasked, because it would reap the program's other children too."""
    while _has_blocking_children() and child.poll() is None:
        sleep(CHILD_POLL_S)
    child.wait()


def find_subprocess() -> Any:
    """Return a module `subprocess` with which any thread can start a child.

    The standard one hangs once gevent has patched `os`: it reads a pipe to its end, but `os.close` has only asked the
    event loop to close the other side.
    """
    suits_greenlets = _is_patched("subprocess") and has_gevent_threads()
    if not suits_greenlets and (_is_patched("subprocess") or _is_patched("os")):
        return _load_unpatched_subprocess()
    return import_module("subprocess")


def find_popen() -> type[Popen[Any]]:
    return find_subprocess().Popen  # type: ignore[no-any-return]


@cache
def _load_unpatched_subprocess() -> ModuleType:
    """The original `Popen` is of no use, because gevent also removes what it calls. So this is a second import."""
    from importlib.util import module_from_spec

    patched = import_module("subprocess")
    spec: Any = patched.__spec__
    module = module_from_spec(spec)
    spec.loader.exec_module(module)
    originals = {name: find_unpatched(os, name) for name in list(vars(os))}
    vars(module)["os"] = SimpleNamespace(**originals)
    for name in "SubprocessError", "CalledProcessError", "TimeoutExpired":  # which callers catch
        vars(module)[name] = getattr(patched, name)
    return module


def start_real_thread(target: Callable[[], None], name: str) -> None:
    """Start a daemon thread that may wait in C. It must use no locks, because those belong to the greenlets."""
    if has_gevent_threads():
        find_unpatched(_thread, "start_new_thread")(target, ())
    else:
        threading.Thread(target=target, name=name, daemon=True).start()


def compute_aside[T](function: Callable[[], T]) -> T:
    """Call a function that computes for long, and let zlb's other threads run meanwhile. It must use no locks."""
    if not has_gevent_threads():
        return function()
    pending = [function]
    try:
        computing = import_module("gevent").get_hub().threadpool.spawn(lambda: [call() for call in pending])
    except RuntimeError:  # no thread can start at a limit of processes
        pending.clear()  # the pool keeps a refused task, and runs it if it ever gets a thread
        return function()
    return computing.get()[0]  # type: ignore[no-any-return]


def refuse_eventlet() -> None:
    """Raise `RuntimeError` under eventlet, which removes `select.poll` without a replacement."""
    patcher = sys.modules.get("eventlet.patcher")
    if patcher is not None and patcher.is_monkey_patched("thread"):
        raise RuntimeError("zlb does not work with eventlet's monkey patching: use gevent or real threads")
