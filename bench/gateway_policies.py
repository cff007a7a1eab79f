"""Is the default gateway policy as good as `least-loaded`, with real processes?

1, 4 and 16 gateways gossip and share serial backends at 80 % load. Arrivals are Poisson and service times exponential,
as in `zlb sim gateways`. Both policies get the same requests at the same times. Latency is in mean service times.

Gossip grows with the square of the number of gateways, and all of them share this machine. So with more than four,
requests are slower, which changes loads less often; otherwise the run would measure a saturated CPU.
"""

import asyncio
import random
import re
import subprocess
import sys
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import fmean, quantiles

import click
from gateway import START_S, is_listening, run, time_request
from support import common

from tests.support.ports import free_ports
from zlb.protocols.gateway.policies import DEFAULT_POLICY

POLICIES = DEFAULT_POLICY, "least-loaded"
LOAD = 0.8
FAST, SLOW = (0.04, 1), (0.2, 3)
"""The mean service time in seconds, and a factor for the length of the run."""
WARM_UP = 0.15
"""The part of the requests that is not measured."""


async def serve(ports: list[int]) -> None:
    """Run the backends. Each serves one request at a time, for as long as its `Takes` header says."""
    loop = asyncio.get_running_loop()
    free_at = dict.fromkeys(ports, 0.0)

    async def answer(port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while found := re.search(rb"Takes: (\S+)", await reader.read(1 << 16)):
            free_at[port] = max(free_at[port], loop.time()) + float(found[1])
            await asyncio.sleep(free_at[port] - loop.time())
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
        writer.close()

    for port in ports:
        await asyncio.start_server(partial(answer, port), "127.0.0.1", port)
    await asyncio.Event().wait()


async def drive(ports: list[int], servers: int, service_s: float, seconds: float, seed: int) -> list[float]:
    """Send requests to random gateways, without waiting for responses. Return the latencies after the warm-up."""
    rng, at, asked = random.Random(seed), time.perf_counter(), []
    per_s = LOAD * servers / service_s
    for _ in range(round(per_s * seconds)):
        at += rng.expovariate(per_s)
        await asyncio.sleep(at - time.perf_counter())
        port, takes_s = rng.choice(ports), rng.expovariate(1 / service_s)
        asked.append(asyncio.create_task(time_request(port, headers=f"Takes: {takes_s:f}\r\n")))
    return (await asyncio.gather(*asked))[int(WARM_UP * len(asked)) :]


def measure(gateways: int, policy: str, backends: list[int], seconds: float, seed: int) -> dict[str, float]:
    """Start gateways in parallel, each linked with all earlier ones, and measure them."""
    ports = free_ports(2 * gateways)
    listen, gossip = ports[:gateways], ports[gateways:]
    with ExitStack() as stack:
        for number in range(gateways):
            command = [sys.executable, "-m", "zlb", "gateway", "-q", f"--policy={policy}"]
            command += [f"--listen=127.0.0.1:{listen[number]}", f"--gossip=127.0.0.1:{gossip[number]}"]
            command += [f"--backend=127.0.0.1:{port}" for port in backends]
            command += [f"--peer=127.0.0.1:{port}" for port in gossip[:number]]
            stack.callback(stack.enter_context(subprocess.Popen(command)).terminate)
        until = time.monotonic() + START_S
        while not all(map(is_listening, listen)):
            if time.monotonic() > until:
                raise click.ClickException(f"the gateways did not start within {START_S} s")
            time.sleep(0.1)
        service_s, longer = FAST if gateways <= 4 else SLOW
        took_s = asyncio.run(drive(listen, len(backends), service_s, longer * seconds, seed))
    latencies = [one / service_s for one in took_s]
    return {"mean": fmean(latencies), "p99": quantiles(latencies, n=100)[98]}


@click.command()
@common.options(1, 8.0, "Length of each measurement.")
@click.option("--gateways", multiple=True, default=(1, 4, 16), type=click.IntRange(1), help="Repeatable.")
@click.option("--servers", default=24, show_default=True, type=click.IntRange(1), help="Number of backends.")
def main(rounds: int, seconds: float, save: bool, gateways: tuple[int, ...], servers: int) -> None:
    """Compare the default gateway policy with least-loaded."""
    backends = free_ports(servers)
    with run(backends[-1], sys.executable, str(Path(__file__).resolve()), "serve", *map(str, backends)):
        figures = common.summarize_rounds(
            {
                f"{count} x {policy}": [
                    measure(count, policy, backends, seconds, seed) for seed in range(rounds)
                ]
                for count in gateways
                for policy in POLICIES
            }
        )
    common.print_table(
        ("gateways", "mean", "p99"),
        [
            (name, *(f"{found[key]['median']:.2f}" for key in ("mean", "p99")))
            for name, found in figures.items()
        ],
    )
    if save:
        common.record("gateway_policies", {"rounds": rounds, "seconds": seconds, "servers": servers}, figures)


if __name__ == "__main__":
    if sys.argv[1:2] == ["serve"]:
        asyncio.run(serve([int(port) for port in sys.argv[2:]]))
    else:
        main()
