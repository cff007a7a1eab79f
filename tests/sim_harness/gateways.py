"""Checks that overloaded gateways keep their shared limit, and keep serving, through one disturbance after another.

Whenever a request starts, its backend's requests are counted. Crashes, restarts, short pauses and a lossy network
excuse nothing. While gateways are cut off or paused for long, only those on the same side count.
"""

import random

from tests.sim_harness.scenario import ScenarioOutcome, report_failure
from zlb.core.limits import MS, SECOND
from zlb.core.timers import NEVER
from zlb.sim.engine.faults import Faults, stream
from zlb.sim.scenarios.gateway_slots import GatewayFleet

DISTURBANCES = "crash", "restart", "stop", "short pause", "long pause", "partition"
RELINK_NS = 10 * SECOND
"""Links that were given up return with the next mention by a neighbour."""


def run(seed):
    return _Scenario(seed).run()


class _Scenario:
    def __init__(self, seed):
        self.rng: random.Random = stream(seed, "gateways")
        rng = self.rng
        self.fleet = GatewayFleet(
            seed,
            rng.randint(2, 5),
            rng.randint(1, 3),
            rng.randint(1, 3),
            4 * SECOND,
            on_start=self._check_limit,
        )
        self.world = self.fleet.world
        self.apart = []
        """The gateways on the other side of a partition."""
        self.started = []
        self.is_healing = False

    def run(self):
        with report_failure(self.world):
            self._load(4 * SECOND)
            if self.rng.random() < 0.7:
                loss, delay_ns = self.rng.choice([0, 0.02, 0.05]), self.rng.choice([2 * MS, 50 * MS])
                self.world.network.faults = Faults(loss, 0.1, MS, delay_ns, 0, 0, 0, 0, 0, 0, NEVER)
            for kind in self.rng.choices(DISTURBANCES, k=3):
                self.world.counts[kind] += 1
                self._disturb(kind)
                self._load(self.rng.randint(3 * SECOND, 5 * SECOND))
            self.world.network.faults = None
            self._check_recovery()
        return ScenarioOutcome.from_world(self.world)

    def _list_nodes(self):
        return {name: machine.node for name, machine in self.world.machines.items() if machine.node}

    def _check_limit(self, request):
        self.started.append(request)
        side = [
            node
            for name, node in self._list_nodes().items()
            if (name in self.apart) == (request.gateway in self.apart)
        ]
        count = sum(
            other.backend == request.backend and ends_at > self.world.now
            for node in side
            for ends_at, _, _, other in node.running
        )
        assert request.preferred in (None, request.backend)
        assert count <= self.fleet.slots or self.is_healing, (
            f"{request.backend} has {count} requests: {request}"
        )

    def _load(self, duration_ns):
        """Offer 1.2 times the capacity. Some requests are sticky, and some clients leave the queue."""
        fleet, rng = self.fleet, self.rng
        at, until = self.world.now, self.world.now + duration_ns
        while (at := at + round(rng.expovariate(1.2 * len(fleet.backends) * fleet.slots) * 400 * MS)) < until:
            name = rng.choice(fleet.names)
            preferred = rng.choice(fleet.backends) if rng.random() < 0.2 else None
            fleet.send(at, name, rng.randint(MS, 800 * MS), preferred)
            if rng.random() < 0.1:
                self.world.call(at + rng.randint(0, 50 * MS), name, self._leave)
        self.world.run(until)

    def _leave(self, node, now):
        for request in node.queue.list_waiting()[:1]:
            node.queue.leave(request)
        return []

    def _disturb(self, kind):
        world, rng = self.world, self.rng
        arbiters = [name for name, node in self._list_nodes().items() if node.queue.choice.is_arbiter]
        victim = rng.choice(arbiters * 3 + self.fleet.names)
        machine = world.machines[victim]
        match kind:
            case "crash" | "restart" | "stop":
                if kind == "stop":
                    world.call(world.now, victim, lambda node, now: node.on_stop(now))
                else:
                    world.crash(machine)
                self._load(rng.randint(MS, SECOND) if kind == "restart" else rng.randint(SECOND, 8 * SECOND))
                machine.stopped = False
                world.start(world.now, victim)
            case "short pause":
                machine.paused_until = world.now + rng.randint(MS, 900 * MS)
            case "long pause":
                self.apart = [victim]
                machine.paused_until = world.now + rng.randint(SECOND, 8 * SECOND)
                self._load(machine.paused_until - world.now - 1)
                self.apart = []
            case "partition":
                self._partition()

    def _partition(self):
        names = self.fleet.names
        self.apart = self.rng.sample(names, self.rng.randrange(1, len(names)))
        self.world.network.is_cut = lambda one, other: (one in self.apart) != (other in self.apart)
        self._load(3 * SECOND)
        self.started.clear()
        for name in names:
            self.fleet.send(self.world.now, name, MS)
        self._load(self.rng.randint(4 * SECOND, 12 * SECOND))
        assert {request.gateway in self.apart for request in self.started} == {True, False}, (
            "a side has stopped"
        )
        self.world.network.is_cut = lambda one, other: False
        self.is_healing = True  # links return one by one, so the sides are not known
        self._load(RELINK_NS)
        self.is_healing = False
        self.apart = []

    def _check_recovery(self):
        """No slot has leaked: a lone busy gateway gets them all."""
        fleet, world = self.fleet, self.world
        world.run(world.now + 6 * SECOND)
        nodes = self._list_nodes().values()
        assert len({node.queue.choice.arbiter for node in nodes}) == 1
        assert not any(node.queue.waiting or node.running for node in nodes)
        name = self.rng.choice(fleet.names)
        burst = [fleet.send(world.now, name, SECOND) for _ in range(len(fleet.backends) * fleet.slots)]
        world.run(world.now + 20 * MS)
        assert all(request.backend for request in burst), "a free slot was not granted"
