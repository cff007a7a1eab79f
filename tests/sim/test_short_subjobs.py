"""Slots stay busy, whether a subjob takes a millisecond or an integer takes a second: in virtual time, so exactly."""

import random
from collections import Counter

import pytest

from zlb.core.config import CoordinatorConfig, PeerConfig, SubmitterConfig, WorkerConfig
from zlb.core.events import Event, JobEnded
from zlb.core.ids import Address, Endpoint, JobId, NodeId
from zlb.core.limits import MS, SECOND
from zlb.core.message import Message
from zlb.core.node import Node
from zlb.core.work import Record, SearchJob, StopRule
from zlb.nodes.peer import Peer
from zlb.nodes.submitter import Submitter
from zlb.sim.engine.cpu import Cpu
from zlb.sim.engine.known_hits import KnownHits
from zlb.sim.engine.world import Boot, SimulatedMachine, World, WorldObserver
from zlb.wire.messages import TaskRequest

PER_S = 1_000_000
"""Integers a second and slot."""
CORES = 2
NOTHING = KnownHits([])


class Counting(WorldObserver):
    """Counts messages by kind, and notes when the first worker asked for work."""

    def __init__(self, world: World) -> None:
        self.world, self.began_at = world, 0
        self.heard_of: Counter[type[Message]] = Counter()

    def on_message(self, machine: SimulatedMachine, src: Address, message: Message) -> None:
        self.heard_of[type(message)] += 1
        if isinstance(message, TaskRequest) and not self.began_at:
            self.began_at = self.world.now


def run(
    config: CoordinatorConfig, peers: int, rates: dict[str, float], slots: int, per_s: float, size: int
) -> tuple[float, Counter[type[Message]]]:
    """Search `size` integers on all slots; return for how many seconds they did, and the messages it took."""
    ended_at = []

    def watch(_: NodeId, event: Event) -> None:
        if isinstance(event, JobEnded):
            ended_at.append(world.now)

    world = World(1, None, watch)
    world.observer = counting = Counting(world)
    endpoints = [Endpoint(f"tcp://127.0.0.1:{7001 + number}") for number in range(peers)]
    for number, endpoint in enumerate(endpoints):
        me = NodeId(f"p{number}")
        world.add(me, peer(me, endpoint, slots, rates), lambda: Cpu(slots, per_s, {b"": NOTHING}), endpoint)

    def submitter(incarnation: int, _: list[Record], rng: random.Random) -> Node:
        job = SearchJob(JobId("j"), "k", b"", ((0, size),), StopRule.ALL, 0)
        submitting = SubmitterConfig(coordinator=config, explore=False)
        return Submitter(NodeId("s"), incarnation, "", endpoints, job, NOTHING.oracle, submitting, rng)

    world.add(NodeId("s"), submitter, lambda: Cpu(0, 1, {}))
    while not ended_at:
        world.run(world.now + SECOND)
    return (ended_at[0] - counting.began_at) / SECOND, counting.heard_of


def peer(me: NodeId, at: Endpoint, slots: int, rates: dict[str, float]) -> Boot:
    """Makes a peer that measures nothing at its start."""
    config = PeerConfig(worker=WorkerConfig(slots=slots), measure_kernel="")
    return lambda incarnation, _, rng: Peer(me, incarnation, at, at, [], config, rng, rates)


@pytest.mark.sampled(4)
@pytest.mark.parametrize("rates", [{}, {"k": float(PER_S)}], ids=["rate unknown", "rate known"])
@pytest.mark.parametrize("peers", [1, 2])
@pytest.mark.parametrize("chunk_ms", [1, 10, 100, 10_000])
def test_slots_are_busy_and_nobody_is_woken_all_the_time(
    chunk_ms: int, peers: int, rates: dict[str, float]
) -> None:
    config = CoordinatorConfig(chunk_ns=chunk_ms * MS)
    seconds, heard_of = run(config, peers, rates, CORES // peers, PER_S, CORES * PER_S)
    assert seconds < 1 / 0.97
    assert heard_of[TaskRequest] <= 100, "a request costs both sides as much as 10,000 hashes"


@pytest.mark.parametrize(
    ("integers", "per_s", "seconds"), [(40, 1, 10), (7, 1, 2), (400, 10, 10), (1000, 100, 2.5)]
)
def test_a_few_long_integers_are_shared_out(integers: int, per_s: int, seconds: float) -> None:
    took, _ = run(CoordinatorConfig(), peers=2, rates={}, slots=2, per_s=per_s, size=integers)
    assert seconds <= took < 1.02 * seconds
