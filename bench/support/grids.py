"""Grids on this machine for benchmarks: peers in this process or as processes, timed jobs, and the bare kernel."""

import itertools
import json
import random
import secrets
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

import numpy as np

from zlb.core.config import CoordinatorConfig, SubmitterConfig, WorkerConfig
from zlb.core.effects import Effect, Send
from zlb.core.events import Event, JobEnded
from zlb.core.ids import Address, Endpoint, JobId, NodeId
from zlb.core.limits import SECOND
from zlb.core.message import Message
from zlb.core.work import SearchJob, StopRule
from zlb.drivers.bus.bus import Bus
from zlb.drivers.kernel_threads import Workers
from zlb.drivers.lending import NICE_DEFAULT
from zlb.drivers.reactor import Reactor
from zlb.drivers.system.priorities import lower_thread_priority
from zlb.kernels import Search, load_kernel
from zlb.kernels.hashes.kernel import SHA256
from zlb.nodes.local_search import LocalSearch
from zlb.nodes.submitter import Submitter
from zlb.protocols.search.coordinator.coordinator import Coordinator
from zlb.protocols.search.coordinator.lease_server import NO_LINKS
from zlb.protocols.search.worker.worker import Worker, knows_any_kernel
from zlb.search.result_checker import make_oracle
from zlb.wire import values
from zlb.wire.messages import TaskReport, TaskRequest, TaskTransfer

KERNEL = "sha256"
PARAMS = {"difficulty": 64}
"""There is no hit, so every integer is searched."""
FIRST = 10**9
"""All integers have ten digits, so that every one costs the same."""
LEAST_WORK, HITS_MAX = 1 << 18, 100
BY_TIME = CoordinatorConfig()
"""Cuts a job into subjobs of about as many seconds each, as users get them."""

RunJob = Callable[..., float]
"""`run(size, config)` searches `size` integers, and returns how many seconds that took."""


class Shape(NamedTuple):
    """A grid: `peers` processes of `slots` threads each; 0 is the submitter's own process."""

    peers: int
    slots: int

    @property
    def name(self) -> str:
        """For tables and legends."""
        slots = f"{self.slots} slot{'s' * (self.slots > 1)}"
        return (
            f"{self.peers} peer{'s' * (self.peers > 1)} × {slots}" if self.peers else f"one process, {slots}"
        )


class RunningPeer(NamedTuple):
    """A peer that listens at `endpoint`."""

    process: subprocess.Popen[str]
    endpoint: Endpoint


class TimedSubmitter(Submitter):
    """Notes when the first worker asked for a lease: peers are warm, connecting is not what is measured."""

    first_ns = 0

    def on_message(self, now: int, src: Address, message: Message) -> list[Effect]:
        """See `Node.on_message`."""
        if not self.first_ns and isinstance(message, TaskRequest):
            self.first_ns = now
        return super().on_message(now, src, message)


@contextmanager
def running_peers(
    number: int, slots: int, state_dir: Path, linked: bool = False
) -> Iterator[list[RunningPeer]]:
    """Run `number` peers of `slots` threads, sharing a state directory; if `linked`, each dials those before it."""
    peers: list[RunningPeer] = []
    try:
        for _ in range(number):
            dialled = [word for peer in peers for word in ("--peer", peer.endpoint)] if linked else []
            where = ("--listen", "tcp://127.0.0.1:*", "--state-dir", str(state_dir))
            # -P: the zlb of PYTHONPATH, as in this process, not that of the working directory
            command = (
                sys.executable,
                "-P",
                "-u",
                "-m",
                "zlb.cli.commands.peer",
                "--json",
                "--slots",
                str(slots),
                *where,
                *dialled,
            )
            process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
            peers.append(RunningPeer(process, _endpoint_of(process)))
        yield peers
    finally:
        for peer in peers:
            peer.process.terminate()
        for peer in peers:
            try:
                peer.process.wait(10)
            except subprocess.TimeoutExpired:
                peer.process.kill()


@contextmanager
def running_grid(shape: Shape, state_dir: Path, slot_per_s: float) -> Iterator[RunJob]:
    """Run the grid of that shape on a machine that knows its rate; yield what runs a job there."""
    if not shape.peers:
        yield partial(run_here, shape.slots, slot_per_s)
        return
    with running_peers(shape.peers, shape.slots, state_dir) as peers:
        yield partial(run_job, tuple(peer.endpoint for peer in peers))


