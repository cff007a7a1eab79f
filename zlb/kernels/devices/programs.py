"""Compiles a device's programs, if possible before they are needed.

A compiler takes up to seconds for a loop, in which a GPU could have tested 10^11 integers. So the main thread names the
loops that it will probably want, and a few threads compile them while it feeds the device. The compilers release the
interpreter lock.
"""

import logging
import os
import time
from concurrent.futures import Future, ThreadPoolExecutor

from zlb.kernels.devices.interface import Device, Program

log = logging.getLogger(__name__)

PROGRAMS_MAX = 128
THREADS_MAX = 6
"""A decimal range from 0 has about as many lengths that are wanted at once."""


class Programs[Code]:
    """The compiled programs of a device. Only the main thread may call it."""

    def __init__(self, device: Device[Code]) -> None:
        self._device = device
        self._threads = ThreadPoolExecutor(min(THREADS_MAX, os.process_cpu_count() or 1), "compiler")
        self._codes: dict[Program, Future[Code]] = {}
        """The one that was last used is last. A compiler's error waits here until its program is needed."""

    def request(self, program: Program) -> bool:
        """Begin to compile a program, unless that was done. Return whether `get` would return at once."""
        future = self._codes.pop(program, None) or self._threads.submit(self._compile, program)
        self._codes[program] = future
        if len(self._codes) > PROGRAMS_MAX:
            self._codes.pop(next(iter(self._codes))).cancel()
        return future.done()

    def get(self, program: Program) -> Code:
        """Return the code of a program. If no thread has begun with it, compile it here, before those that wait."""
        self.request(program)
        if self._codes[program].cancel():
            self._codes[program] = Future()
            self._codes[program].set_result(self._compile(program))
        return self._codes[program].result()

    def _compile(self, program: Program) -> Code:
        started = time.monotonic()
        code = self._device.compile(program)
        log.debug("compiled a loop for %s in %.1f s", program.name, time.monotonic() - started)
        return code
