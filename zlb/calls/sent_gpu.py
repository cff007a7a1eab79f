"""The searches of a worker process that has reserved a GPU. The driver runs in a child, as in a local search."""

from collections import OrderedDict
from collections.abc import Callable, Mapping
from functools import cache

from msgspec import Struct

from zlb.core.errors import ZlbError
from zlb.core.limits import SECOND
from zlb.core.work import DeviceDeclined, DeviceLost, Searched
from zlb.drivers.devices.choice import choose_devices
from zlb.drivers.devices.kernel_search import DeviceKernelSearch
from zlb.drivers.devices.on_demand import OnDemandDevice
from zlb.drivers.devices.process import describe_loss
from zlb.drivers.devices.rate_notes import write_note
from zlb.kernels.copies.kernel_copy import LoadedCopy
from zlb.kernels.interface import Bar

SEARCHES_MAX = 4


class GpuReport(Struct, omit_defaults=True):
    """The outcome of one slice. It has one of its fields."""

    searched: Searched | None = None
    declined: DeviceDeclined | None = None
    lost: DeviceLost | None = None
    obstacle: str = ""
    """Why this machine cannot use its GPU for the search, although another might."""


_searches: OrderedDict[str, tuple[DeviceKernelSearch, LoadedCopy]] = OrderedDict()
"""By `SentKernel.key`, the latest last."""


def search_slice(
    key: str,
    load: Callable[[], LoadedCopy],
    params: Mapping[str, object],
    integers: range,
    stop_flag: bytearray,
    hits_max: int,
    bar: Bar | None,
) -> GpuReport:
    """See `DeviceKernelSearch.search`. `load` is called for the first slice of a search."""
    try:
        device = _open_device()
    except ZlbError as error:
        return GpuReport(obstacle=str(error))
    if key not in _searches:
        loaded = load()
        _searches[key] = DeviceKernelSearch(loaded.kernel, params, device), loaded
    _searches.move_to_end(key)
    if len(_searches) > SEARCHES_MAX:
        _searches.popitem(last=False)
    search, loaded = _searches[key]
    outcome = search.search(integers.start, integers.stop, stop_flag, hits_max, bar)
    loaded.guard.check()
    if isinstance(outcome, DeviceLost):
        device.release()  # the submitter decides whether there is another attempt
        write_note(device.info.model, "failed", loaded.kernel.name, 0.0)
        return GpuReport(lost=outcome._replace(detail=describe_loss(device.info, outcome)))
    if isinstance(outcome, DeviceDeclined):
        return GpuReport(declined=outcome)
    if outcome.busy_ns:
        per_s = (outcome.stopped_at - integers.start) * SECOND / outcome.busy_ns
        write_note(device.info.model, "hashing", loaded.kernel.name, per_s)
    return GpuReport(searched=outcome._replace(hits=tuple(outcome.hits)))


@cache
def _open_device() -> OnDemandDevice:
    """The worker sees only the GPU that it has reserved. The submitter warns of failures, with the peer's name."""
    info = choose_devices(["gpu"]).devices[0]
    return OnDemandDevice(info, lambda run_id, outcome: None, nice=0, warns=False)
