"""Reads a run of real peers that `zlb tasks --record` has written, measures it, and simulates it again."""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from functools import cached_property, partial
from itertools import pairwise
from typing import Annotated, Any

from msgspec import Meta, Struct
from msgspec.json import Decoder

from zlb.core.config import BalancingConfig
from zlb.core.formats import RECORDED_RUN
from zlb.core.ids import NodeId
from zlb.core.limits import NODE_ID_BYTES_MAX, SECOND, SLOTS_MAX
from zlb.core.timers import NEVER
from zlb.core.work import Task
from zlb.protocols.balancing.policy import Policy
from zlb.sim.scenarios.balancing import (
    SAMPLES,
    BalancingPeer,
    BalancingResult,
    BalancingSettings,
    BalancingSimulation,
    Host,
    measure,
)

FORMAT = RECORDED_RUN
RECORDED = "recorded"
"""The name of the policy in the results of a real run."""
SUBMITTER = NodeId("submitter")
LONGEST = 10
"""A simulation ends at the latest after this many times the length of the real run."""
SILENT_S = BalancingConfig().suspect_ns / SECOND
"""A peer that was silent for longer was stopped or dead, as its neighbours assumed, too."""

LENGTH_S_MIN = 1.0
"""The shortest time that is simulated, as queues and reports need some."""

Seconds = Annotated[float, Meta(ge=0, le=1e8)]
Node = Annotated[str, Meta(min_length=1, max_length=NODE_ID_BYTES_MAX)]


class TaskGiven(Struct, tag_field="event", tag="submitted"):
    """The submission of the task in line number `line`."""

    at_s: Seconds
    line: int
    cost_s: Seconds
    format: int = FORMAT.version
    """Every run starts with a submission, and has no header line."""


class PeerHeard(Struct, tag_field="event", tag="peer"):
    """A peer's report of its load, of which `tasks_s` are single tasks."""

    at_s: Seconds
    node: Node
    slots: Annotated[int, Meta(ge=1, le=SLOTS_MAX)]
    load_s: Seconds
    tasks_s: Seconds
    queue: int


class TaskDone(Struct, tag_field="event", tag="task"):
    """The result of the task in line number `line`, which kept a slot of `worker` busy for `busy_s`."""

    at_s: Seconds
    line: int
    worker: str
    busy_s: Seconds
    error: str = ""


@dataclass(frozen=True)
class RecordedRun:
    """The events of a recorded run. Tasks and results are by line number, reports by peer, in the order they came."""

    tasks: dict[int, TaskGiven]
    done: dict[int, TaskDone]
    heard: dict[str, list[PeerHeard]]
    length_s: float

    @cached_property
    def hosts(self) -> list[Host]:
        """The peers. The speed of each is the cost of its tasks over the time that they took."""
        cost: dict[str, float] = defaultdict(float)
        busy: dict[str, float] = defaultdict(float)
        for line, one in self.done.items():
            if one.busy_s:
                cost[one.worker] += self.tasks[line].cost_s
                busy[one.worker] += one.busy_s
        usual = (sum(cost.values()) / sum(busy.values()) if busy else 0) or 1.0
        hosts = []
        for name in sorted({*self.heard, *busy}):
            slots = self.heard[name][-1].slots if name in self.heard else 1
            speed = cost[name] / busy[name] / usual if busy[name] else 0
            hosts.append(Host(NodeId(name), slots, speed or 1.0))
        return hosts

    def find_silences(self, node: str) -> list[tuple[float, float]]:
        """Return when a peer was silent, as pairs of begin and end in s. The silence of a dead one has no end."""
        if node not in self.heard:
            return []
        times = [0.0, *(one.at_s for one in self.heard[node])]
        silences = [(begin, end) for begin, end in pairwise(times) if end - begin > SILENT_S]
        gone = [(times[-1], NEVER / SECOND)] if self.length_s - times[-1] > SILENT_S else []
        return silences + gone

    def read_load(self, node: str, at_s: float) -> float:
        """Return the load in a peer's last report, in s; 0 if that is too old."""
        heard = self.heard.get(node, [])
        index = bisect_right(heard, at_s, key=lambda one: one.at_s) - 1
        return heard[index].tasks_s if index >= 0 and at_s - heard[index].at_s <= SILENT_S else 0.0

    def list_lengths_ns(self) -> dict[int, int]:
        """Return how long each task takes on an average machine: as measured, or by its cost if it has no result."""
        speeds = {host.name: host.speed for host in self.hosts}
        lengths = {line: one.cost_s for line, one in self.tasks.items()}
        lengths |= {
            line: one.busy_s * speeds[NodeId(one.worker)] for line, one in self.done.items() if one.busy_s
        }
        return {line: max(1, int(length * SECOND)) for line, length in lengths.items()}


