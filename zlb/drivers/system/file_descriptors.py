"""Raises the limit of open files to what the system allows, and keeps some descriptors free for this process itself.

libzmq accepts every connection. Without a free descriptor (EMFILE) a TCP listener retries in a busy loop, and an `ipc`
listener aborts the process (4.3.5). So incoming connections that take one of the last descriptors are closed.
"""

import errno
import logging
import os
import socket
import sys
import threading
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from itertools import takewhile

from zlb.core import endpoints
from zlb.core.ids import Endpoint
from zlb.core.limits import DESCRIPTORS_MAX, DESCRIPTORS_RESERVED

log = logging.getLogger(__name__)

CHECK_S, CHECK_BUSY_S = 1.0, 0.01
"""Time between two checks, which take a microsecond. The second holds while connections are being closed."""


def raise_limit() -> None:
    """Let this process open as many files as the system allows, up to `DESCRIPTORS_MAX`."""
    if sys.platform == "win32":  # sockets are not limited per process
        return
    import resource

    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = DESCRIPTORS_MAX if hard == resource.RLIM_INFINITY else min(hard, DESCRIPTORS_MAX)
    while soft != resource.RLIM_INFINITY and soft < wanted:
        with suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
            return
        wanted //= 2  # macOS refuses more than kern.maxfilesperproc, whatever the hard limit


def read_limit() -> int:
    """Return how many files this process may open now."""
    if sys.platform == "win32":
        return DESCRIPTORS_MAX
    import resource

    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return DESCRIPTORS_MAX if soft == resource.RLIM_INFINITY else soft


class DescriptorShare:
    """Keeps the connections that zlb dials from using up the descriptors of the program that has imported it.

    They may take a quarter of the soft limit. For more, it is raised by as many as they take. Where the hard limit
    forbids that, they get half of it, and the user is told.
    """

    def __init__(self) -> None:
        self._lock = threading.RLock()  # the garbage collector may close a bus during `acquire`
        self._held = self._raised_by = 0
        self._has_warned = False

    @contextmanager
    def acquire(self, count: int) -> Iterator[None]:
        """Account for descriptors that the block opens, unless it fails. Raises `OSError` if there is no room."""
        with self._lock:
            self._make_room(self._held + count)
            yield
            self._held += count

    def release(self, count: int) -> None:
        with self._lock:
            self._held -= count

    def _make_room(self, wanted: int) -> None:
        limit = read_limit()
        missing = wanted - self._raised_by - (limit - self._raised_by) // 4
        if missing <= 0 or sys.platform == "win32":
            return
        import resource

        with suppress(OSError, ValueError):  # beyond the hard limit
            hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
            resource.setrlimit(resource.RLIMIT_NOFILE, (limit + missing, hard))
            self._raised_by += missing
            return
        if wanted <= max(limit // 2, self._raised_by):
            return
        if not self._has_warned:
            self._has_warned = True
            log.warning("some peers are not used, because only %d files may be open: raise ulimit -n", limit)
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))


LINK_DESCRIPTORS = DescriptorShare()
"""The one account of this process."""


class ConnectionLimiter:
    """While entered, closes incoming connections of `listeners` that take one of the last file descriptors."""

    def __init__(self, listeners: Collection[Endpoint]) -> None:
        parts = [endpoints.parse(one) for one in listeners]
        self._listening = {int(one.port) if one.port else one.address for one in parts}
        """Ports and paths."""
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._work, name="connection-limiter", daemon=True)

    def __enter__(self) -> None:
        self._thread.start()

    def __exit__(self, *error: object) -> None:
        self._ended.set()
        self._thread.join()

    def _work(self) -> None:
        if sys.platform == "win32":
            return
        import resource

        has_warned, wait_s = False, CHECK_S
        while not self._ended.wait(wait_s):
            limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
            reserved = range(limit - min(DESCRIPTORS_RESERVED, limit // 4), limit)
            # The system hands out the lowest free number, so these are used up from the first on.
            closed = sum(map(self._close_if_incoming, takewhile(_is_open, reserved)))
            wait_s = CHECK_BUSY_S if closed else CHECK_S
            if closed and not has_warned:
                has_warned = True
                log.warning("limit of %d open files reached: refusing connections; see ulimit -n", limit)

    def _close_if_incoming(self, descriptor: int) -> bool:
        """Shut down the connection with that descriptor if a listener accepted it; libzmq then closes it."""
        try:
            connection = socket.socket(fileno=descriptor)
        except OSError:  # a file, or closed meanwhile
            return False
        try:
            name = connection.getsockname()
            if (name if isinstance(name, str) else name[1]) not in self._listening:
                return False
            connection.shutdown(socket.SHUT_RDWR)
        except OSError:  # the other side has just closed it
            return False
        finally:
            connection.detach()
        return True


def _is_open(descriptor: int) -> bool:
    try:
        os.get_inheritable(descriptor)
    except OSError:
        return False
    return True
