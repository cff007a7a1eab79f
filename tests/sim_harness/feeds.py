"""Checks that every follower ends up with the current value, whatever has happened to a feed's sources.

Each seed applies a few disturbances, on a lossy network in half of the seeds. After each one the network heals, the
feed runs for a while, and every follower must have been given the value that the working sources now have.
"""

import random
from dataclasses import dataclass, replace

from tests.sim_harness.fault_mixes import draw_faults
from tests.sim_harness.scenario import ScenarioOutcome, report_failure
from zlb.core.config import FeedConfig, Polling
from zlb.core.events import Event, FeedUpdated
from zlb.core.ids import NodeId
from zlb.core.limits import MS, SECOND
from zlb.protocols.feeds.pull_source import Update
from zlb.sim.engine.faults import stream
from zlb.sim.engine.world import World
from zlb.sim.scenarios.feeds import SOURCE, FeedTree
from zlb.sim.scenarios.push_feeds import PushedFeed

REPLICA_DISTURBANCES = (
    "restart",
    "new settings",
    "rolling new settings",
    "restored file",
    "failed source",
    "close",
)
TREE_DISTURBANCES = "restart", "clock set back", "relay dies", "close"
RECOVERY_NS = 30 * SECOND
STEP_NS = 500 * MS
EPOCH_NS = 1_800_000_000 * SECOND
"""The wall clock when the simulation starts."""
HOUR_NS = 3600 * SECOND


def run(seed: int) -> ScenarioOutcome:
    """Simulate either kind of feed, for `bin/sweep`."""
    return run_replicas(seed) if seed % 2 else run_tree(seed)


def run_replicas(seed: int) -> ScenarioOutcome:
    """Simulate replicated servers. Raises `ScenarioFailure` if a follower keeps a stale value."""
    return _Replicas(seed).run(REPLICA_DISTURBANCES)


def run_tree(seed: int) -> ScenarioOutcome:
    """Simulate a publisher and its relay tree. Raises `ScenarioFailure` if a follower keeps a stale value."""
    return _Tree(seed).run(TREE_DISTURBANCES)


class _Scenario:
    world: World

    def __init__(self, seed: int) -> None:
        self.rng: random.Random = stream(seed, "feeds")
        calm = dict.fromkeys(("crash", "pause", "submitter_dies", "leaves", "late"), 0)
        lossy = replace(draw_faults(seed), **calm, loss=0.1, delay_ns_min=MS, delay_ns_max=20 * MS)
        self.faults = self.rng.choice([None, lossy])
        self.value = b"first"
        self.shown: dict[NodeId, bytes | None] = {}
        """What each follower's user was given last."""

    def run(self, disturbances: tuple[str, ...]) -> ScenarioOutcome:
        with report_failure(self.world):
            self._await_value("the start")
            for number, kind in enumerate(self.rng.choices(disturbances, k=3)):
                self.world.counts[kind] += 1
                self.world.faults = self.world.network.faults = None if kind == "close" else self.faults
                self._disturb(kind, b"%d after %s" % (number, kind.encode()))
                self._pass(SECOND)
                self.world.faults = self.world.network.faults = None
                self._await_value(kind)
                if kind == "close":
                    break
        return ScenarioOutcome.from_world(self.world)

    def _await_value(self, after: str) -> None:
        """Wait until all followers have the value, and check that they keep it."""
        deadline = self.world.now + RECOVERY_NS
        while self._list_stale() and self.world.now < deadline:
            self._pass(STEP_NS)
        self._pass(3 * SECOND)
        assert not self._list_stale(), f"after {after}, {self._list_stale()} is not {self.value!r}"

    def _list_stale(self) -> dict[NodeId, bytes | None]:
        return {sink: value for sink, value in self.shown.items() if value != self.value}

    def _on_event(self, node: NodeId, event: Event) -> None:
        if isinstance(event, FeedUpdated):
            self.shown[node] = event.value

    def _pass(self, duration_ns: int) -> None:
        self.world.run(self.world.now + duration_ns)

    def _stop(self, name: NodeId) -> None:
        self.world.call(self.world.now, name, lambda node, now: node.on_stop(now))

    def _disturb(self, kind: str, value: bytes) -> None:
        raise NotImplementedError


