"""Studies how the message rate and the convergence time of task balancing depend on the number of peers.

It repeats two runs of the study `balancer`, one under steady load and one with a burst, on grids of several sizes.
Every peer has five random neighbours, so that only the size changes.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated, Any

from zlb.sim.studies import balancer
from zlb.sim.studies.plots import plot_lines, set_log_x, split_axes
from zlb.sim.studies.rows import Column, Say, Study

PEERS = 10, 20, 50, 100, 200, 400
POLICIES = "two-choices", "two-choices+stealing", "neighbour"
LOAD = 0.8
STEADY_S, BURST_S = 8, 30
"""The simulated time of the two runs, in seconds."""


@dataclass(frozen=True, slots=True)
class ScalingRow:
    """`messages`, per second and peer, and `variance` are measured under steady load.

    `balanced` is the convergence time in seconds after the burst. It is infinite if the tasks did not spread.
    """

    peers: Annotated[int, Column("peers")]
    policy: Annotated[str, Column("policy")]
    messages: Annotated[float | None, Column("messages", "{:.0f}/s")]
    variance: Annotated[float, Column("variance", "{:.4f} s²")]
    balanced: Annotated[float | None, Column("balanced", "{:.2f} s")]


def measure(peers: int, policy: str) -> ScalingRow:
    """Simulate one policy under steady load, and with a burst."""
    steady = balancer.measure(peers, "regular", STEADY_S, LOAD, policy)
    burst = balancer.measure(peers, "regular", BURST_S, None, policy)
    return ScalingRow(peers, policy, steady.messages, steady.variance, burst.balanced)


def run(say: Say, peers: Sequence[int] = PEERS, policies: Sequence[str] = POLICIES) -> list[ScalingRow]:
    """Return a row for each number of peers and policy."""
    rows = []
    for count in peers:
        for policy in policies:
            rows.append(measure(count, policy))
            say(f"{count} peers, {policy}: {rows[-1].messages:.0f} messages per peer per second")
    return rows


def draw(rows: Sequence[ScalingRow], axes: Any) -> None:
    """Plot the message rate and the convergence time over the number of peers."""
    labels = {
        "messages": f"messages per peer per second at load {LOAD}",
        "balanced": "convergence time after a burst, s (no point: not converged)",
    }
    panels = split_axes(axes, 1, 1)
    for panel, (field, label) in zip(panels, labels.items(), strict=True):
        plot_lines(rows, panel, "policy", "peers", field)
        set_log_x(panel, [row.peers for row in rows], "peers")
        panel.set(ylabel=label, ylim=(0, None))
    panels[0].legend(loc="lower right")


STUDY = Study(ScalingRow, run, draw, "zlb")
