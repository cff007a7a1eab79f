"""Whole searches of generated kernels on a GPU, through `zlb.Grid`: here or on a peer, and with faulty devices.

These searches are so short that the CPU would end them while the GPU's code compiles. So the CPU is kept waiting for as
long as a device may still help. Everything else is as a user has it.
"""

import logging
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import takewhile
from pathlib import Path
from random import Random
from unittest.mock import patch

import zlb
from tests.modes.kernels.player import load_puzzle, try_call
from tests.modes.kernels.whole_searcher import is_ranking
from tests.modes.kernels.whole_searches import RANKED, WholeSearch
from zlb.core.work import Searched
from zlb.protocols.search.worker.device_fit import FitPhase
from zlb.protocols.search.worker.device_slots import DeviceSlots
from zlb.sent import kernel_calls

INTEGERS = 400
TIMEOUT_S = 120


@dataclass
class Watch:
    """What the search's worker has seen of its devices."""

    searched: int = 0
    has_lost_device: bool = False


@contextmanager
def preferring_gpus() -> Iterator[Watch]:
    watch = Watch()
    needs_cpu, judge_run = DeviceSlots.needs_cpu, DeviceSlots.judge_run

    def waits(slots, kernel, job, cpu_power):
        if job is None:
            return True
        watch.has_lost_device |= not all(life.is_usable for life in slots.lives.values())
        is_unfit = any(fit.phase is FitPhase.UNFIT for fit in job.device_fits.values())
        is_shared = slots.config.uses_cpu and watch.searched > 0 and needs_cpu(slots, kernel, job, cpu_power)
        return watch.has_lost_device or is_unfit or is_shared

    def count(slots, now, name, job, outcome, *cpu):
        watch.searched += isinstance(outcome, Searched)
        judge_run(slots, now, name, job, outcome, *cpu)

    with (
        patch.object(DeviceSlots, "needs_cpu", waits),
        patch.object(DeviceSlots, "judge_run", count),
        patch.object(kernel_calls, "GPUS_AFTER_NS", 0),
    ):
        yield watch


@contextmanager
def lending_peer() -> Iterator[str]:
    """Yield the endpoint of a peer that lends this machine's first GPU."""
    command = [sys.executable, "-P", "-m", "zlb", "peer", "--slots=2", "--listen=tcp://127.0.0.1:*"]
    variables = {"CUDA_VISIBLE_DEVICES": "0"} | os.environ
    with subprocess.Popen(command, env=variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as peer:
        try:
            yield re.findall(r"listening on ([^\s,]+)", peer.stdout.readline().decode())[0]
        finally:
            peer.terminate()


@contextmanager
def collecting_warnings() -> Iterator[list[str]]:
    lines = []
    with patch.object(logging.getLogger("zlb"), "handlers", [handler := logging.Handler(logging.WARNING)]):
        handler.emit = lambda record: lines.append(record.getMessage())
        yield lines


def play_whole(seed: int, folder: Path, is_faulty: bool) -> dict:
    """Return what `gpus.play` does."""
    rng = Random(seed)
    drawn = WholeSearch(seed, is_long=False).kernel
    puzzle = load_puzzle(drawn, folder)
    check = puzzle.checker(drawn.params)
    call = partial(puzzle.function, **drawn.params)
    start, _ = rng.choice(drawn.spans)
    results = ((n, try_call(check, n)) for n in range(start, min(start + INTEGERS, 2**63)))
    valid = dict(takewhile(lambda pair: not isinstance(pair[1], type), results))
    hits = [(n, digest) for n, digest in valid.items() if digest is not None]
    numbers = range(start, start + max(len(valid), 1))
    until = rng.choice(["all", "all", "lowest", 3, *RANKED]) if valid else "all"
    if until in RANKED and any(call(n) != int(call(n)) for n, _ in hits):
        until = "all"
    hash_on = rng.choice(["gpu", "all", None])

    def search(*endpoints: str) -> list[tuple[int, bytes]]:
        with zlb.Grid(*endpoints, project=False) as grid:
            searching = grid.options(timeout=TIMEOUT_S)
            job = searching.search(puzzle, numbers, until=until, hash_on=hash_on, **drawn.params)
            return list(job) if until in RANKED else sorted(job)

    with preferring_gpus() as watch, collecting_warnings() as said:
        if hash_on:
            found = try_call(search)
        else:
            with lending_peer() as endpoint:
                found = try_call(search, endpoint)
    if not valid:
        is_right = found is zlb.JobFailed
    elif until in RANKED:
        is_right = isinstance(found, list) and is_ranking(until, found, hits)
    elif until == 3:
        is_right = isinstance(found, list) and set(found) <= set(hits) and len(found) == min(3, len(hits))
    else:
        is_right = found == (hits[:1] if until == "lowest" else hits)
    fault = "" if is_right else f"with until={until!r} and hash_on={hash_on!r}, it has {found!r:.200}: {said}"
    if watch.has_lost_device and not is_faulty:
        fault = f"the device has failed: {said}"
    where = "on a GPU" if watch.searched else "on the CPU"
    return {"fault": fault, "warnings": [] if fault else [f"a whole search {where}"], "left": 0}
