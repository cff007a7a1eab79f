"""`zlb-sim gateways`: how soon do gateways have requests answered, and what does it take to simulate them?"""

import time
from statistics import mean, quantiles

import click

from zlb.cli.options import command as shared
from zlb.cli.options import types
from zlb.cli.options.command import option
from zlb.core import humanize
from zlb.core.limits import GATEWAY_BACKENDS_MAX, MS, SECOND
from zlb.protocols.gateway.policies import DEFAULT_POLICY, POLICIES

WHO, REQUESTS, OUTPUT = "Nodes", "Requests", "Output"
GATEWAYS_MAX = 1_000
REQUESTS_MIN = 100
"""Fewer have no slowest in a hundred."""


@shared.command("gateways", variables="ZLB_SIM")
@option(
    "--gateways",
    heading=WHO,
    type=click.IntRange(1, GATEWAYS_MAX),
    metavar="N",
    default=4,
    help="Number of simulated gateways.",
)
@option(
    "--servers",
    type=click.IntRange(1, GATEWAY_BACKENDS_MAX),
    metavar="N",
    default=50,
    help="Number of backends. Each serves one request at a time.",
)
@option("--policy", type=click.Choice(tuple(POLICIES)), default=DEFAULT_POLICY, help="Load balancing policy.")
@option(
    "--every",
    type=types.DurationType(),
    default="20ms",
    help="Gossip interval.",
)
@option("--silent", is_flag=True, help="Disable gossip.")
@shared.seed_option(WHO)
@option(
    "--load",
    heading=REQUESTS,
    type=types.FiniteRange(0.01, 10),
    metavar="PART",
    default=0.8,
    help="Offered load as a fraction of capacity; above 1 queues grow without bound.",
)
@option(
    "--request",
    type=types.DurationType(),
    default="40ms",
    help="Mean service time (exponential).",
)
@option(
    "--duration",
    type=types.DurationType(),
    default="10s",
    help="Measured virtual time, after a warm-up a quarter as long.",
)
@option("--json", "as_json", heading=OUTPUT, is_flag=True, help="One JSON object.")
def gateways(
    gateways: int,
    servers: int,
    policy: str,
    every: int,
    silent: bool,
    seed: int,
    load: float,
    request: int,
    duration: int,
    as_json: bool,
) -> None:
    """Simulate gateways that share backends, in virtual time. They run the routing code of zlb gateway.

    100 gateways with 10,000 backends send 250,000 messages in half a second, which takes a minute to simulate.
    """
    from zlb.sim.scenarios.gateways import GatewayModel

    work_ns = max(request, MS // 1000)
    if duration * servers * load < REQUESTS_MIN * work_ns:
        raise click.UsageError(
            f"this would simulate fewer than {REQUESTS_MIN} requests: use a longer --duration"
        )
    began = time.perf_counter()
    model = GatewayModel(gateways, servers, work_ns, not silent, every, seed, POLICIES[policy])
    model.run_evenly(duration / SECOND, load)
    wall_s = time.perf_counter() - began
    mean_s, p99_s = mean(model.took_ns) / SECOND, quantiles(model.took_ns, n=100)[98] / SECOND
    if as_json:
        fields = {
            "event": "simulated",
            "gateways": gateways,
            "servers": servers,
            "policy": policy,
            "requests": len(model.took_ns),
            "mean_s": mean_s,
            "p99_s": p99_s,
            "messages": model.messages,
            "virtual_s": model.now / SECOND,
            "wall_s": wall_s,
        }
        click.echo(shared.as_json(fields))
        return
    for name, text in (
        ("requests", humanize.number(len(model.took_ns))),
        ("mean latency", humanize.seconds(mean_s)),
        ("p99", humanize.seconds(p99_s)),
        ("messages", humanize.number(model.messages)),
        ("virtual time", humanize.seconds(model.now / SECOND)),
        ("wall time", humanize.seconds(wall_s)),
    ):
        click.echo(f"{name:<14}{text}")