def read_run(lines: Iterable[str | bytes]) -> RecordedRun:
    """Read a recorded run. Raise ValueError, with one line for the user, if the lines are something else."""
    decoder = Decoder(TaskGiven | PeerHeard | TaskDone)
    run = RecordedRun({}, {}, {}, 0.0)
    length_s = 0.0
    for number, line in enumerate(lines, 1):
        if not line:
            continue
        if not run.tasks:
            FORMAT.check_json(line, "the run")
        try:
            match one := decoder.decode(line):
                case TaskGiven():
                    run.tasks[one.line] = one
                case TaskDone():
                    if one.line not in run.tasks:
                        raise ValueError(f"task {one.line} was never submitted")
                    run.done[one.line] = one
                case PeerHeard():
                    run.heard.setdefault(one.node, []).append(one)
        except ValueError as error:
            raise ValueError(f"line {number} is not part of a recorded run: {error}") from None
        if one.at_s < length_s:
            raise ValueError(f"line {number} is earlier than the one before it")
        length_s = one.at_s
    if not run.tasks or not run.heard:
        raise ValueError(f"the recording has no {'peers' if run.tasks else 'tasks'}")
    return replace(run, length_s=max(LENGTH_S_MIN, length_s))


def make_settings(run: RecordedRun, topology: str, seed: int, latency_ns: int) -> BalancingSettings:
    """Return the settings for simulating a run."""
    lengths = run.list_lengths_ns()
    return BalancingSettings(
        peers=len(run.hosts),
        topology=topology,
        load=0.0,
        seed=seed,
        task_ns=sum(lengths.values()) // len(lengths),
        duration_ns=max(1, int(run.length_s * SECOND)),
        latency_ns=latency_ns,
    )


def measure_recorded(run: RecordedRun, setting: BalancingSettings) -> BalancingResult:
    """Return the results of the real run."""
    lengths = run.list_lengths_ns()
    tasks = [(int(one.at_s * SECOND), lengths[line]) for line, one in run.tasks.items()]
    ended = [
        (int(one.at_s * SECOND), int((one.at_s - run.tasks[line].at_s) * SECOND))
        for line, one in run.done.items()
    ]
    times = [run.length_s * step / SAMPLES for step in range(1, SAMPLES + 1)]
    loads = tuple(tuple(run.read_load(host.name, at) for host in run.hosts) for at in times)
    return measure(setting, RECORDED, run.hosts, tasks, ended, loads)


class RunReplay(BalancingSimulation):
    """A simulation of a run: the same tasks at the same times, and peers with the same speeds and silences."""

    def __init__(self, run: RecordedRun, setting: BalancingSettings, name: str, policy: Policy) -> None:
        super().__init__(setting, name, policy, run.hosts, [SUBMITTER])
        lengths = run.list_lengths_ns()
        batches: dict[int, list[Task]] = {}
        for line, one in run.tasks.items():
            at = int(one.at_s * SECOND)
            task = self.add_task(at, max(1, int(one.cost_s * SECOND)), lengths[line])
            batches.setdefault(at, []).append(task)
        for at, tasks in batches.items():
            self.world.call(at, SUBMITTER, partial(BalancingPeer.submit, tasks=tasks))
        for host in run.hosts:
            for begin, end in run.find_silences(host.name):
                self.world.call(
                    int(begin * SECOND), host.name, partial(self._pause, host.name, int(end * SECOND))
                )

    def _pause(self, name: NodeId, until: int, _node: BalancingPeer, _now: int) -> list[Any]:
        self.world.machines[name].paused_until = until
        return []

    def run(self, tell: Callable[[float], None] = lambda _part: None) -> BalancingResult:
        """Simulate until all tasks are done, and return the results. `tell` gets the progress, up to 1."""
        tasks = self.count_unfinished()
        loads: list[tuple[float, ...]] = []
        step_ns = max(1, self.setting.duration_ns // SAMPLES)
        while self.count_unfinished() and len(loads) < LONGEST * SAMPLES:
            self.world.run(self.world.now + step_ns)
            loads.append(self._read_loads())
            tell(1 - self.count_unfinished() / tasks)
        tell(1)
        self.setting = replace(self.setting, duration_ns=self.world.now)
        return self._measure(tuple(loads))
