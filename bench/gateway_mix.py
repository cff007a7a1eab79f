"""Does an HAProxy answer sooner if zlb tells it what it cannot see?

Four HAProxys share eight servers, which do one request after the other. One request in twenty takes a hundred times as
long as the others. Requests come at random moments, whether former ones are answered or not. `with zlb`: beside each
HAProxy runs a `zlb gateway --haproxy`. All is measured with equal servers, and with one that needs five times as long.
"""

import asyncio
import random
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from pathlib import Path
from statistics import quantiles

import click
from gateway import configure_haproxy, find_haproxy, run, time_request
from support import common

from tests.support.ports import free_ports

BALANCERS, SERVERS = 4, 8
LIGHT_S, HEAVY_S, HEAVY_SHARE = 0.01, 1.0, 0.05
LOAD = 0.6
SLOWNESSES = (1.0, 5.0)
"""How many times as long as others the first server needs."""
WARM_UP = 0.2
"""Part of the requests that is not measured."""
WAYS = (("random(2)", False), ("leastconn", False), ("random(2)", True), ("leastconn", True))


async def serve(first_slowness: float, ports: list[int]) -> None:
    """Be the servers: each does one request after the other."""

    def answer_in_turn(
        slowness: float,
    ) -> Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]:
        turn = asyncio.Lock()

        async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            head = await reader.read(1 << 16)
            async with turn:
                await asyncio.sleep(slowness * (HEAVY_S if b"/report" in head else LIGHT_S))
            writer.write(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok")
            writer.close()

        return answer

    for number, port in enumerate(ports):
        await asyncio.start_server(answer_in_turn(1.0 if number else first_slowness), "127.0.0.1", port)
    await asyncio.Event().wait()


async def ask(port: int, dice: random.Random) -> float:
    """Return how long a request takes, in s."""
    return await time_request(port, "/report" if dice.random() < HEAVY_SHARE else "/page")


async def drive(ports: list[int], seconds: float, seed: int) -> list[float]:
    """Send requests at random moments to random balancers. Return how long each took."""
    dice = random.Random(seed)
    per_s = LOAD * SERVERS / (HEAVY_SHARE * HEAVY_S + (1 - HEAVY_SHARE) * LIGHT_S)
    now, asked = time.perf_counter(), []
    until = now + seconds
    while now < until:
        now += dice.expovariate(per_s)
        await asyncio.sleep(now - time.perf_counter())
        asked.append(asyncio.create_task(ask(dice.choice(ports), dice)))
    took = await asyncio.gather(*asked)
    return took[int(WARM_UP * len(took)) :]


def balance(way: tuple[str, bool], servers: list[int], seconds: float, seed: int) -> dict[str, float]:
    """Measure one way to balance, by new processes."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        places = free_ports(BALANCERS)
        for port in places:
            stack.enter_context(run(port, *configure_haproxy(folder, port, servers, way[0])))
        gossip = free_ports(BALANCERS) if way[1] else []
        for port, place in zip(places, gossip, strict=False):
            words = "--haproxy", str(folder / str(port)), "--gossip", f"tcp://127.0.0.1:{place}"
            peer = () if place == gossip[0] else ("--peer", f"tcp://127.0.0.1:{gossip[0]}")
            command = sys.executable, "-m", "zlb.cli.main", "gateway"
            stack.enter_context(run(place, *command, *words, *peer))
        cuts = quantiles(asyncio.run(drive(places, seconds, seed)), n=100)
    return {"median_ms": 1e3 * cuts[49], "p90_ms": 1e3 * cuts[89], "p99_ms": 1e3 * cuts[98]}


@click.command()
@common.options(3, 20.0, "Length of each measurement.")
@click.option("--only", default="", help="Measure only what has this in its name.")
def main(rounds: int, seconds: float, only: str, save: bool) -> None:
    """Measure ways to balance light and heavy requests."""
    if find_haproxy() is None:
        raise click.ClickException("haproxy is not installed")
    results: dict[str, list[dict[str, float]]] = {}
    for slowness in SLOWNESSES:
        servers = free_ports(SERVERS)
        command = sys.executable, str(Path(__file__).resolve()), "serve", str(slowness), *map(str, servers)
        with run(servers[-1], *command):
            for seed in range(rounds):
                for way in WAYS:
                    kind = "equal servers" if slowness == 1 else "one is slow"
                    name = f"{kind}: {way[0]}{' with zlb' if way[1] else ''}"
                    if only in name:
                        results.setdefault(name, []).append(balance(way, servers, seconds, seed))
    figures = common.summarize_rounds(results)
    common.print_table(
        ("", "half within", "90 %", "99 %"),
        [
            (
                name,
                *(f"{found[key]['median']:,.0f} ms" for key in ("median_ms", "p90_ms")),
                "{median:,.0f} ms ({min:,.0f} - {max:,.0f})".format(**found["p99_ms"]),
            )
            for name, found in figures.items()
        ],
    )
    if save:
        common.record("gateway_mix", {"rounds": rounds, "seconds": seconds, "load": LOAD}, figures)


if __name__ == "__main__":
    if sys.argv[1:2] == ["serve"]:
        asyncio.run(serve(float(sys.argv[2]), [int(port) for port in sys.argv[3:]]))
    else:
        main()
