"""Studies how well gateways distribute requests: by their reports to each other, and with slow servers."""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import mean, quantiles
from typing import Annotated, Any

from zlb.core.limits import MS, SECOND
from zlb.protocols.gateway.policies import COOPERATIVE, POLICIES, GatewayPolicy, choose_least_loaded
from zlb.sim.scenarios.gateways import GatewayModel
from zlb.sim.studies.rows import Column, Say, Study

EXCHANGE, SLOW, MIXED = "equal servers", "a slow server", "heavy requests"

SERVERS, LOAD = 50, 0.8
GATEWAYS = (1, 4, 16)
WORK_NS = 40 * MS
"""The mean time that a request takes."""
REQUESTS = 10_000
PERIODS = (0.5, 2.0, 10.0)
"""The times between two reports of a gateway, in units of `WORK_NS`."""
REFERENCE = {
    (1, None): 2.02,
    (4, None): 2.57,
    (16, None): 3.43,
    (4, 0.5): 2.13,
    (16, 0.5): 2.16,
    (4, 2.0): 2.38,
    (16, 2.0): 2.49,
    (4, 10.0): 3.31,
    (16, 10.0): 3.78,
}
"""The mean response of two random choices by queue length, from an independent model, in which reports do not age."""

SLOW_SERVERS, SLOW_RATE = 11, 1_000
SLOW_WORK_NS, SLOW_DEVIATION_NS, SLOWED_NS = 167 * MS, 5 * MS, 2 * SECOND
"""The mean time of an answer, its standard deviation, and the time at the slow server."""
SLOW_SECONDS = 60.0
"""The simulated time. One server is slow for half of it, in the middle."""
LINKERD = {"round-robin": 95.0, "least-loaded": 99.0, "peak-ewma": 99.9}
"""The share of answers within a second, in %, that Linkerd measured (Jenson, "Beyond Round Robin", 2016)."""

PANELS = (
    (EXCHANGE, "mean", "mean answer, in service times"),
    (SLOW, "within", "answers within a second, %"),
    (MIXED, "p99", "99 % of answers within, in service times"),
)
"""The panels of the figure: the case of their rows, the field, and its label."""

MIXED_REQUESTS = 50_000
"""The number of requests: those of eight seconds. Agents need two to measure the costs of requests."""
LIGHT_NS, HEAVY_NS, HEAVY_SHARE = MS, 100 * MS, 0.05
BY_NUMBER = GatewayPolicy(2, choose_least_loaded)
"""The policy `cooperative`, but all requests have the same cost."""


@dataclass(frozen=True, slots=True)
class GatewayRow:
    """The results for `gateways` gateways. `mean` and `p99` are in units of the mean time that a request needs."""

    case: Annotated[str, Column("case")]
    policy: Annotated[str, Column("policy")]
    gateways: Annotated[int, Column("gateways")]
    period: Annotated[float | None, Column("message every", "{:.3g}")]
    """The time between two reports to the others; None if there are none."""
    mean: Annotated[float, Column("mean", "{:.2f}")]
    p99: Annotated[float, Column("99 %", "{:.1f}")]
    within: Annotated[float | None, Column("within 1 s", "{:.2f} %")]
    """The share of answers within a second, in %."""
    reference: Annotated[float | None, Column("reference", "{:g}")]
    """The reference for `within` if it is not None, else for `mean`."""


def measure(gateways: int, period: float | None, requests: int = REQUESTS) -> GatewayRow:
    """Simulate gateways that report to each other every `period` service times, or never."""
    model = GatewayModel(
        gateways, SERVERS, WORK_NS, tells=period is not None, period_ns=round((period or 1) * WORK_NS)
    )
    reference = REFERENCE.get((gateways, period))
    return GatewayRow(
        EXCHANGE, "cooperative", gateways, period, *_run_evenly(model, requests), None, reference
    )


