"""How long do requests wait for a slot behind gateways with --slots, and behind HAProxy?

Eight backends serve two requests at a time, and queue the rest. Requests arrive at random, at 80 % of that capacity,
and their durations are lognormal with sigma 1. All contenders get the same requests at the same time, each with
backends of its own. A request's wait lasts from its sending until a backend begins to work on it.
"""

import asyncio
import random
import statistics
import tempfile
import time
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

import click
from gateway import GATEWAY, configure_haproxy, find_haproxy, name_backends, run, time_request
from support import common

from tests.support.ports import free_ports

BALANCERS, BACKENDS, SLOTS, LOAD = 4, 8, 2, 0.8


class Contender:
    """Balancers, their backends, and what those have measured."""

    def __init__(self, balancers: int) -> None:
        self.ports = free_ports(balancers)
        self.backends: list[int] = []
        self.waits_s: list[float] = []
        self.overflows = 0
        """Requests that reached a backend whose slots were all taken."""

    async def start_backends(self, stack: AsyncExitStack) -> None:
        for _ in range(BACKENDS):
            server = await asyncio.start_server(
                partial(self._serve, asyncio.Semaphore(SLOTS)), "127.0.0.1", 0
            )
            stack.callback(server.close)
            self.backends.append(server.sockets[0].getsockname()[1])

    async def ask(self, balancer: int, work_s: float) -> None:
        await time_request(self.ports[balancer % len(self.ports)], f"/?{time.monotonic()}&{work_s}")

    async def _serve(
        self, slots: asyncio.Semaphore, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        head = await reader.readuntil(b"\r\n\r\n")
        sent_at, work_s = map(float, head.split()[1].removeprefix(b"/?").split(b"&"))
        self.overflows += slots.locked()
        async with slots:
            self.waits_s.append(time.monotonic() - sent_at)
            await asyncio.sleep(work_s)
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
        writer.close()


async def start_contenders(stack: AsyncExitStack) -> dict[str, Contender]:
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    contenders = {}
    for name, options in ("4 gateways, --slots", [f"--slots={SLOTS}"]), ("4 gateways, gossip only", []):
        ours = contenders[name] = Contender(BALANCERS)
        await ours.start_backends(stack)
        hub = f"127.0.0.1:{free_ports(1)[0]}"
        for port in ours.ports:
            link = "--gossip" if port == ours.ports[0] else "--peer"
            words = f"--listen=127.0.0.1:{port}", link, hub, *options, *name_backends(ours.backends)
            stack.enter_context(run(port, *GATEWAY, *words))
    if not find_haproxy():
        click.echo("HAProxy is not installed, so its rows are left out", err=True)
        return contenders
    for name, count, limit in (
        ("4 HAProxy, leastconn", BALANCERS, ""),
        ("1 HAProxy, maxconn", 1, f"maxconn {SLOTS}"),
    ):
        theirs = contenders[name] = Contender(count)
        await theirs.start_backends(stack)
        for port in theirs.ports:
            stack.enter_context(
                run(port, *configure_haproxy(folder, port, theirs.backends, "leastconn", limit))
            )
    return contenders


async def measure(seed: int, requests: int, mean_s: float) -> dict[str, dict[str, float]]:
    rng = random.Random(seed)
    async with AsyncExitStack() as stack:
        contenders = await start_contenders(stack)
        due_at = time.monotonic() + 1
        async with asyncio.TaskGroup() as clients:
            for _ in range(requests):
                due_at += mean_s * rng.expovariate(LOAD * BACKENDS * SLOTS)
                balancer = rng.randrange(BALANCERS)
                work_s = mean_s * rng.lognormvariate(-0.5, 1)
                await asyncio.sleep(due_at - time.monotonic())
                for contender in rng.sample(list(contenders.values()), len(contenders)):
                    clients.create_task(contender.ask(balancer, work_s))
    return {
        name: {
            "mean_ms": 1000 * statistics.mean(contender.waits_s),
            "p99_ms": 1000 * statistics.quantiles(contender.waits_s, n=100)[98],
            "overflows": contender.overflows,
        }
        for name, contender in contenders.items()
    }


@click.command()
@common.options(1, 1.0, "Mean duration of a request.")
@click.option("--requests", default=5000, show_default=True, help="Requests for each contender.")
def main(rounds: int, seconds: float, save: bool, requests: int) -> None:
    """Measure the wait for a slot. The default run takes seven minutes."""
    results: dict[str, list[dict[str, float]]] = {}
    for seed in range(rounds):
        for name, found in asyncio.run(measure(seed, requests, seconds)).items():
            results.setdefault(name, []).append(found)
    figures = common.summarize_rounds(results)
    rows = [(name, *(f"{figure['median']:,.0f}" for figure in row.values())) for name, row in figures.items()]
    common.print_table(("", "mean wait, ms", "p99, ms", "requests over the limit"), rows)
    if save:
        common.record("gateway_queue", {"rounds": rounds, "seconds": seconds, "requests": requests}, figures)


if __name__ == "__main__":
    main()