def run_job(endpoints: tuple[Endpoint, ...], size: int, config: CoordinatorConfig = BY_TIME) -> float:
    """Search `size` integers on the peers at `endpoints`. Return the seconds from the first request for a lease on."""
    me = NodeId(f"c-{secrets.token_hex(4)}")
    bus = Bus(me, None, None, Endpoint("tcp://127.0.0.1:*"))
    node = TimedSubmitter(
        me,
        time.time_ns(),
        bus.publish_endpoint or "",
        endpoints,
        describe_job(size),
        make_oracle(SHA256, PARAMS),
        SubmitterConfig(coordinator=config),
        random.Random(1),
    )
    ended_ns = run_to_end(Reactor(node, bus, lambda event: None), node.coordinator)
    return (ended_ns - node.first_ns) / SECOND


def run_here(slots: int, slot_per_s: float, size: int, config: CoordinatorConfig = BY_TIME) -> float:
    """Search `size` integers on threads of this process. Return the seconds."""
    oracle = make_oracle(SHA256, PARAMS)
    coordinator = Coordinator(
        NodeId("c"), 1, describe_job(size), oracle, config, random.Random(1), links=NO_LINKS
    )
    worker = Worker(
        NodeId("p"),
        1,
        WorkerConfig(slots=slots),
        itertools.count(1),
        links=NO_LINKS,
        knows_kernel=knows_any_kernel,
    )
    worker.rates[KERNEL] = slot_per_s
    node, workers = LocalSearch(coordinator, worker), Workers(slots)
    began_ns = time.monotonic_ns()
    return (run_to_end(Reactor(node, None, lambda event: None, workers), coordinator) - began_ns) / SECOND


@contextmanager
def record_subjobs() -> Iterator[list[int]]:
    """Collect the sizes of the subjobs with which the coordinators of this process answer requests."""
    counts: list[int] = []
    answer = Coordinator.on_message

    def on_message(
        coordinator: Coordinator, now: int, src: NodeId, message: TaskRequest | TaskReport
    ) -> list[Effect]:
        effects = answer(coordinator, now, src, message)
        for effect in effects:
            if isinstance(effect, Send) and isinstance(effect.message, TaskTransfer):
                counts.extend(lease.count for lease in effect.message.leases)
        return effects

    with patch.object(Coordinator, "on_message", on_message):
        yield counts


def describe_job(size: int) -> SearchJob:
    """Return a search of `size` integers. It has an id of its own: peers remember ended jobs."""
    job_id = JobId(f"bench-{secrets.token_hex(4)}")
    return SearchJob(job_id, KERNEL, values.pack(PARAMS), ((FIRST, FIRST + size),), StopRule.ALL, 0)


def run_to_end(reactor: Reactor, coordinator: Coordinator) -> int:
    """Run a job, and return when it ended, in ns. Raise `RuntimeError` if it was not completed."""
    ended_ns = 0

    def watch(event: Event) -> None:
        nonlocal ended_ns
        if isinstance(event, JobEnded):
            ended_ns = time.monotonic_ns()

    reactor.observe(watch)
    reactor.run()
    ended = coordinator.ended
    if ended is None or ended.status != "complete" or ended.done != coordinator.job.size:
        raise RuntimeError(f"the job did not end as it should: {ended}")
    return ended_ns


def bare_rate(threads: int, seconds: float) -> float:
    """Integers a second of the bare kernel on so many threads, which are as nice as slots are."""
    ranges = [range(FIRST + slot * 10**9, FIRST + (slot + 1) * 10**9) for slot in range(threads)]
    return measure_search(load_kernel(KERNEL).prepare(PARAMS), ranges, seconds, NICE_DEFAULT)


def measure_search(search: Search, ranges: Sequence[range], seconds: float, nice: int = 0) -> float:
    """Return the integers per second of one thread on each range. A thread that starts late still does some work."""
    stop, never = np.zeros(1, np.uint8), np.zeros(1, np.uint8)
    search.search(ranges[0].start, ranges[0].start + LEAST_WORK, never, HITS_MAX)  # compiles

    def work(part: range) -> int:
        lower_thread_priority(nice)
        reached = search.search(part.start, part.start + LEAST_WORK, never, HITS_MAX).stopped_at
        return search.search(reached, part.stop, stop, HITS_MAX).stopped_at - part.start

    with ThreadPoolExecutor(len(ranges)) as pool:
        began = time.perf_counter()
        tested = pool.map(work, ranges)
        time.sleep(seconds)
        stop[0] = 1
    return sum(tested) / (time.perf_counter() - began)


def _endpoint_of(process: subprocess.Popen[str]) -> Endpoint:
    """Where a peer listens, as it says in its first line."""
    assert process.stdout is not None
    line = process.stdout.readline()
    if not line:
        raise RuntimeError(f"peer {process.pid} did not start: exit code {process.wait(10)}")
    return Endpoint(json.loads(line)["endpoint"])
