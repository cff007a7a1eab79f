"""Lets other threads and signal handlers interrupt a poll."""

import io
import os
import socket
import sys
import threading
from collections.abc import Callable

ONE = (1).to_bytes(8, sys.byteorder)


class Wakeup:
    """`descriptor` is readable from `ring` until `answer`. It is an eventfd where there is one, else a socket."""

    def __init__(self) -> None:
        self._ends: tuple[io.FileIO | socket.socket, ...]
        self._read: Callable[[int], object]
        self._write: Callable[[bytes], object]
        if sys.platform == "linux" and hasattr(os, "eventfd"):
            counter = io.FileIO(os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC), "r+")
            self._ends, self._read, self._write = (counter,), counter.read, counter.write
        else:
            receiver, sender = socket.socketpair()
            receiver.setblocking(False)
            sender.setblocking(False)
            self._ends, self._read, self._write = (sender, receiver), receiver.recv, sender.send
        self.descriptor = self._ends[-1].fileno()
        self._is_rung = self._is_closed = False
        self._lock = threading.RLock()
        """Keeps a late `ring` from writing to a file that has reused the descriptor."""

    def ring(self) -> None:
        if not self._is_rung:
            self._is_rung = True
            with self._lock:
                if not self._is_closed:
                    self._write(ONE)

    def answer(self) -> None:
        """Call this when `descriptor` is readable, and look for work afterwards."""
        # In the other order, a concurrent ring would be consumed with its flag left set, muting all later ones.
        try:  # noqa: SIM105 - `suppress` is measurable in a call's round trip
            self._read(256)
        except BlockingIOError:
            pass
        self._is_rung = False

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
        for end in self._ends:
            end.close()
