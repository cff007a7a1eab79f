"""How much memory does a gateway take with many open streams, and during one large download to a slower client?"""

import asyncio
from contextlib import suppress

import click
import psutil
from gateway import GATEWAY, name_backends, run
from support import common

from tests.support.ports import free_ports
from zlb.drivers.system.file_descriptors import raise_limit

MB = 1_000_000


async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Answer /N with N megabytes, and then keep the stream open."""
    megabytes = int((await reader.readuntil(b"\r\n\r\n")).split()[1][1:])
    writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nfirst\r\n")
    chunk = b"%x\r\n%b\r\n" % (MB, bytes(MB)) if megabytes else b""
    with suppress(ConnectionError, asyncio.CancelledError):  # the measurement is over
        for _ in range(megabytes):
            writer.write(chunk)
            await writer.drain()
        await reader.read()
    writer.close()


async def open_stream(port: int, megabytes: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    reader, writer = await asyncio.open_connection("127.0.0.1", port, limit=MB)
    writer.write(b"GET /%d HTTP/1.1\r\nHost: a\r\n\r\n" % megabytes)
    await reader.readuntil(b"first")
    return reader, writer


async def measure(streams: int, megabytes: int, stall_s: float) -> dict[str, float]:
    """Return the gateway's resident memory in MB."""
    port, backend = free_ports(2)
    server = await asyncio.start_server(serve, "127.0.0.1", backend)
    words = f"--listen=127.0.0.1:{port}", f"--max-requests={streams + 1}", *name_backends([backend])
    with run(port, *GATEWAY, *words) as pid:
        gateway = psutil.Process(pid)
        idle = peak = gateway.memory_info().rss
        reader, writer = await open_stream(port, megabytes)
        await asyncio.sleep(stall_s)
        for _ in range(megabytes):
            await reader.readexactly(MB)
            peak = max(peak, gateway.memory_info().rss)
        writer.close()

        opened = [await open_stream(port, 0) for _ in range(streams)]
        streaming = gateway.memory_info().rss
        for _, writer in opened:
            writer.close()
            await writer.wait_closed()
    server.close()
    return {"idle": idle / MB, "peak of the download": peak / MB, "with the streams": streaming / MB}


@click.command()
@common.options(1, 2.0, "How long the client of the download reads nothing.")
@click.option("--streams", default=10_000, show_default=True, help="Each needs two descriptors.")
@click.option("--megabytes", default=4000, show_default=True, help="Size of the download.")
def main(rounds: int, seconds: float, save: bool, streams: int, megabytes: int) -> None:
    """Measure a gateway's memory."""
    raise_limit()
    results = [asyncio.run(measure(streams, megabytes, seconds)) for _ in range(rounds)]
    figures = common.summarize_rounds({"zlb": results})["zlb"]
    common.print_table(
        ("", "RSS, MB"), [(name, f"{figure['median']:.1f}") for name, figure in figures.items()]
    )
    if save:
        common.record("gateway_memory", {"streams": streams, "megabytes": megabytes}, figures)


if __name__ == "__main__":
    main()
