"""The users' kernels that a device's process has compiled, or is compiling."""

import pickle
from collections import OrderedDict
from concurrent.futures import Future, ThreadPoolExecutor

from zlb.kernels import KernelError
from zlb.kernels.functions.gpu.launches import KernelLoop, KernelRun
from zlb.kernels.functions.gpu.orders import RangeAnswer, RangeOrder
from zlb.kernels.functions.loop_choice import describe_failure
from zlb.kernels.targets.target import Target

LOOPS_MAX = 16


class KernelLoops:
    """For the main thread. One further thread compiles, as LLVM serves only one at a time."""

    def __init__(self, target: Target, items_wanted: int) -> None:
        self._target = target
        self._items_wanted = items_wanted
        self._compiler = ThreadPoolExecutor(1, "kernel-compiler")
        self._loops: OrderedDict[str, Future[KernelLoop]] = OrderedDict()
        """By their keys. The one that was last used is last."""

    def make_run(self, order: RangeOrder) -> KernelRun | RangeAnswer:
        """Return the answer if the order cannot run yet. Raise `KernelError` with what cannot be compiled."""
        if order.key not in self._loops:
            if not order.translation:
                return RangeAnswer("unknown")
            self._loops[order.key] = self._compiler.submit(self._compile, order.translation)
            if len(self._loops) > LOOPS_MAX:
                self._loops.popitem(last=False)[1].cancel()
        self._loops.move_to_end(order.key)
        loop = self._loops[order.key]
        if not loop.done():
            return RangeAnswer("compiling")
        if error := loop.exception():
            raise KernelError(describe_failure(error)) from error
        return KernelRun(loop.result(), order.start, order.stop, order.hits_max, order.floor)

    def _compile(self, translation: bytes) -> KernelLoop:
        """The parent has made the pickle, which has none of the user's classes."""
        return KernelLoop(pickle.loads(translation), self._target, self._items_wanted)
