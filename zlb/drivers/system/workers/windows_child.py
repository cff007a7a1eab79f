"""The worker's side on Windows. `windows_parent.py` explains the pipes."""

import _winapi
import msvcrt
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache
from types import FrameType

from zlb.drivers.system.workers import READ_BYTES, TICKET_BYTES

assert sys.platform == "win32"

OUTPUT_POLL_S = 0.05


class WindowsLink:
    """`arguments` are the pool's pid and its handles. They are copied, as a launcher may stand between us."""

    def __init__(self, arguments: Sequence[str]) -> None:
        pid, *handles = map(int, arguments)
        pool, we = _winapi.OpenProcess(_winapi.PROCESS_DUP_HANDLE, False, pid), _winapi.GetCurrentProcess()
        requests, self._bell, self._tickets, self._interrupts, self._replies, *self._output = (
            _winapi.DuplicateHandle(pool, handle, we, 0, False, _winapi.DUPLICATE_SAME_ACCESS)
            for handle in handles
        )
        _winapi.CloseHandle(pool)
        self.read = os.fdopen(msvcrt.open_osfhandle(requests, os.O_NOINHERIT), "rb", 1 << 16).read
        self._claimed = 0

    def write(self, data: bytes | memoryview) -> None:
        for start in range(0, len(data), READ_BYTES):  # ring before the pipe is full
            _winapi.WriteFile(self._replies, data[start : start + READ_BYTES])
            _winapi.WriteFile(self._bell, b"\0")

    def claim_ticket(self) -> int:
        """Return the next ticket, or 0 if the pool has taken all back."""
        self._claimed = int.from_bytes(read_available(self._tickets, TICKET_BYTES))
        return self._claimed

    def wait_until_output_is_read(self) -> None:
        """Ensure that the pool sees a batch's output before its results."""
        began = time.perf_counter()
        while any(map(count_available, self._output)):
            _winapi.WriteFile(self._bell, b"\0")
            time.sleep(min(time.perf_counter() - began, OUTPUT_POLL_S))

    def handle_interrupts(self, handler: Callable[[int, FrameType | None], None]) -> None:
        signal.signal(signal.SIGINT, handler)
        threading.Thread(target=self._relay_interrupts, name="zlb-interrupts", daemon=True).start()

    def _relay_interrupts(self) -> None:
        with suppress(BrokenPipeError):
            while True:
                last_issued = int.from_bytes(_winapi.ReadFile(self._interrupts, TICKET_BYTES)[0])
                if self._claimed <= last_issued:  # this thread may be late, and must not hit the next batch
                    signal.raise_signal(signal.SIGINT)


def count_available(pipe: int) -> int:
    return _winapi.PeekNamedPipe(pipe)[-2]


def read_available(pipe: int, count: int) -> bytes:
    """Read from a pipe in PIPE_NOWAIT mode."""
    try:
        return _winapi.ReadFile(pipe, count)[0]
    except BrokenPipeError:  # Python's name for ERROR_NO_DATA, too
        return b""


@cache
def identify_machine() -> str:
    """Return a text that is equal in processes of the same user and host."""
    from zlb.drivers.system.windows_acl import current_user

    return f"{os.environ.get('COMPUTERNAME')} {current_user()}"
