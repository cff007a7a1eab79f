"""Keeps a line at the bottom of the terminal while other output scrolls above it.

Every write to the terminal erases the line first, and draws it again once the output has reached the end of a line.
Meanwhile `sys.stdout` and `sys.stderr` are wrapped, so this includes the program's own `print`. rich's `Live` would
instead reformat that output and send it all to one stream. Only carriage returns and spaces are used for erasing,
and the cursor stays visible, so a killed program leaves a usable terminal.
"""

import os
import sys
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, AnyStr, TextIO

STREAM_ERRORS = OSError, ValueError, AttributeError
"""A stream is closed or None, so it has no reader."""


def is_terminal(file: Any) -> bool:
    with suppress(*STREAM_ERRORS):
        return bool(file.isatty())
    return False


class BarLine:
    def __init__(self) -> None:
        self.lock = threading.RLock()
        self._terminal: TextIO | None = None
        """None while there is no line."""
        self._text, self._width = "", 0
        self._is_drawn = self._is_mid_line = False
        self._wrappers: dict[int, _SharedStream] = {}
        """Never freed: `print` only borrows `sys.stdout`, and crashes if another thread frees that meanwhile."""

    def show(self, terminal: TextIO, text: str, width: int) -> None:
        """`text` may contain styles, and must cover exactly `width` columns."""
        with self.lock:
            if self._terminal is None:
                self._terminal, self._is_mid_line = terminal, False
                for name in ("stdout", "stderr"):
                    if is_terminal(file := getattr(sys, name)) and not isinstance(file, _SharedStream):
                        setattr(sys, name, self._wrappers.setdefault(id(file), _SharedStream(file)))
            self._text, self._width = text, width
            self._draw()

    def close(self) -> None:
        """Leave the line on the terminal as ordinary output."""
        with self.lock:
            self._send(f"\n{self._text}\n" if self._is_mid_line else "\n")
            self.forget()

    def forget(self) -> None:
        self._terminal, self._is_drawn = None, False
        for name in ("stdout", "stderr"):
            if isinstance(file := getattr(sys, name), _SharedStream):
                setattr(sys, name, file.wrapped)

    def write_above(self, write: Callable[[AnyStr], int], flush: Callable[[], None], data: AnyStr) -> int:
        with self.lock:
            if self._terminal is None or not data:
                return write(data)
            if self._is_drawn:
                self._is_drawn = False
                self._send(f"\r{' ' * self._width}\r")
            written = write(data)
            flush()
            self._is_mid_line = data[-1] not in ("\n", ord("\n"))
            self._draw()
            return written

    def _draw(self) -> None:
        if not self._is_mid_line:
            self._is_drawn = True
            self._send(f"\r{self._text}")

    def _send(self, text: str) -> None:
        if self._terminal is not None:
            with suppress(*STREAM_ERRORS):
                self._terminal.write(text)
                self._terminal.flush()


class _SharedStream:
    """A text or binary stream to the terminal that has the status line."""

    def __init__(self, wrapped: Any) -> None:
        self.wrapped = wrapped

    def write(self, data: AnyStr) -> int:
        return status_line.write_above(self.wrapped.write, self.wrapped.flush, data)

    def writelines(self, lines: Iterable[AnyStr]) -> None:
        for line in lines:
            self.write(line)

    def __getattr__(self, name: str) -> Any:
        value = getattr(object.__getattribute__(self, "wrapped"), name)
        return _SharedStream(value) if name == "buffer" else value


status_line = BarLine()


def _forget_in_child() -> None:
    status_line.lock = threading.RLock()  # a thread that the child lacks may have held it
    status_line.forget()


if sys.platform != "win32":
    os.register_at_fork(after_in_child=_forget_in_child)
