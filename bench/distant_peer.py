"""One peer with four slots behind a relay that delays both directions: how busy do calls and searches keep it?"""

import asyncio
import os
import socket
import statistics
import tempfile
import threading
import time
from functools import partial

import click
from remote_calls import start_peer, time_once
from support import common

import zlb

SLOTS = 4
CALL_S = 0.02


async def relay(listener: socket.socket, port: int, delay_s: float) -> None:
    later = partial(asyncio.get_running_loop().call_later, delay_s)

    async def carry(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while data := await reader.read(1 << 20):
            later(writer.write, data)
        later(writer.close)

    async def connect(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(carry(reader, far_writer), carry(far_reader, writer), return_exceptions=True)

    await (await asyncio.start_server(connect, sock=listener)).serve_forever()


def measure(grid: zlb.Grid, seconds: float) -> dict[str, float]:
    list(grid.map(time.sleep, [0.1] * 2 * SLOTS))
    naps, data = [CALL_S] * round(seconds * SLOTS / CALL_S), os.urandom(50_000_000)
    numbers = range(round(seconds * SLOTS * 1000))
    return {
        "map": seconds / time_once(lambda: list(grid.map(time.sleep, naps))),
        "submit": seconds
        / time_once(lambda: [future.result() for future in [grid.submit(time.sleep, nap) for nap in naps]]),
        "search": seconds
        / time_once(lambda: grid.search("sleep", numbers, seconds=0.001, until="all").result()),
        "argument_MB_s": 50 / time_once(lambda: grid.submit(len, data).result()),
    }


@click.command(help=__doc__)
@click.option("--rtt-ms", default=100.0, show_default=True, help="Round trip time.")
@common.options(rounds=1, seconds=10.0, of="Work per slot in each measurement.")
def main(rtt_ms: float, rounds: int, seconds: float, save: bool) -> None:
    listener = socket.create_server(("127.0.0.1", 0))
    distant = f"tcp://127.0.0.1:{listener.getsockname()[1]}"
    with tempfile.TemporaryDirectory() as state_dir:
        os.environ["ZLB_STATE_DIR"] = state_dir
        with start_peer(
            "--slots", str(SLOTS), "--listen", "tcp://127.0.0.1:*", "--advertise", distant
        ) as endpoint:
            serving = relay(listener, int(endpoint.rpartition(":")[2]), rtt_ms / 2000)
            threading.Thread(target=asyncio.run, args=[serving], daemon=True).start()
            measured = []
            for _ in range(rounds):
                with zlb.Grid(distant) as grid:
                    measured.append(measure(grid, seconds))
    figures = {key: statistics.median(found[key] for found in measured) for key in measured[0]}
    common.print_table(list(figures), [[f"{value:.2f}" for value in figures.values()]])
    if save:
        common.record("distant_peer", {"rtt_ms": rtt_ms, "seconds": seconds}, {"rounds": measured})


if __name__ == "__main__":
    main()
