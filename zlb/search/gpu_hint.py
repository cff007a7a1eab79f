"""Tells the owner of a GPU that a long search on the CPU could use it."""

import logging
import threading

from zlb.core.events import Event, JobProgress, JobWarning
from zlb.core.limits import SECOND
from zlb.core.work import StopRule
from zlb.kernels.function_kernel import FunctionKernel
from zlb.search.request import SearchRequest

LONG_S = 60
RATE_KNOWN_NS = 3 * SECOND
"""Until then, compiling and the first short leases distort the rate."""


class GpuHint:
    """Watches the events of a search that runs on this machine's CPU only by default. It says one line at most."""

    def __init__(self, request: SearchRequest) -> None:
        self._request = request
        target = request.target
        is_local = not target.endpoints and target.engine is None
        self._is_due = (
            bool(target.gpu_option)
            and is_local
            and (request.hashes or isinstance(request.kernel, FunctionKernel))
        )

    def on_event(self, event: Event) -> None:
        if isinstance(event, JobWarning):  # such as that Python computes the kernel
            self._is_due = False
        if not (self._is_due and isinstance(event, JobProgress)):
            return
        if event.elapsed_ns >= RATE_KNOWN_NS and self._estimate_s(event) > LONG_S:
            self._is_due = False
            # The vendor's tool may take seconds, and this is the reactor's thread.
            threading.Thread(target=self._say_if_gpu, name="gpu-hint", daemon=True).start()

    def _estimate_s(self, progress: JobProgress) -> float:
        """Return how long the whole search will take on average; 0 if that is unknown."""
        if not progress.per_s:
            return 0.0
        request = self._request
        left: float = progress.size - progress.done
        if request.job.rule is not StopRule.ALL and request.tests_per_hit is not None:
            left = min(left, (request.job.hits_wanted - progress.hits) * request.tests_per_hit)
        total_s = progress.elapsed_ns / SECOND + left / progress.per_s
        if request.timeout_ns:
            return min(total_s, request.timeout_ns / SECOND)
        return total_s

    def _say_if_gpu(self) -> None:
        from zlb.drivers.system.gpus import find_gpus

        if find_gpus().names:
            text = "this search may take over a minute on the CPU; %s would also use this machine's GPU"
            logging.getLogger("zlb").warning(text, self._request.target.gpu_option)