@dataclass
class _Source:
    """Numbers readings as `zlb feed serve` does: those of a command that runs `every_ns`, or with 0 of a file."""

    every_ns: int
    number: int = 0
    value: bytes = b""
    is_failing: bool = False

    def read(self, value: bytes, wall_ns: int, modified_ns: int) -> Update | None:
        if self.is_failing:
            return None
        if self.every_ns and wall_ns // self.every_ns != self.number:
            self.number = wall_ns // self.every_ns
        elif not self.every_ns and value != self.value:
            self.number, self.value = max(modified_ns, self.number + 1), value
        else:
            return None
        return Update(1, self.number, wall_ns, value)


class _Replicas(_Scenario):
    PERIODS = 0, SECOND, 5 * SECOND

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.feed = PushedFeed(seed, self.rng.randint(1, 3), on_event=self._on_event)
        self.world, self.names = self.feed.world, list(self.feed.alive)
        self.every_ns, self.modified_ns = self.rng.choice(self.PERIODS), EPOCH_NS
        self.sources = {name: _Source(self.every_ns) for name in self.names}
        self._pass(SECOND)
        self.shown = {self.feed.join(self.rng.choice([100 * MS, 3 * SECOND])): None for _ in range(4)}

    def _pass(self, duration_ns: int) -> None:
        for _ in range(duration_ns // STEP_NS):
            for name in self.feed.alive:
                update = self.sources[name].read(self.value, EPOCH_NS + self.world.now, self.modified_ns)
                if update is not None:
                    self.world.call(
                        self.world.now, name, lambda node, now, new=update: node.on_update(now, new)
                    )
            super()._pass(STEP_NS)

    def _disturb(self, kind: str, value: bytes) -> None:
        self.value, self.modified_ns = value, EPOCH_NS + self.world.now
        if "new settings" in kind:
            self.every_ns = self.rng.choice(self.PERIODS)
        match kind:
            case "restart" | "new settings":
                self._restart(self.names)
            case "rolling new settings":
                for name in self.names:
                    self._restart([name])
                    self._pass(2 * SECOND)
            case "restored file":
                self.modified_ns -= HOUR_NS
                self._restart(self.rng.sample(self.names, self.rng.randint(0, len(self.names))))
            case "failed source":
                working = [name for name in self.names if not self.sources[name].is_failing]
                for name in self.rng.sample(working, len(working) - 1):
                    self.sources[name].is_failing = True
                    self.world.call(self.world.now, name, lambda node, _: node.on_source_health(True))
            case "close":
                self.value = b"the last but one"
                self.every_ns = 0
                self._restart(self.names)
                self._await_value("a restart")
                self._pass(10 * SECOND)
                for self.value in (b"keeps slow followers waiting", value):
                    self._pass(STEP_NS)
                for name in self.names:
                    self._stop(name)

    def _restart(self, names: list[NodeId]) -> None:
        for name in names:
            self.feed.kill(name)
        self._pass(self.rng.choice([0, SECOND, 8 * SECOND]))
        for name in names:
            self.sources[name] = _Source(self.every_ns)
            self.feed.start_server(name)
        self.world.run(self.world.now)


class _Tree(_Scenario):
    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        config = FeedConfig(children_max=2, polling=self.rng.choice(list(Polling)))
        self.feed = FeedTree(seed, config, keeps=False, on_event=self._on_event)
        self.world, self.clock_ns = self.feed.world, EPOCH_NS
        self._start_publishing()
        self.shown = {self.feed.join(self.rng.choice([100 * MS, 3 * SECOND])): None for _ in range(6)}

    def _disturb(self, kind: str, value: bytes) -> None:
        self.value = value
        match kind:
            case "restart" | "clock set back":
                self.world.crash(self.world.machines[SOURCE])
                self._pass(self.rng.choice([0, SECOND, 12 * SECOND]))
                self.clock_ns += HOUR_NS if kind == "restart" else -HOUR_NS
                self.world.start(self.world.now, SOURCE)
                self._start_publishing()
                self.shown[self.feed.join()] = None  # it may become the relay of older followers
            case "relay dies":
                relay = self.rng.choice(
                    [sink for sink, depth in self.feed.depths().items() if depth == 1] or list(self.shown)
                )
                self.feed.publish(value)
                self.feed.kill(relay)
                del self.shown[relay]
            case "close":
                self.feed.settle()
                self.feed.publish(b"the last but one")
                self.feed.publish(value)
                self._stop(SOURCE)

    def _start_publishing(self) -> None:
        self.world.run(self.world.now)
        self.feed.node(SOURCE).tree.incarnation = self.clock_ns
        self.feed.publish(self.value)
