"""A user's kernel on one device, as a worker's runs see it. Threads of a peer, a local search and calls share it."""

import threading
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, cast

from zlb.core.work import DeviceDeclined, DeviceLost, Hits, Searched, WorkFailed
from zlb.drivers.devices.on_demand import OnDemandDevice
from zlb.kernels.function_kernel import FunctionKernel
from zlb.kernels.functions.gpu.orders import RangeAnswer, RangeOrder
from zlb.kernels.functions.standard_modules import standard_imports
from zlb.kernels.functions.user_function import name_place
from zlb.kernels.interface import Bar, Kernel, score_result
from zlb.kernels.ranking import Improvements

if TYPE_CHECKING:
    from zlb.kernels.functions.gpu.search import GpuSearch

type KernelOutcome = Searched | DeviceDeclined | DeviceLost


class _Unanswered(Exception):
    """Carries the outcome of an order that has no answer through the search."""

    def __init__(self, outcome: DeviceDeclined | DeviceLost) -> None:
        self.outcome = outcome


class DeviceKernelSearch:
    """One search on one device. Several threads may use it."""

    def __init__(self, kernel: Kernel, params: Mapping[str, object], device: OnDemandDevice) -> None:
        self._kernel = kernel
        self._params = params
        self._device = device
        self._translating = threading.Lock()
        self._search: GpuSearch | None = None

    def search(
        self, start: int, stop: int, stop_flag: bytearray, hits_max: int, bar: Bar | None = None
    ) -> KernelOutcome:
        """Search the beginning of a range. An empty one only asks whether that could be done from `start` on.

        All calls have a `bar`, or none has. Raise the kernel's exception.
        """
        kernel, info = self._kernel, self._device.info
        if type(kernel) is not FunctionKernel:
            return DeviceDeclined(f"zlb cannot compile {kernel.name} for a GPU")
        if info.runtime != "cuda":
            place = name_place(*kernel.place)
            return DeviceDeclined(
                f"{place}: zlb cannot compile {kernel.name} for a GPU without CUDA, such as {info.name}"
            )
        if self._search is None:
            self._device.warm_up(stop_flag)
        with standard_imports():
            from zlb.kernels.functions.gpu.search import GpuSearch, NotReady, Unfit

        kernel = kernel.for_search(self._params)
        with self._translating:
            search = self._search = self._search or GpuSearch(
                kernel if bar is None else kernel.rank(), kernel.read(self._params), info.target, self._ask
            )
        try:
            if start == stop:
                search.prepare(start, stop_flag)
                return Searched(start, (), 0)
            if bar is not None:
                return _search_ranked(search, start, stop, stop_flag, hits_max, bar)
            found, busy_ns, hindrance = search.search(start, stop, stop_flag, hits_max)
        except NotReady:
            return DeviceDeclined()
        except Unfit as error:
            return DeviceDeclined(str(error))
        except _Unanswered as error:
            return error.outcome
        return Searched(found.stopped_at, Hits.of(found.hits), busy_ns, hindrance=hindrance)

    def _ask(self, order: RangeOrder, stop_flag: Any) -> RangeAnswer:
        match answer := self._device.ask(order, stop_flag):
            case None:
                raise _Unanswered(DeviceDeclined())
            case WorkFailed(why):
                place = name_place(*cast(FunctionKernel, self._kernel).place)
                raise _Unanswered(DeviceDeclined(f"{place}: zlb cannot compile {why} for a GPU"))
            case DeviceLost():
                raise _Unanswered(answer)
        return answer


def _search_ranked(
    search: GpuSearch, start: int, stop: int, stop_flag: bytearray, hits_max: int, bar: Bar
) -> Searched:
    """The floor does not rise within a run. That ends early if it has many hits, and the CPU then takes over."""
    found, busy_ns, hindrance = search.search(start, stop, stop_flag, hits_max, bar.floor)
    improvements = Improvements(bar, score_result)
    improvements.add(found.hits)
    return Searched(found.stopped_at, improvements.hits, busy_ns, hindrance=hindrance)
