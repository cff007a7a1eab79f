"""Rivals of a grid: the same integers in the same subjobs, on processes of `concurrent.futures`, joblib, Dask and Ray.

Each runs with its defaults, one thread a process, all subjobs handed over at once. Only those that are installed run.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import cache
from importlib.util import find_spec
from typing import Any

from local_ray import start_ray

from support import grids

Span = tuple[int, int]
RunAll = Callable[[Sequence[Span]], object]
"""Searches all spans, and returns when that is done."""


def search(span: Span) -> int:
    """Search one span in a worker process; returns how many hits there are."""
    prepared, flag = _prepared()
    return len(prepared.search(*span, flag, 1).hits)


@cache
def _prepared() -> tuple[Any, Any]:
    """The search, made once in each process, which is as nice as a slot from then on."""
    import numpy as np

    from zlb.drivers.lending import NICE_DEFAULT
    from zlb.drivers.system.priorities import lower_thread_priority
    from zlb.kernels import load_kernel

    lower_thread_priority(NICE_DEFAULT)
    return load_kernel(grids.KERNEL).prepare(grids.PARAMS), np.zeros(1, np.uint8)


@contextmanager
def _processes(workers: int) -> Iterator[RunAll]:
    from concurrent.futures import ProcessPoolExecutor
    from multiprocessing import get_context

    with ProcessPoolExecutor(workers, get_context("spawn")) as pool:
        yield lambda spans: list(pool.map(search, spans))


@contextmanager
def _joblib(workers: int) -> Iterator[RunAll]:
    from joblib import Parallel, delayed

    with Parallel(n_jobs=workers) as parallel:
        yield lambda spans: parallel(delayed(search)(span) for span in spans)


@contextmanager
def _dask(workers: int) -> Iterator[RunAll]:
    from distributed import Client

    with Client(n_workers=workers, threads_per_worker=1, dashboard_address=None, host="127.0.0.1") as client:
        yield lambda spans: client.gather(client.map(search, spans, pure=False))


@contextmanager
def _ray(workers: int) -> Iterator[RunAll]:
    with start_ray(workers) as ray:
        remote = ray.remote(search)
        yield lambda spans: ray.get([remote.remote(span) for span in spans])


POOLS: dict[str, tuple[str, Callable[[int], AbstractContextManager[RunAll]]]] = {
    "ProcessPoolExecutor": ("concurrent.futures", _processes),
    "joblib": ("joblib", _joblib),
    "Dask": ("distributed", _dask),
    "Ray": ("ray", _ray),
}
"""By name: the module that must be there, and what starts so many workers."""


def installed() -> list[str]:
    """The rivals that can be imported here."""
    return [name for name, (module, _) in POOLS.items() if find_spec(module)]
