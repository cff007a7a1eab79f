"""Searches, named tasks, balanced tasks and Python calls on the same peers. Running work never exceeds their capacity.

The check counts what the modelled executors run, not what `Capacity` believes.
"""

from __future__ import annotations

import random
from collections import Counter, deque

from tests.sim_harness.calls import MEMORY, CallsScenario, draw_calls
from tests.sim_harness.fault_mixes import draw_faults
from tests.sim_harness.scenario import ScenarioOutcome, report_failure
from zlb.core.config import CoordinatorConfig, SubmitterConfig
from zlb.core.devices import WHOLE_DEVICE, to_amount
from zlb.core.events import JobEnded, TaskEnded
from zlb.core.limits import MS, SECOND
from zlb.core.timers import NEVER
from zlb.core.work import SearchJob, SearchRange, StopRule, Task
from zlb.nodes.submitter import Submitter
from zlb.nodes.task_submitter import TaskSubmitter
from zlb.sim.engine.cpu import Cpu
from zlb.sim.engine.faults import stream
from zlb.sim.engine.known_hits import KnownHits
from zlb.sim.engine.world import SimulatedMachine

RATE = 1000
NO_HITS = KnownHits([])
NESTED = b"nested"
"""The parameters of a job that a call has submitted."""


def run(seed: int) -> ScenarioOutcome:
    """Simulate all kinds of work under faults, until all has ended. Raises `ScenarioFailure` if a check fails."""
    rng = stream(seed, "mix")
    slots, calls = rng.choice([1, 2, 4]), draw_calls(rng, 40)
    devices = stream(seed, "devices")
    for call in calls:
        call.cores, call.memory = rng.choice([0, 0, 0, 0, slots, 1]), rng.choice([0, 0, 0, 0, 400, 900])
        call.expected_ns = rng.choice([0, MS])
        call.gpus = to_amount(devices.choice([0, 0, 0, 0.5, 1, 1, 2]))
    scenario = MixedScenario(seed, calls, draw_faults(seed), rng.choice([1, 2]), slots=slots)
    scenario.add_program("t", depth=rng.choice([0, 0, 1]))
    scenario.add_search("search", 10 * RATE, rng.randrange(5 * SECOND))
    scenario.add_search("named", 5 * RATE, rng.randrange(5 * SECOND), "task:square", rng.choice([0, 0, 1]))
    scenario.add_tasks(30, rng.randrange(5 * SECOND))
    with report_failure(scenario.world, f"{slots} slots"):
        scenario.cause_chaos()
        scenario.finish()
    return ScenarioOutcome.from_world(scenario.world)


class TwoExecutors(Cpu):
    """As on a real peer, kernels and named tasks each have an executor that could fill all slots."""

    def list_running(self) -> list[SearchRange]:
        return [active.search for active in self._active.values()]

    def _start_waiting(self, now: int) -> None:
        slots, waiting = self.slots, self._waiting
        self.slots, held = NEVER, deque()
        for item in waiting:
            is_full = sum(search.kernel == item[1].kernel for search in self.list_running()) >= slots
            if is_full:
                held.append(item)
            else:
                self._waiting = deque([item])
                super()._start_waiting(now)
        self.slots, self._waiting = slots, held


class MixedScenario(CallsScenario):
    def __init__(self, *arguments, **options) -> None:
        self.ended_at: dict[str, int] = {}
        """When each search, and the last of the "tasks", has ended."""
        self.unfinished: Counter[str] = Counter()
        super().__init__(*arguments, **options)

    def add_search(self, name: str, size: int, at: int = 0, kernel: str = "sha256", depth: int = 0) -> None:
        job = SearchJob(name, kernel, NESTED if depth else b"", ((0, size),), StopRule.ALL, 0)
        config = SubmitterConfig(coordinator=CoordinatorConfig(depth=depth), connect_ns=NEVER)

        def boot(incarnation: int, _: object, rng: random.Random) -> Submitter:
            return Submitter(name, incarnation, "", self.endpoints, job, NO_HITS.oracle, config, rng)

        self._add_client(name, boot, 1, at)

    def add_tasks(self, count: int, at: int = 0) -> None:
        tasks = [Task(f"t{n}", SearchRange("sha256", b"", 0, RATE // 10, 1), 100 * MS) for n in range(count)]

        def boot(incarnation: int, _: object, rng: random.Random) -> TaskSubmitter:
            return TaskSubmitter(
                "tasks", incarnation, self.endpoints, tasks, lambda *_: NO_HITS.oracle, rng, 3600 * SECOND
            )

        self._add_client("tasks", boot, count, at)

    def finish(self) -> None:
        super().finish()
        until = self.world.now + 300 * SECOND
        while +self.unfinished and self.world.now < until:
            self.world.run(self.world.now + SECOND)
        assert not +self.unfinished, f"no end of {+self.unfinished}"

    def after_step(self, machine: SimulatedMachine) -> None:
        super().after_step(machine)
        if machine.name not in self.pools or machine.cpu is None:
            return
        searches = Counter(int(search.params == NESTED) for search in machine.cpu.list_running())
        for depth in (0, 1):
            calls = self.list_running(machine.name, depth)
            busy = searches[depth] + sum(call.cores or 1 for call in calls)
            assert busy <= self.slots, f"{machine.name} runs {busy} at depth {depth} on {self.slots} slots"
            assert sum(call.memory for call in calls) <= MEMORY, f"{machine.name} has overbooked its memory"
        for device, used in self.count_gpu_use(machine.name).items():
            assert used <= WHOLE_DEVICE, f"{machine.name} has overbooked GPU {device}"

    def _add_client(self, name: str, boot, ends: int, at: int) -> None:
        self.unfinished[name] = ends
        self.world.add(name, boot, self._make_cpu, crashes=False, returns=False, starts=False)
        self.world.start(at, name)

    def _make_cpu(self) -> Cpu:
        return TwoExecutors(self.slots, RATE, {})

    def _on_event(self, name: str, event: object) -> None:
        if name in self.unfinished and isinstance(event, JobEnded | TaskEnded):
            assert event.status == "complete" if isinstance(event, JobEnded) else not event.error, event
            self.unfinished[name] -= 1
            self.ended_at[name] = self.world.now
        else:
            super()._on_event(name, event)
