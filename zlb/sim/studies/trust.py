"""Studies trust: how much better is it to avoid peers with wrong results?

A fifth of the peers return a false hit at once, without working. So they always seem idle, and attract tasks. Checking
results, repeating tasks and learning whom to distrust are all done by the real `TaskQueue`.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from itertools import product
from typing import Annotated, Any

from zlb.core.effects import Effect
from zlb.core.events import Event, TaskEnded
from zlb.core.ids import NodeId, RunId
from zlb.core.limits import SECOND
from zlb.core.work import Hit, Oracle, Outcome, Searched
from zlb.protocols.balancing.policy_names import find_policy
from zlb.sim.engine.cpu import Cpu
from zlb.sim.scenarios.balancing import BalancingPeer, BalancingSettings, BalancingSimulation
from zlb.sim.scenarios.topologies import HUBS
from zlb.sim.studies.plots import plot_lines, set_log_y
from zlb.sim.studies.rows import Column, Say, Study

PEERS = 20
BAD = 0.2
"""The share of bad peers."""
HASTE = 1_000
"""The factor by which bad peers seem faster than others."""
LOADS = 0.3, 0.5, 0.7
"""The loads, as a part of all peers' capacity. That of the honest ones is 0.8."""
POLICIES = "random", "random+trust", "two-choices+stealing", "two-choices+stealing+trust"
SECONDS = 30.0


@dataclass(frozen=True, slots=True)
class TrustRow:
    """One row of the study's results.

    `wrong` results per task, mean `response` until the right one in s, and the share of tasks that are `done`.
    """

    policy: Annotated[str, Column("policy")]
    load: Annotated[float, Column("load")]
    wrong: Annotated[float, Column("wrong results per task", "{:.3f}")]
    response: Annotated[float, Column("good result after", "{:.3f} s")]
    done: Annotated[float, Column("done", "{:.1%}")]
    topology: Annotated[str, Column("topology", after="policy")] = "complete"


class Forger(BalancingPeer):
    """A peer that adds a false hit to each of its own results."""

    def on_done(self, now: int, run_id: RunId, outcome: Outcome) -> list[Effect]:
        """See `Node`."""
        assert isinstance(outcome, Searched)
        return super().on_done(now, run_id, outcome._replace(hits=(Hit(0, b"forged"),)))


class CheckedSimulation(BalancingSimulation):
    """A grid of which the last `bad` peers are forgers. Tasks come to the others, and have no true hits."""

    def __init__(self, setting: BalancingSettings, policy: str, bad: int) -> None:
        super().__init__(setting, policy, find_policy(policy), checker=lambda *_: Oracle(self._reject))
        self.bad = self.names[len(self.names) - bad :]
        self.submitters = [name for name in self.names if name not in self.bad]
        if setting.topology == "hubs":  # volunteers may not submit
            self.submitters = self.names[:HUBS]
        for name in self.bad:
            self.world.machines[name].make_cpu = partial(Cpu, 1, HASTE * SECOND, {})
        self.wrong = 0

    def _choose_kind(self, name: NodeId) -> type[BalancingPeer]:
        return Forger if name in self.bad else BalancingPeer

    def _reject(self, _n: int) -> None:
        self.wrong += 1

    def _on_event(self, node: NodeId, event: Event) -> None:
        assert not (isinstance(event, TaskEnded) and (event.hits or event.error)), f"{event} was accepted"
        super()._on_event(node, event)


def measure(
    policy: str,
    load: float,
    peers: int = PEERS,
    seconds: float = SECONDS,
    seed: int = 1,
    topology: str = "complete",
) -> TrustRow:
    """Simulate one policy."""
    setting = BalancingSettings(peers, topology, load=load, duration_ns=int(seconds * SECOND), seed=seed)
    scenario = CheckedSimulation(setting, policy, int(BAD * peers))
    found = scenario.run()
    done = found.finished / found.submitted
    return TrustRow(policy, load, scenario.wrong / found.submitted, found.response, done, topology)


def run(
    say: Say,
    loads: Sequence[float] = LOADS,
    policies: Sequence[str] = POLICIES,
    peers: int = PEERS,
    seconds: float = SECONDS,
) -> list[TrustRow]:
    """Return a row for each topology, policy and load."""
    rows = []
    for topology, policy, load in product(("complete", "hubs"), policies, loads):
        rows.append(measure(policy, load, peers, seconds, topology=topology))
        say(f"{topology}, {policy}, load {load:g}: {rows[-1].wrong:.2f} false results per task")
    return rows


def draw(rows: Sequence[TrustRow], axes: Any) -> None:
    """Plot the wrong results over the load, on the complete graph."""
    plot_lines([row for row in rows if row.topology == "complete"], axes, "policy", "load", "wrong")
    axes.set_xlabel("load, as a fraction of capacity")
    set_log_y(axes, "false results per task")
    axes.legend()


STUDY = Study(TrustRow, run, draw, "zlb")
