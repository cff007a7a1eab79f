"""Standard streams: Windows consoles, encodings and closed pipes."""

import io
import os
import select
import sys
import time

ENABLE_PROCESSED_OUTPUT, ENABLE_VIRTUAL_TERMINAL_PROCESSING = 1, 4
PIPE_LOOK_S = 0.2


def prepare_output(stream: io.TextIOWrapper) -> io.TextIOWrapper:
    """Return the stream to use for stdout or stderr, so that Windows behaves like the other systems.

    Pipes and files get UTF-8 and LF. A console interprets colours, and moves to another descriptor: given 1 or 2,
    click calls WriteConsole itself, past any wrapper around the stream.
    """
    if sys.platform == "win32":
        import ctypes
        import msvcrt

        from zlb.drivers.system import win32

        handle, mode = msvcrt.get_osfhandle(stream.fileno()), ctypes.c_ulong()
        if win32.GetConsoleMode(handle, ctypes.byref(mode)):
            # A legacy console refuses, and rich then falls back to its older calls.
            win32.SetConsoleMode(
                handle, mode.value | ENABLE_PROCESSED_OUTPUT | ENABLE_VIRTUAL_TERMINAL_PROCESSING
            )
            return open(os.dup(stream.fileno()), "w", buffering=1, encoding="utf-8", closefd=False)
        stream.reconfigure(encoding=None if os.environ.get("PYTHONIOENCODING") else "utf-8", newline="\n")
    return stream


def take_stdin() -> int:
    """Move stdin to a private descriptor, which a thread may then block on, and leave the null device in its place.

    On Windows, loading a library such as NumPy inspects stdin, and hangs while another thread reads that pipe:
    https://github.com/numpy/numpy/issues/24290.
    """
    private = os.dup(0)
    with open(os.devnull, "rb") as null:
        os.dup2(null.fileno(), 0)
    return private


def write_unbuffered(descriptor: int, data: bytes) -> int:
    """Like `os.write`, which a Windows console would decode in its legacy code page instead of UTF-8."""
    if sys.platform == "win32" and os.isatty(descriptor):
        with open(descriptor, "wb", buffering=0, closefd=False) as console:
            return console.write(data)
    return os.write(descriptor, data)


def wait_for_closed_pipe(descriptor: int) -> bool:
    """Block until the reader has gone. Return False at once on Windows, where only the next write finds out."""
    if sys.platform == "win32":
        return False
    poller = select.poll()
    # Linux always reports errors. macOS watches a descriptor only if some event is requested.
    poller.register(descriptor, 0 if sys.platform == "linux" else select.POLLOUT)
    while poller.poll() == [(descriptor, select.POLLOUT)]:
        time.sleep(PIPE_LOOK_S)
    return True