def measure_slow(policy: str, seconds: float = SLOW_SECONDS) -> GatewayRow:
    """Simulate one gateway. One of its servers is slow for half of the time.

    Servers answer many requests at the same time. Clients give up after a second.
    """
    model = GatewayModel(
        1,
        SLOW_SERVERS,
        SLOW_WORK_NS,
        policy=POLICIES[policy],
        draw=lambda rng: ("/", rng.gauss(SLOW_WORK_NS, SLOW_DEVIATION_NS)),
        queues=False,
        patience_ns=SECOND,
    )
    load = SLOW_RATE * SLOW_WORK_NS / SECOND / SLOW_SERVERS
    for part, slowness in ((0.25, 1.0), (0.5, SLOWED_NS / SLOW_WORK_NS), (0.25, 1.0)):
        model.slow[model.servers[0]] = slowness
        model.run(part * seconds, load)
    within = 100 * sum(took_ns <= SECOND for took_ns in model.took_ns) / len(model.took_ns)
    return GatewayRow(SLOW, policy, 1, None, *_summarize(model), within, LINKERD.get(policy))


def measure_mixed(
    name: str, policy: GatewayPolicy, agents: bool = False, requests: int = MIXED_REQUESTS
) -> GatewayRow:
    """Simulate one gateway. One request in twenty takes a hundred times as long as the others."""

    def draw(rng: random.Random) -> tuple[str, float]:
        return ("/report", HEAVY_NS) if rng.random() < HEAVY_SHARE else ("/page", LIGHT_NS)

    work_ns = round(HEAVY_SHARE * HEAVY_NS + (1 - HEAVY_SHARE) * LIGHT_NS)
    model = GatewayModel(1, SERVERS, work_ns, policy=policy, draw=draw, agents=agents)
    return GatewayRow(MIXED, name, 1, None, *_run_evenly(model, requests), None, None)


def _run_evenly(model: GatewayModel, requests: int) -> tuple[float, float]:
    """Simulate `requests` requests. Return the mean response and the 99th percentile."""
    model.run_evenly(requests * model.work_ns / SERVERS / LOAD / SECOND, LOAD)
    return _summarize(model)


def _summarize(model: GatewayModel) -> tuple[float, float]:
    """Return the mean response and the 99th percentile, in units of the mean time that a request needs."""
    took = [took_ns / model.work_ns for took_ns in model.took_ns]
    return mean(took), quantiles(took, n=100)[98]


def run(say: Say, requests: int = REQUESTS) -> list[GatewayRow]:
    """Return rows for each number of gateways and period, each policy with a slow server, and heavy requests."""
    rows = []
    for gateways in GATEWAYS:
        for period in (None, *PERIODS) if gateways > 1 else (None,):
            rows.append(measure(gateways, period, requests))
            say(f"{gateways} gateways, a message every {period} service times: {rows[-1].mean:.2f}")
    for policy in POLICIES:
        rows.append(measure_slow(policy))
        say(f"one slow server, {policy}: {rows[-1].within:.2f} % within a second")
    for name, mixed, agents in (
        ("with agents", COOPERATIVE, True),
        ("cooperative", COOPERATIVE, False),
        ("by number", BY_NUMBER, False),
    ):
        rows.append(measure_mixed(name, mixed, agents))
        say(f"heavy requests among light ones, {name}: {rows[-1].p99:.1f}")
    return rows


def draw(rows: Sequence[GatewayRow], axes: Any) -> None:
    """Plot the three cases side by side as bars, and references as dots."""
    figure = axes.figure
    figure.suptitle(axes.get_title())
    axes.remove()
    panels = figure.subplots(1, 3, width_ratios=(9, 5, 3))
    for panel, (case, field, label) in zip(panels, PANELS, strict=True):
        shown = [row for row in rows if row.case == case]
        names = [_name(row) for row in shown]
        panel.bar(names, [getattr(row, field) for row in shown])
        panel.plot(names, [row.reference for row in shown], "ko", label="reference")
        panel.set_title(case, fontsize=10)
        panel.set_ylabel(label)
        panel.tick_params(axis="x", labelsize=8, rotation=90)
    panels[0].legend()
    panels[0].set_xlabel("gateways, and service times between their messages")
    panels[1].set_ylim(94, 100)


def _name(row: GatewayRow) -> str:
    if row.case != EXCHANGE:
        return row.policy
    return f"{row.gateways}, {'silent' if row.period is None else f'{row.period:g}'}"


STUDY = Study("gateways", "How well do gateways share requests?", GatewayRow, run, draw)
