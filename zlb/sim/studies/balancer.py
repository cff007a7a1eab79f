"""Studies how well peers balance their tasks, by policy, load and number of peers.

Queues, gossip and policies are those of real peers. Tasks take 0.1 s on average and come to random peers, which know
only that mean. In rows without a load, all tasks are given to one peer at the start, to measure the convergence time.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import fmean
from typing import Annotated, Any

from zlb.core.events import Event, TaskEnded
from zlb.core.ids import NodeId
from zlb.core.limits import SECOND
from zlb.core.timers import NEVER
from zlb.core.work import Task
from zlb.protocols.balancing.policy_names import find_policy
from zlb.sim.scenarios.balancing import BalancingSettings, BalancingSimulation, find_ideal, find_speeds
from zlb.sim.studies.plots import plot_lines, set_log_y, split_axes
from zlb.sim.studies.rows import Column, Say, Study

GRIDS = ((5, "complete", 200), (100, "regular", 24))
"""The number of peers, the topology, and the simulated time in seconds, of which the first half is a warm-up."""
LOADS = 0.5, 0.8, 0.95
POLICIES = "random", "least-loaded", "two-choices", "two-choices+stealing", "neighbour"
TEXTBOOK = "central", "hierarchical", "sender-initiated", "receiver-initiated", "bidding"
TEXTBOOK_GRID, TEXTBOOK_LOAD = (16, "complete", 60), 0.8
"""Where the classic algorithms are compared with `POLICIES`. Some need a complete graph."""
BURST, BURST_S = 20, 60
"""The number of tasks per peer that are all given to one, and the simulated time in seconds."""
LOAD_LABEL = "load, as a fraction of capacity"


@dataclass(frozen=True, slots=True)
class BalancerRow:
    """`load` is None if all tasks came to one peer. Times are in s, and `messages` a second and peer.

    `balanced` is the convergence time in rows without a load, and infinite if the tasks never spread.
    """

    peers: Annotated[int, Column("peers")]
    load: Annotated[float | None, Column("load")]
    policy: Annotated[str, Column("policy")]
    response: Annotated[float, Column("response", "{:.3f} s")]
    ideal: Annotated[float, Column("ideal", "{:.3f} s")]
    variance: Annotated[float, Column("variance", "{:.4f} s²")]
    messages: Annotated[float | None, Column("messages", "{:.0f}/s")]
    moves: Annotated[float | None, Column("moves", "{:.2f}")]
    balanced: Annotated[float | None, Column("balanced", "{:.2f} s")]


class UnbiasedSimulation(BalancingSimulation):
    """Measures all tasks that are submitted from `warm_ns` until the end of the run, however long they take.

    Counting the empty start, or only the tasks that finish in time, would flatter the policies with long queues.
    """

    def __init__(self, setting: BalancingSettings, policy: str, warm_ns: int) -> None:
        super().__init__(setting, policy, find_policy(policy))
        self._window = range(warm_ns, setting.duration_ns)
        self._responses: list[int] = []

    def add_task(self, at: int, cost_ns: int, takes_ns: int) -> Task:
        """Declare the mean duration as the cost: users rarely know how long a task will take."""
        return super().add_task(at, self.setting.task_ns, takes_ns)

    def finish(self) -> tuple[float, float]:
        """After `run`, continue under load until all measured tasks end. Return the mean and ideal response in s."""
        while any(at in self._window for at in self._submitted.values()):
            self._submit_until(self.world.now + SECOND)
            self.world.run(self.world.now + SECOND)
        tasks = [task for task in self._tasks if task[0] < self._window.stop]
        ideal_ns = find_ideal(tasks, find_speeds(self.hosts), NEVER, self._window.start)
        return fmean(self._responses) / SECOND, ideal_ns / SECOND

    def _on_event(self, node: NodeId, event: Event) -> None:
        if isinstance(event, TaskEnded) and self._submitted[event.task] in self._window:
            self._responses.append(self.world.now - self._submitted[event.task])
        super()._on_event(node, event)


def measure(peers: int, topology: str, seconds: float, load: float | None, policy: str) -> BalancerRow:
    """Simulate one policy."""
    setting = BalancingSettings(
        peers=peers,
        topology=topology,
        load=load or 0.0,
        burst=0 if load else BURST * peers,
        duration_ns=int(seconds * SECOND),
    )
    simulation = UnbiasedSimulation(setting, policy, setting.duration_ns // 2 if load else 0)
    found = simulation.run()
    balanced = math.inf if found.balanced_after is None else found.balanced_after
    figures = (
        *simulation.finish(),
        found.variance,
        found.messages,
        found.transfers,
        None if load else balanced,
    )
    return BalancerRow(peers, load, policy, *figures)


def run(
    say: Say,
    grids: Sequence[tuple[int, str, float]] = GRIDS,
    loads: Sequence[float] = LOADS,
    policies: Sequence[str] = POLICIES,
    textbook: Sequence[str] = TEXTBOOK,
) -> list[BalancerRow]:
    """Return a row for each grid, load and policy, and for the comparison with the `textbook` policies."""
    rows = []
    for peers, topology, seconds in grids:
        for load in (*loads, None):
            rows += [
                measure(peers, topology, seconds if load else BURST_S, load, policy) for policy in policies
            ]
            best = min(rows[-len(policies) :], key=lambda row: row.response)
            what = "all to one" if load is None else f"load {load:g}"
            say(f"{peers} peers, {what}: {best.policy} is best, {best.response:.3f} s")
    return rows + [
        measure(*TEXTBOOK_GRID, TEXTBOOK_LOAD, policy) for policy in (*policies, *textbook) if textbook
    ]


def draw(rows: Sequence[BalancerRow], axes: Any) -> None:
    """Plot the response time and the variance of loads over the load, for the largest grid."""
    peers = max(row.peers for row in rows)
    shown = [row for row in rows if row.peers == peers and row.load]
    response, variance = split_axes(axes, 1, 1)
    plot_lines(shown, response, "policy", "load", "response")
    response.plot([row.load for row in shown], [row.ideal for row in shown], "k:", label="one central queue")
    response.set(xlabel=LOAD_LABEL, ylabel=f"mean response time with {peers} peers, s")
    response.legend()
    plot_lines(shown, variance, "policy", "load", "variance")
    variance.set_xlabel(LOAD_LABEL)
    set_log_y(variance, "variance of peer loads, s²")


STUDY = Study(BalancerRow, run, draw, "zlb")
