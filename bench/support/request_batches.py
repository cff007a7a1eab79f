"""The parts of `serving.py` that measure batches, with two one-thread replicas of an expert."""

import asyncio
import multiprocessing
import os
import statistics
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from functools import partial
from importlib.util import find_spec
from typing import Any
from unittest.mock import patch

import numpy as np

import zlb
from support import common, expert
from support.ray_expert import running_ray_serve
from support.request_servers import running_peers

HAS_RAY_SERVE = all(map(find_spec, ("ray", "fastapi", "opencensus")))
REPLICAS, IN_FLIGHT = 2, 64
ONE_THREAD = {"OMP_NUM_THREADS": "1", "OPENBLAS_NUM_THREADS": "1"}
ROWS = np.random.default_rng(1).standard_normal((IN_FLIGHT, expert.WIDTH), np.float32)
Send = Callable[[np.ndarray], Awaitable[Any]]


@contextmanager
def _serve_with_zlb() -> Iterator[zlb.Grid]:
    options = [["--tasks=support.expert_work"]] * REPLICAS
    with patch.dict(os.environ, ONE_THREAD), running_peers(options) as where, zlb.Grid(where) as grid:
        yield grid.options(balance=True)


def measure_batches(seconds: float) -> dict[str, float]:
    with _serve_with_zlb() as serving:
        rate = _measure_rate(partial(serving.submit, "predict"), seconds)
        single_rate = _measure_rate(partial(serving.submit, "predict_singly"), seconds)
    figures = {"MLP requests/s: zlb": rate, "MLP requests/s: zlb without batch": single_rate}
    if HAS_RAY_SERVE:
        spawn = multiprocessing.get_context("spawn")
        with patch.dict(os.environ, ONE_THREAD), ProcessPoolExecutor(1, spawn) as client:
            rival_rate = client.submit(_measure_ray_serve, seconds).result()
        figures["MLP requests/s: Ray Serve"] = rival_rate
        figures["MLP requests/s, of Ray Serve's"] = rate / rival_rate
    return figures


def _measure_ray_serve(seconds: float) -> float:
    with running_ray_serve(REPLICAS, IN_FLIGHT) as send:
        return _measure_rate(send, seconds)


def _measure_rate(send: Send, seconds: float) -> float:
    """Return the answers per second with `IN_FLIGHT` callers, after a warm-up that checks the answers."""

    async def ask(row: np.ndarray) -> Any:
        return await send(row)

    async def keep_asking(row: np.ndarray, until: float) -> int:
        answers = 0
        while not answers or time.perf_counter() < until:
            await send(row)
            answers += 1
        return answers

    async def measure() -> float:
        answers = await asyncio.gather(*map(ask, ROWS))
        np.testing.assert_allclose(answers, expert.compute(list(ROWS)), atol=1e-3)
        for duration in (seconds / 3, seconds):  # the first only warms up
            began = time.perf_counter()
            counts = await asyncio.gather(*(keep_asking(row, began + duration) for row in ROWS))
        return sum(counts) / (time.perf_counter() - began)

    return asyncio.run(measure())


def measure_lone_request(seconds: float) -> dict[str, float]:
    """The two tasks alternate, so that a change of the machine's speed affects both."""
    times: dict[str, list[float]] = {"predict": [], "predict_singly": []}
    with _serve_with_zlb() as serving:

        def ask(task: str) -> None:
            serving.submit(task, ROWS[0]).result()

        goes_on = common.open_window(seconds)
        while goes_on(len(times["predict"])):
            for task, found in times.items():
                found.append(common.time_call(partial(ask, task)))
    batched, single = (1000 * statistics.median(found) for found in times.values())
    return {
        "lone request, ms: with batch": batched,
        "lone request, ms: without": single,
        "lone request, of its time without batch": batched / single,
    }
