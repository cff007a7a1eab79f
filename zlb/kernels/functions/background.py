"""A thread that compiles while its search goes on, and that may outlive it."""

import atexit
import contextvars
import threading
from collections.abc import Callable

from llvmlite import binding

from zlb.kernels.targets import compile_cache


class Background(threading.Thread):
    """It starts at once. It has its caller's context, in which NumPy keeps its treatment of errors."""

    def __init__(self, step: Callable[[], None]) -> None:
        super().__init__(target=contextvars.copy_context().run, args=[step], name="compiler", daemon=True)
        self.start()


@atexit.register
def _keep_out_of_llvm() -> None:
    """The process would crash if it destroyed LLVM under such a thread. This waits only for brief work."""
    if any(isinstance(thread, Background) for thread in threading.enumerate()):
        compile_cache.await_compiler()
        binding.ffi.lib._lock.__enter__()
