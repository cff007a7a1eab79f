"""Reads single keys from the terminal, for full-screen displays."""

import os
import select
import sys
import time
from contextlib import suppress
from typing import Any


class Keyboard:
    """Between `start` and `stop`, keys need no Enter and are not echoed. Without a terminal there are none."""

    def __init__(self) -> None:
        self._saved: list[Any] | None = None

    def start(self) -> None:
        if sys.platform != "win32":
            import termios
            import tty

            # A background process would be stopped for touching the terminal.
            with suppress(OSError, termios.error):
                if os.tcgetpgrp(0) == os.getpgrp():
                    self._saved = termios.tcgetattr(0)
                    tty.setcbreak(0)

    def stop(self) -> None:
        saved, self._saved = self._saved, None
        if sys.platform != "win32" and saved is not None:
            import termios

            with suppress(termios.error):  # the terminal has been closed
                termios.tcsetattr(0, termios.TCSAFLUSH, saved)

    def read(self, timeout_s: float) -> bytes:
        """Return what is typed within that time."""
        if sys.platform == "win32":
            import msvcrt

            if msvcrt.kbhit():
                return msvcrt.getch()
        elif self._saved is not None:
            if not select.select([0], [], [], timeout_s)[0]:
                return b""
            with suppress(OSError):  # the terminal has been closed
                if typed := os.read(0, 64):
                    return typed
        time.sleep(timeout_s)
        return b""
