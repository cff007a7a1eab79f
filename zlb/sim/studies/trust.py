"""Studies trust: how much better is it to avoid peers with wrong results?

A fifth of the peers return wrong results at once, without working. So they always seem idle, and attract tasks. Each
result is checked, and tasks with a wrong one are repeated. Peers trust others less after a wrong result. Queues,
gossip, policies and trust are those of real peers.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from statistics import fmean
from typing import Annotated, Any

from zlb.core.events import Event, TaskEnded
from zlb.core.ids import NodeId
from zlb.core.limits import SECOND
from zlb.protocols.balancing.policy_names import find_policy
from zlb.protocols.verification.trust import STRANGER, Trust
from zlb.sim.engine.cpu import Cpu
from zlb.sim.scenarios.balancing import BalancingPeer, BalancingSettings, BalancingSimulation
from zlb.sim.studies.rows import Column, Say, Study, plot_lines

PEERS = 20
BAD = 0.2
"""The share of bad peers."""
HASTE = 1_000
"""The factor by which bad peers seem faster than others."""
LOADS = 0.3, 0.5, 0.7
"""The loads, as a part of all peers' capacity. That of the honest ones is 0.8."""
POLICIES = "random", "random+trust", "two-choices", "two-choices+trust"
SECONDS = 30.0


@dataclass(frozen=True, slots=True)
class TrustRow:
    """`wrong` results per task, mean `response` until the right one in s, and the share of tasks that are `done`."""

    policy: Annotated[str, Column("policy")]
    load: Annotated[float, Column("load")]
    wrong: Annotated[float, Column("wrong results per task", "{:.3f}")]
    response: Annotated[float, Column("good result after", "{:.3f} s")]
    done: Annotated[float, Column("done", "{:.1%}")]


class CheckedSimulation(BalancingSimulation):
    """A grid of which the last `bad` peers return wrong results. Tasks come to the others, which check the results."""

    def __init__(self, setting: BalancingSettings, policy: str, bad: int) -> None:
        super().__init__(setting, policy, find_policy(policy))
        self.bad = self.names[len(self.names) - bad :]
        self.submitters = [name for name in self.names if name not in self.bad]
        for name in self.bad:
            self.world.machines[name].make_cpu = partial(Cpu, 1, HASTE * SECOND, {})
        self.wrong = 0
        self.good_after: list[int] = []
        """For each task, the time from its submission to its right result, in ns."""
        self._first_at: dict[str, int] = {}
        """For each repeated task, when it was submitted for the first time."""
        self._trust: defaultdict[tuple[NodeId, NodeId], Trust] = defaultdict(lambda: STRANGER)

    def _on_event(self, node: NodeId, event: Event) -> None:
        if not isinstance(event, TaskEnded):
            return
        began = self._first_at.pop(event.task, self._submitted[event.task])
        super()._on_event(node, event)
        known = self._trust[node, event.worker]
        is_good = event.worker not in self.bad
        trust = self._trust[node, event.worker] = known.add_success() if is_good else known.add_failure()
        if is_good:
            self.good_after.append(self.world.now - began)
            return
        self.wrong += 1
        again = self.make_task(self.world.now)
        self._first_at[again.id] = began

        def repeat(peer: BalancingPeer, now: int) -> list[Any]:
            peer.queue.on_trust(event.worker, float(trust.accepted))
            return peer.submit(now, [again])

        self.world.call(self.world.now, node, repeat)


def measure(
    policy: str, load: float, peers: int = PEERS, seconds: float = SECONDS, seed: int = 1
) -> TrustRow:
    """Simulate one policy."""
    setting = BalancingSettings(peers=peers, load=load, duration_ns=int(seconds * SECOND), seed=seed)
    scenario = CheckedSimulation(setting, policy, int(BAD * peers))
    found = scenario.run()
    tasks = found.submitted - scenario.wrong
    done = len(scenario.good_after)
    response = fmean(scenario.good_after) / SECOND if done else float("inf")
    return TrustRow(policy, load, scenario.wrong / tasks, response, done / tasks)


def run(
    say: Say,
    loads: Sequence[float] = LOADS,
    policies: Sequence[str] = POLICIES,
    peers: int = PEERS,
    seconds: float = SECONDS,
) -> list[TrustRow]:
    """Return a row for each policy and load."""
    rows = []
    for policy in policies:
        for load in loads:
            rows.append(measure(policy, load, peers, seconds))
            say(f"{policy}, load {load:g}: {rows[-1].wrong:.2f} wrong results for each task")
    return rows


def draw(rows: Sequence[TrustRow], axes: Any) -> None:
    """Plot the wrong results over the load."""
    plot_lines(rows, axes, "policy", "load", "wrong")
    axes.set(yscale="log", xlabel="load, part of the capacity", ylabel="wrong results for each task")
    axes.legend()


STUDY = Study("trust", "What is it worth to avoid peers whose results are wrong?", TrustRow, run, draw)
