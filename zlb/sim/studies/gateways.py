"""Studies how well gateways distribute requests: by their reports to each other, and with slow servers."""

import random
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import mean, quantiles
from typing import Annotated, Any

from zlb.core.limits import MS, SECOND
from zlb.protocols.gateway.policies import DEFAULT_POLICY, POLICIES
from zlb.sim.scenarios.gateway_slots import GatewayFleet
from zlb.sim.scenarios.gateways import GatewayModel
from zlb.sim.studies.plots import plot_bars, split_axes
from zlb.sim.studies.rows import Column, Say, Study

EXCHANGE, SLOW, MIXED = "equal servers", "a slow server", "heavy requests"
QUEUED = "one queue"

SERVERS, LOAD = 50, 0.8
GATEWAYS = (1, 4, 16)
WORK_NS = 40 * MS
"""The mean time that a request takes."""
REQUESTS = 10_000
PERIODS = (0.5, 2.0, 10.0)
"""The times between two reports of a gateway, in units of `WORK_NS`."""
BASELINE = "least-loaded"
REFERENCE = {1: 1.03, 4: 2.06, 16: 3.17}
"""The mean response of `BASELINE` without gossip, by the number of gateways, from an independent model."""

QUEUED_GATEWAYS = (1, 4, 16, 64)
LATENCY_NS = MS // 4
"""The one-way delay between gateways that share a queue."""

SLOW_SERVERS, SLOW_RATE = 11, 1_000
SLOW_WORK_NS, SLOW_DEVIATION_NS, SLOWED_NS = 167 * MS, 5 * MS, 2 * SECOND
"""The mean time of an answer, its standard deviation, and the time at the slow server."""
SLOW_SECONDS = 60.0
"""The simulated time. One server is slow for half of it, in the middle."""
LINKERD = {"round-robin": 95.0, "least-loaded": 99.0, "peak-ewma": 99.9}
"""The share of answers within a second, in %, that Linkerd measured (Jenson, "Beyond Round Robin", 2016)."""

MIXED_REQUESTS = 50_000
"""The number of requests: those of eight seconds. Agents need two to measure the costs of requests."""
LIGHT_NS, HEAVY_NS, HEAVY_SHARE = MS, 100 * MS, 0.05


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


def measure(
    gateways: int, period: float | None, requests: int = REQUESTS, policy: str = DEFAULT_POLICY
) -> GatewayRow:
    """Simulate gateways that report to each other every `period` service times, or never."""
    period_ns = round((period or 1) * WORK_NS)
    model = GatewayModel(gateways, SERVERS, WORK_NS, period is not None, period_ns, policy=POLICIES[policy])
    reference = REFERENCE.get(gateways) if (policy, period) == (BASELINE, None) else None
    return GatewayRow(EXCHANGE, policy, gateways, period, *_run_evenly(model, requests), None, reference)


def measure_queue(gateways: int, requests: int = REQUESTS) -> GatewayRow:
    """Simulate gateways with one slot for each server. Every number of gateways gets the same requests."""
    fleet = GatewayFleet(1, gateways, SERVERS, slots=1)
    fleet.world.network.get_latency_ns = lambda _sender, _receiver: LATENCY_NS
    rng = random.Random(1)
    at = 4 * SECOND  # they have linked, and chosen an arbiter
    sent = []
    for _ in range(requests):
        at += round(rng.expovariate(LOAD * SERVERS / WORK_NS))
        gateway = fleet.names[int(rng.random() * gateways)]
        sent.append(fleet.send(at, gateway, round(rng.expovariate(1 / WORK_NS))))
    fleet.world.run(at + SECOND)
    took = [(request.started - request.arrived + request.work_ns) / WORK_NS for request in sent]
    return GatewayRow(QUEUED, "--slots 1", gateways, None, mean(took), quantiles(took, n=100)[98], None, None)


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


