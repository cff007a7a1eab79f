"""Searches, named tasks, balanced tasks and Python calls on the same peers. Each seed checks two properties:

* Under faults, running work never exceeds a peer's capacity.
* Beside calls of hours, work never waits while a peer that could do it is idle, and started calls never move.

The checks count what the modelled executors run, not what `Capacity` believes.
"""

import random
from collections import Counter, deque
from functools import partial

from tests.sim_harness.calls import MEMORY, Call, CallsScenario, draw_calls
from tests.sim_harness.fault_mixes import draw_faults
from tests.sim_harness.scenario import ScenarioOutcome, report_failure
from zlb.core.capacity import Needs
from zlb.core.config import CoordinatorConfig, Method, SubmitterConfig
from zlb.core.devices import WHOLE_DEVICE, to_amount
from zlb.core.events import JobEnded, JobWaits, TaskEnded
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
HOURS_NS = 3 * 3600 * SECOND
PATIENCE_NS = 20 * SECOND
"""How long work may wait beside an idle peer. A search may first try each busy peer, for under 3 s."""


def run(seed: int) -> ScenarioOutcome:
    """Raises `ScenarioFailure` if a check fails."""
    run_beside_long_calls(seed)
    return run_under_faults(seed)


def run_beside_long_calls(seed: int) -> None:
    """Fill some peers with calls, and submit short work. A peer is idle from the start, joins late, or comes free."""
    rng = stream(seed, "long calls")
    slots, busy = rng.choice([1, 1, 2]), rng.choice([1, 1, 1, 2, 2, 2, 2, 3, 3, 5])
    relief = rng.choice(["idle", "joins", "joins behind NAT", "comes free"])
    relief_at = rng.randrange(2 * SECOND, 10 * SECOND)
    copies = rng.choice([1, 1, 2]) if relief != "joins behind NAT" else 1
    durations = [HOURS_NS] * busy + [relief_at] * (relief == "comes free")
    peers = len(durations) + (relief == "idle") + copies - 1
    names = rng.sample([f"p{number}" for number in range(peers)], len(durations))
    calls = [Call(ns, 2, cores=slots, labels=(name,)) for name, ns in zip(names, durations, strict=True)]
    scenario = BusyScenario(seed, calls, peers=peers, slots=slots)
    if relief.startswith("joins"):
        scenario.add_peer("late", relief_at, listens=relief == "joins")
    kinds = rng.sample(["search", "named", "tasks", "calls"], rng.choice([1, 1, 2, 4]))
    if relief == "joins behind NAT" and "calls" in kinds:
        kinds[kinds.index("calls")] = "tasks"  # calls would need a relay, which the simulated network lacks
    for name, kernel in ("search", "sha256"), ("named", "task:square"):
        if name in kinds:
            size = rng.choice([1, 10, RATE])
            scenario.add_search(name, size, rng.randrange(SECOND, 3 * SECOND), kernel, copies=copies)
    if "tasks" in kinds:
        scenario.add_tasks(rng.choice([1, 3, 12]), rng.randrange(SECOND, 3 * SECOND))
    has_busy_subworker = rng.random() < 0.2
    if has_busy_subworker:
        scenario.add_peer("subworker", 0, listens=False)
    with report_failure(
        scenario.world, f"{kinds}, {busy} busy, one {relief}, {slots} slots, {copies} copies"
    ):
        scenario.world.run(SECOND)
        if has_busy_subworker:
            scenario.occupy("subworker")
        if "calls" in kinds:
            scenario.add_calls([_draw_short_call(rng, slots, names[0]) for _ in range(6)], rng.choice("st"))
        scenario.world.run(SECOND if relief == "idle" else relief_at)
        scenario.finish_beside(names[:busy])


def _draw_short_call(rng: random.Random, slots: int, busy_peer: str) -> Call:
    needs = rng.choice(
        [{}, {}, {"cores": slots}, {"memory": 900}, {"gpus": WHOLE_DEVICE}, {"labels": (busy_peer,)}]
    )
    return Call(rng.choice([1, 20, 500]) * MS, rng.choice([0, 2]), **needs)


def run_under_faults(seed: int) -> ScenarioOutcome:
    """Simulate all kinds of work under faults, until all has ended."""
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
        self.waits: list[str] = []
        """Why searches have said that they wait."""
        super().__init__(*arguments, **options)

    def add_search(
        self, name: str, size: int, at: int = 0, kernel: str = "sha256", depth: int = 0, copies: int = 1
    ) -> None:
        job = SearchJob(name, kernel, NESTED if depth else b"", ((0, size),), StopRule.ALL, 0)
        verify = Method.QUORUM if copies > 1 else Method.SHARES
        config = SubmitterConfig(
            coordinator=CoordinatorConfig(verify, copies, depth=depth, progress_ns=SECOND), connect_ns=NEVER
        )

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
        elif isinstance(event, JobWaits):
            self.waits.append(event.why)
        else:
            super()._on_event(name, event)


class BusyScenario(MixedScenario):
    """A grid without faults, in which calls occupy some peers for hours."""

    def __init__(self, *arguments, **options) -> None:
        self.worked_at: dict[str, int] = {}
        """When each peer was last seen to run anything."""
        super().__init__(*arguments, **options)

    def add_peer(self, name: str, at: int, listens: bool = True) -> None:
        """Add a peer that knows only the first one, and that no submitter is told of."""
        endpoint = f"tcp://{name}:1" if listens else ""
        boot = partial(self._boot, name, endpoint, self.endpoints[:1])
        self.world.add(name, boot, self._make_cpu, endpoint or None, starts=False)
        self.world.start(at, name)

    def occupy(self, name: str) -> None:
        """Take the slots of a peer that simulated programs cannot reach."""
        assert self.pools[name].node.capacity.acquire("a local program", Needs(self.slots))

    def add_calls(self, calls: list[Call], program: str) -> None:
        """Submit calls from the program that has the long ones, or from another."""
        if program not in self.world.machines:
            self.add_program(program)
        self.feeding = program
        self.submit(calls, program)

    def after_step(self, machine: SimulatedMachine) -> None:
        super().after_step(machine)
        if machine.name in self.pools and (machine.cpu.list_running() or self.list_running(machine.name)):
            self.worked_at[machine.name] = self.world.now

    def finish_beside(self, busy: list[str]) -> None:
        """Check that the other peers do all that needs no label of the `busy` ones."""
        world, began_at = self.world, self.world.now
        while waiting := self._list_waiting(busy):
            world.run(world.now + SECOND // 2)
            idle = [name for name in self.pools if name not in (*busy, "subworker")]
            worked_at = max(began_at, *(self.worked_at.get(name, 0) for name in idle))
            assert world.now - worked_at < PATIENCE_NS, f"{waiting} wait beside the idle {idle}"
            assert world.now - began_at < 4 * PATIENCE_NS, f"no end of {waiting}"
        for call in self.calls:
            is_held_up = call.duration_ns < HOURS_NS and set(call.labels) & set(busy)
            assert call.starts == (0 if is_held_up else 1), f"wrong number of starts: {call}"
        assert all(map(self.list_running, busy)), "a started call was stopped"

    def _list_waiting(self, busy: list[str]) -> list[str]:
        has_calls = any(call.outcome is None and set(call.labels).isdisjoint(busy) for call in self.calls)
        return [*+self.unfinished, *["calls"] * has_calls]
