"""The part of `serving.py` in which clients offer more requests than the replicas can serve."""

import itertools
import multiprocessing
import random
import time
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import zlb
from support.request_servers import running_peers

CLIENTS, REPLICAS, OVERLOAD = 4, 2, 3
RUN_S, QUEUE_TIMEOUT_S = 0.05, 0.5
CAPACITY = REPLICAS / RUN_S
"""Requests per second, if zlb itself took no time."""


class Attempt(NamedTuple):
    """A request. Its times count from the start of the overload; all processes share the monotonic clock."""

    name: str
    sent_at: float
    started_at: float | None
    """None if it was refused."""


def _play_client(where: str, log: Path, barrier: Any, seconds: float, client: int) -> list[Attempt]:
    count = max(2, round(seconds * OVERLOAD * CAPACITY / CLIENTS))
    arrivals = sorted(random.uniform(0, seconds) for _ in range(count))
    with zlb.Grid(where) as grid:
        grid.options(balance=True).submit("echo", 0).result()
        serving = grid.options(balance=True, queue_timeout=QUEUE_TIMEOUT_S)
        barrier.wait()
        began = time.monotonic()
        sent = []
        for number, at in enumerate(arrivals):
            time.sleep(max(0, began + at - time.monotonic()))
            name = f"{client}-{number}"
            sent_at = time.monotonic() - began
            sent.append((name, sent_at, serving.submit("note_start", str(log), name, RUN_S)))
        attempts = []
        for name, sent_at, future in sent:
            is_refused = isinstance(future.exception(), zlb.Refused)
            attempts.append(Attempt(name, sent_at, None if is_refused else future.result() - began))
        time.sleep(QUEUE_TIMEOUT_S)  # leaving would remove a refused request that is still queued
    return attempts


def measure_overload(seconds: float) -> dict[str, float]:
    """Arrivals are Poisson. Only requests that have started while the load lasts count towards the answers."""
    log = Path("starts").absolute()
    spawn = multiprocessing.get_context("spawn")
    with (
        running_peers([()] * REPLICAS) as where,
        spawn.Manager() as manager,
        ProcessPoolExecutor(CLIENTS, spawn) as clients,
    ):
        play = partial(_play_client, where, log, manager.Barrier(CLIENTS), seconds)
        attempts = list(itertools.chain.from_iterable(clients.map(play, range(CLIENTS))))
    answered = [(one.sent_at, one.started_at) for one in attempts if one.started_at is not None]
    refused = {one.name for one in attempts if one.started_at is None}
    in_time = sum(started_at <= seconds for _, started_at in answered)
    return {
        "overload: answers, of the capacity": in_time / (CAPACITY * seconds),
        "overload: longest wait of an answered request, s": max(start - sent for sent, start in answered),
        "overload: refused requests": len(refused),
        "overload: refused requests that have run": len(refused.intersection(log.read_text().split())),
    }