def measure_mixed(policy: str, agents: bool = False, requests: int = MIXED_REQUESTS) -> GatewayRow:
    """Simulate one gateway. One request in twenty takes a hundred times as long as the others."""

    def draw(rng: random.Random) -> tuple[str, float]:
        return ("/report", HEAVY_NS) if rng.random() < HEAVY_SHARE else ("/page", LIGHT_NS)

    work_ns = round(HEAVY_SHARE * HEAVY_NS + (1 - HEAVY_SHARE) * LIGHT_NS)
    model = GatewayModel(1, SERVERS, work_ns, policy=POLICIES[policy], draw=draw, agents=agents)
    return GatewayRow(
        MIXED, policy + " with agents" * agents, 1, None, *_run_evenly(model, requests), None, None
    )


def _run_evenly(model: GatewayModel, requests: int) -> tuple[float, float]:
    """Simulate `requests` requests. Return the mean response and the 99th percentile."""
    model.run_evenly(requests * model.work_ns / SERVERS / LOAD / SECOND, LOAD)
    return _summarize(model)


def _summarize(model: GatewayModel) -> tuple[float, float]:
    """Return the mean response and the 99th percentile, in units of the mean time that a request needs."""
    took = [took_ns / model.work_ns for took_ns in model.took_ns]
    return mean(took), quantiles(took, n=100)[98]


def run(say: Say, requests: int = REQUESTS) -> list[GatewayRow]:
    """Return rows for gossip, one queue, each policy with a slow server, and heavy requests."""
    rows = []
    for gateways in GATEWAYS:
        for period in (None, *PERIODS) if gateways > 1 else (None,):
            rows += [measure(gateways, period, requests, policy) for policy in (BASELINE, DEFAULT_POLICY)]
            say(f"{gateways} gateways, a message every {period} service times: {rows[-1].mean:.2f}")
    for gateways in QUEUED_GATEWAYS:
        rows.append(measure_queue(gateways, requests))
        say(f"{gateways} gateways with one queue: {rows[-1].mean:.2f}")
    for policy in POLICIES:
        rows.append(measure_slow(policy))
        say(f"one slow server, {policy}: {rows[-1].within:.2f} % within a second")
    for policy, agents in ((DEFAULT_POLICY, True), (DEFAULT_POLICY, False), (BASELINE, False)):
        rows.append(measure_mixed(policy, agents))
        say(f"heavy requests among light ones, {rows[-1].policy}: {rows[-1].mean:.2f}")
    return rows


def draw(rows: Sequence[GatewayRow], axes: Any) -> None:
    """Plot the four cases side by side."""
    axes.figure.set_figwidth(12)
    panels = dict(zip((EXCHANGE, QUEUED, SLOW, MIXED), split_axes(axes, 2, 1, 1, 1), strict=True))
    equal, queued, slow, mixed = ([row for row in rows if row.case == case] for case in panels)
    series = {name: [row.mean for row in equal if row.policy == name] for name in (DEFAULT_POLICY, BASELINE)}
    names = [
        f"gateways: {row.gateways}\n{'no gossip' if row.period is None else f'gossip every {row.period:g}'}"
        for row in equal
        if row.policy == BASELINE
    ]
    plot_bars(
        panels[EXCHANGE],
        names,
        series,
        f"{EXCHANGE}:\nmean latency in service times",
        "{:.2f}",
    )
    names = [f"gateways:\n{row.gateways}" for row in queued]
    label = f"{QUEUED}:\nmean latency\nin service times"
    plot_bars(panels[QUEUED], names, {"": [row.mean for row in queued]}, label, "{:.2f}")
    late = {"": [100 - (row.within or 0) for row in slow]}
    plot_bars(panels[SLOW], [row.policy for row in slow], late, f"{SLOW}:\n% later than 1 s", "{:.2f}")
    names = [row.policy.replace(" ", "\n", 1) for row in mixed]
    plot_bars(
        panels[MIXED], names, {"": [row.mean for row in mixed]}, f"{MIXED}:\nmean latency\nin service times"
    )


STUDY = Study(GatewayRow, run, draw, "zlb's router with modelled backends")
