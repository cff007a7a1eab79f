"""What does a request cost in a gateway, beside HAProxy and Caddy?

Each proxy has one core and eight backends, which are ports of one nginx. That shares another core with wrk, which keeps
32 connections busy. The latency is measured with one connection. Each round takes all proxies in turn.

The gateway with `--slots` is not the arbiter, so each of its requests takes a round trip to a second gateway, whose CPU
time is included. It needs nginx and wrk, and leaves out rivals that are not installed.
"""

import asyncio
import math
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import pairwise
from pathlib import Path
from statistics import median

import click
from support import common

from tests.support.ports import free_ports

CONNECTIONS, BACKENDS = 32, 8
GATEWAY = sys.executable, "-m", "zlb.cli.main", "gateway"
WITHOUT_UVLOOP = "import sys; sys.modules['uvloop'] = None; from zlb.cli.main import main; main()"
START_S = 30
HAPROXY = """
global
  stats socket {socket} mode 600 level admin
  nbthread 1
defaults
  mode http
  timeout connect 5s
  timeout queue 60s
  timeout client 60s
  timeout server 60s
frontend web
  bind 127.0.0.1:{port}
  default_backend app
backend app
  balance {balance}
"""
NGINX = """
daemon off; master_process off; pid nginx.pid; error_log stderr;
events {{ worker_connections 4096; }}
http {{
  access_log off; keepalive_requests 1000000000;
  client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
  server {{ {listen} return 200 hello; }}
}}
"""
CADDY = """{{
\tadmin off
\tauto_https off
\tlog {{
\t\toutput discard
\t}}
}}
http://127.0.0.1:{port} {{
\tbind 127.0.0.1
\treverse_proxy {backends} {{
\t\tlb_policy least_conn
\t}}
}}
"""


def name_backends(ports: Iterable[int]) -> list[str]:
    """Return the options of a gateway for these backends."""
    return [f"--backend=127.0.0.1:{port}" for port in ports]


def find_haproxy() -> str | None:
    """Return the program, if it is installed."""
    return shutil.which("haproxy") or shutil.which("haproxy", path="/usr/sbin")


def configure_haproxy(
    folder: Path, port: int, servers: Iterable[int], balance: str = "random(2)", server_options: str = ""
) -> tuple[str, ...]:
    """Return the command for an HAProxy at `port`, whose stats socket is the file of that name in `folder`."""
    configuration = folder / f"{port}.cfg"
    named = "".join(f"  server s{one} 127.0.0.1:{one} {server_options}\n" for one in servers)
    configuration.write_text(HAPROXY.format(socket=folder / str(port), port=port, balance=balance) + named)
    return find_haproxy() or "haproxy", "-db", "-q", "-f", str(configuration)


@contextmanager
def run(port: int, *command: str) -> Iterator[int]:
    """Run a process that listens at `port`, once it does; yield its id."""
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            until = time.monotonic() + START_S
            while not is_listening(port):
                if process.poll() is not None or time.monotonic() > until:
                    raise click.ClickException(f"{command[0]} did not start")
                time.sleep(0.02)
            yield process.pid
        finally:
            process.terminate()


def is_listening(port: int) -> bool:
    """Whether somebody takes connections at that port of this machine."""
    import socket

    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


async def time_request(port: int, path: str = "/", headers: str = "") -> float:
    """Return the latency in seconds of one request on a new connection. Each of `headers` ends with CRLF."""
    began = time.perf_counter()
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(f"GET {path} HTTP/1.1\r\nHost: a\r\n{headers}Connection: close\r\n\r\n".encode())
    answer = await reader.read()
    writer.close()
    if b" 200 " not in answer[:20]:
        raise click.ClickException(f"the proxy answered {answer[:60]!r}")
    return time.perf_counter() - began


def pin(core: int) -> tuple[str, ...]:
    """Return the prefix that runs a command on the first (0) or last (-1) core."""
    return "taskset", "-c", str(sorted(os.sched_getaffinity(0))[core])


def run_wrk(port: int, connections: int, seconds: float) -> dict[str, float]:
    """Return the number of requests, their rate and their median latency in µs."""
    duration = f"-d{max(1, math.ceil(seconds))}"
    command = (
        *pin(0),
        "wrk",
        "-t1",
        f"-c{connections}",
        duration,
        "--latency",
        f"http://127.0.0.1:{port}/page",
    )
    report = subprocess.check_output(command, text=True)
    found = re.search(r"50%\s+([\d.]+)(\w+).*?(\d+) requests in.*Requests/sec:\s+([\d.]+)", report, re.DOTALL)
    if found is None or "Non-2xx" in report or "Socket errors" in report:
        raise click.ClickException(f"requests have failed:\n{report}")
    median_us = float(found[1]) * {"us": 1, "ms": 1e3, "s": 1e6}[found[2]]
    return {"requests": int(found[3]), "per_s": float(found[4]), "median_us": median_us}


def measure(port: int, processes: list[int], seconds: float) -> dict[str, float]:
    """Return the requests per second, the CPU time of `processes` for each, and the latency of a lone request."""
    before_s = sum(map(common.read_cpu_s, processes))
    busy = run_wrk(port, CONNECTIONS, seconds)
    used_s = sum(map(common.read_cpu_s, processes)) - before_s
    return {
        "per_s": busy["per_s"],
        "cpu_us": 1e6 * used_s / max(1, busy["requests"]),
        "latency_us": run_wrk(port, 1, 1)["median_us"],
    }


def start_proxies(
    stack: ExitStack, folder: Path, backends: list[int], against: Path | None
) -> dict[str, tuple[int, list[int]]]:
    """Return the port and the processes of each contender."""
    ours, logging, other, plain, arbiter, gossip, limited, haproxy, caddy = free_ports(9)

    def start(port: int, *command: str) -> int:
        return stack.enter_context(run(port, *pin(-1), *command))

    def start_gateway(port: int, *command: str) -> int:
        return start(port, *command, f"--listen=127.0.0.1:{port}", *name_backends(backends))

    proxies = {
        "zlb": (ours, [start_gateway(ours, *GATEWAY)]),
        "zlb --access-log": (
            logging,
            [start_gateway(logging, *GATEWAY, f"--access-log={folder}/access.log")],
        ),
    }
    if against is not None:
        command = "env", "PYTHONSAFEPATH=1", f"PYTHONPATH={against}", *GATEWAY
        return {str(against): (other, [start_gateway(other, *command)])} | proxies
    pair = [
        start_gateway(arbiter, *GATEWAY, f"--slots={CONNECTIONS}", f"--gossip=127.0.0.1:{gossip}"),
        start_gateway(limited, *GATEWAY, f"--slots={CONNECTIONS}", f"--peer=127.0.0.1:{gossip}"),
    ]
    proxies |= {
        "zlb without uvloop": (
            plain,
            [start_gateway(plain, sys.executable, "-c", WITHOUT_UVLOOP, "gateway")],
        ),
        "zlb --slots": (limited, pair),
    }
    if find_haproxy():
        proxies["HAProxy"] = (
            haproxy,
            [start(haproxy, *configure_haproxy(folder, haproxy, backends, "leastconn"))],
        )
    if shutil.which("caddy"):
        addresses = " ".join(f"127.0.0.1:{port}" for port in backends)
        (folder / "Caddyfile").write_text(CADDY.format(port=caddy, backends=addresses))
        homes = f"XDG_CONFIG_HOME={folder}", f"XDG_DATA_HOME={folder}"
        proxies["Caddy"] = (
            caddy,
            [start(caddy, "env", *homes, "caddy", "run", "--config", str(folder / "Caddyfile"))],
        )
    return proxies


@click.command()
@common.options(3, 3.0, "Length of each measurement.")
@click.option(
    "--against",
    type=click.Path(exists=True, path_type=Path),
    help="Compare with this checkout instead of the rivals.",
)
def main(rounds: int, seconds: float, save: bool, against: Path | None) -> None:
    """Measure gateways."""
    nginx = shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin")
    if nginx is None or shutil.which("wrk") is None:
        raise click.ClickException("this benchmark needs nginx and wrk")
    results: dict[str, list[dict[str, float]]] = {}
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        backends = free_ports(BACKENDS)
        listen = " ".join(f"listen 127.0.0.1:{port};" for port in backends)
        (folder / "nginx.conf").write_text(NGINX.format(listen=listen))
        stack.enter_context(run(backends[-1], *pin(0), nginx, "-p", str(folder), "-c", "nginx.conf"))
        proxies = start_proxies(stack, folder, backends, against)
        for _ in range(rounds):
            for name, (port, processes) in proxies.items():
                results.setdefault(name, []).append(measure(port, processes, seconds))
    figures = common.summarize_rounds(results)
    cell = "{median:,.1f} ({min:,.0f} - {max:,.0f})"
    rows = [(name, *map(cell.format_map, row.values())) for name, row in figures.items()]
    common.print_table(("", "requests/s", "CPU per request, µs", "median latency, µs"), rows)
    if against is not None:
        for base, name in pairwise(results):
            pairs = zip(results[name], results[base], strict=True)
            ratio = median(ours["cpu_us"] / theirs["cpu_us"] for ours, theirs in pairs)
            print(f"CPU per request, median of the rounds: {name} / {base} = {ratio:.2f}")
    if save:
        common.record("gateway", {"rounds": rounds, "seconds": seconds, "connections": CONNECTIONS}, figures)


if __name__ == "__main__":
    main()
