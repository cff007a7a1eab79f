"""What `zlb web` costs, and how fast a browser hashes.

kernel      one Web Worker against the native sse2 loop and WebCrypto
volunteers  CPU and memory of the server, and CPU of the coordinator, with scripted volunteers
drawing     time from a snapshot of 1,000 peers to the painted page
overhead    a job's speed with and without the server and an open dashboard, all on this machine
"""

import asyncio
import json
import os
import platform
import random
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median
from tempfile import NamedTemporaryFile, TemporaryDirectory
from typing import Any

import aiohttp
import click
import msgspec
import numpy as np
import psutil
from support import common

from tests.support.browsers import open_chromium
from zlb.drivers.process_setup import prepare_process
from zlb.kernels.hashes.kernel import SHA256
from zlb.kernels.hashes.searching.webassembly import WasmSearch
from zlb.web.snapshot import HISTORY_SAMPLES, GridSnapshot

START, PARAMS = 10**12, {"difficulty": 200}
ENDLESS = "--range", "1T:9T", "--difficulty", "200", "--quiet"
VOLUNTEERS, VOLUNTEER_RATE, PEERS = 500, 1e7, 1_000
Figures = dict[str, float]

IN_WORKER = """([program, slice]) => new Promise((resolve) => {
  const isNew = !window.worker;
  window.worker ??= new Worker("/static/worker.js", {type: "module"});
  const began = performance.now();
  worker.onmessage = ({data}) => resolve(1000 * data.hashes / (performance.now() - began));
  worker.postMessage({program: isNew && JSON.parse(program), slice});
})"""
WEBCRYPTO = """async (batch) => {
  const encoder = new TextEncoder(), began = performance.now();
  let count = 0;
  const hash = () => crypto.subtle.digest("SHA-256", encoder.encode(String(1e12 + count++)));
  while (performance.now() - began < 200) await (batch > 1 ? Promise.all(Array.from({length: batch}, hash)) : hash());
  return 1000 * count / (performance.now() - began);
}"""
DRAW = """async (text) => {
  const {draw} = await import("/static/panels.js");
  await new Promise(requestAnimationFrame);
  const began = performance.now();
  draw(JSON.parse(text), true);
  await new Promise((resolve) => setTimeout(resolve));  // runs once this frame is painted
  return performance.now() - began;
}"""
LENIENT_SUBMIT = """
from zlb.cli.commands.submit import main
from zlb.protocols.search.verification.samples import SampleChecker
SampleChecker.find_fault = lambda *arguments: ""
main()
"""
"""Scripted volunteers do not hash, so their coordinator must accept invented samples. The server is unmodified."""


@contextmanager
def run(
    *arguments: str, module: tuple[str, str] = ("-m", "zlb.cli.main")
) -> Iterator[tuple[psutil.Process, Any]]:
    """Yield a command's process and its first line of JSON."""
    with (
        NamedTemporaryFile() as output,
        subprocess.Popen([sys.executable, *module, *arguments, "--json"], stdout=output) as process,
    ):
        try:
            while "\n" not in (text := Path(output.name).read_text()):
                if process.poll() is not None:
                    raise click.ClickException(f"{arguments[0]} has failed")
                time.sleep(0.05)
            yield psutil.Process(process.pid), json.loads(text.splitlines()[0])
        finally:
            process.terminate()


@contextmanager
def run_grid(*peer_options: str) -> Iterator[tuple[str, psutil.Process, Any]]:
    with (
        run("peer", "--listen", "tcp://127.0.0.1:*", *peer_options) as (_, peer),
        run("web", "--listen", "127.0.0.1:0", "--lend", "--peer", peer["endpoint"]) as (server, links),
    ):
        yield peer["endpoint"], server, links


def cpu_seconds(*processes: psutil.Process) -> float:
    return sum(sum(process.cpu_times()[:2]) for process in processes)


def kernel(rounds: int, _seconds: float) -> Figures:
    count, flag = 4_000_000, np.zeros(1, np.uint8)
    work = WasmSearch(SHA256.puzzle(PARAMS)).prepare_slice(START, START + count, 1, ())
    arguments = work.program.json.decode(), msgspec.to_builtins(work.fields)
    os.environ["ZLB_SIMD"] = "sse2" if platform.machine() == "x86_64" else "generic"
    search = SHA256.prepare(PARAMS)
    del os.environ["ZLB_SIMD"]
    rates = []
    with run_grid() as (_, _, links), open_chromium() as browser:
        page = browser.new_page()
        page.goto(links["lend_url"])
        for _ in range(1 + 3 * rounds):
            began = time.perf_counter()
            search.search(START, START + count, flag, 1)
            native = count / (time.perf_counter() - began)
            wasm = page.evaluate(IN_WORKER, list(arguments))
            rates.append(
                (wasm, wasm / native, wasm / max(page.evaluate(WEBCRYPTO, batch) for batch in (1, 256)))
            )
    wasm, native, webcrypto = map(median, zip(*rates[1:], strict=True))
    return {
        "browser thread, M/s": wasm / 1e6,
        "× native sse2": native,
        "× WebCrypto": webcrypto,
    }


async def volunteer(session: aiohttp.ClientSession, url: str, answered: list[int]) -> None:
    """Answer as one core would: after the same time, and with as many samples."""
    page, _, token = url.partition("#token=")
    slices: asyncio.Queue[Any] = asyncio.Queue()

    async def answer() -> None:
        while True:
            work = await slices.get()
            offsets = range(work["first"], work["end"])
            await asyncio.sleep(busy_s := len(offsets) / VOLUNTEER_RATE)
            passed = [
                random.sample(offsets, len(offsets) >> mask.bit_count()) for mask, _ in work["patterns"]
            ]
            await link.send_json(
                {"run": work["run"], "stopped": work["end"], "passed": passed, "busy_ms": 1000 * busy_s}
            )
            answered[0] += len(offsets)

    await asyncio.sleep(3 * random.random())
    async with (
        session.ws_connect(f"{page}/socket", protocols=("zlb", token)) as link,
        asyncio.TaskGroup() as group,
    ):
        await link.send_json({"secret": os.urandom(16).hex(), "cores": 1})
        group.create_task(answer())
        while (message := await link.receive_json())["type"] != "end":
            if message["type"] == "run":
                slices.put_nowait(message)
                if not answered[1]:  # once, so that the server's memory includes the compiler
                    answered[1] = 1
                    await session.head(
                        f"{page}/programs/{message['program']}", headers={"Authorization": token}
                    )
        raise click.ClickException(message["reason"])


def volunteers(_rounds: int, seconds: float) -> Figures:
    async def measure() -> Figures:
        answered = [0, 0]
        async with (
            aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)) as session,
            asyncio.TaskGroup() as group,
        ):
            tasks = [
                group.create_task(volunteer(session, links["lend_url"], answered)) for _ in range(VOLUNTEERS)
            ]
            await asyncio.sleep(15)  # leases start short
            before = np.array([cpu_seconds(server), cpu_seconds(coordinator), answered[0]])
            await asyncio.sleep(4 * seconds)
            used = (np.array([cpu_seconds(server), cpu_seconds(coordinator), answered[0]]) - before) / (
                4 * seconds
            )
            memory = server.memory_info().rss
            for task in tasks:
                task.cancel()
        return {
            f"server with {VOLUNTEERS} volunteers, cores": used[0],
            "server, MB": memory / 1e6,
            "coordinator without sample checks, cores": used[1],
            "volunteers kept busy, %": 100 * used[2] / VOLUNTEERS / VOLUNTEER_RATE,
        }

    with (
        run_grid("--slots", "1", "--max-cpu", "5%", "--nice", "0") as (peer, server, links),
        run("--peer", peer, *ENDLESS, module=("-c", LENIENT_SUBMIT)) as (coordinator, _),
    ):
        return asyncio.run(measure())


def drawing(rounds: int, _seconds: float) -> Figures:
    def make_snapshot() -> str:
        same = {"state": "busy", "idle_reason": "", "slots": 4, "trust": 0.9, "version": "0.2.0"}
        same |= {"cpu": 0.9, "memory_used": 2**30, "memory_total": 2**34, "gpus": [], "labels": []}
        same |= {"hash_devices": []}
        peers = [
            same
            | {"node": f"p{number}", "title": f"peer-{number}", "speed": 1e8 * random.random()}
            | {"load_history": [random.randrange(200) / 10 for _ in range(HISTORY_SAMPLES)]}
            for number in range(PEERS)
        ]
        return msgspec.json.encode(GridSnapshot(peers=peers)).decode()

    times = []
    with run_grid() as (_, _, links), open_chromium() as browser:
        for _ in range(rounds):
            with browser.new_page() as page:
                page.route_web_socket("**/api/live", lambda _: None)
                page.goto(links["url"], wait_until="networkidle")
                times.append([page.evaluate(DRAW, make_snapshot()) for _ in range(2)])
    first, update = map(median, zip(*times, strict=True))
    return {f"first drawing of {PEERS} peers, ms": first, "update, ms": update}


def overhead(rounds: int, seconds: float) -> Figures:
    """Compare the CPU time that the job's threads get, which varies far less than a shared host's hash rate."""

    def measure() -> float:
        time.sleep(1)
        before, began = _kernel_seconds(worker), time.perf_counter()
        time.sleep(seconds)
        return (_kernel_seconds(worker) - before) / (time.perf_counter() - began)

    losses = []
    with (
        run("peer", "--listen", "tcp://127.0.0.1:*") as (worker, peer),
        run("submit", "--peer", peer["endpoint"], *ENDLESS),
        run("web", "--listen", "127.0.0.1:0", "--peer", peer["endpoint"]) as (server, links),
        open_chromium() as browser,
    ):
        page = browser.new_page()
        page.goto(links["url"])
        page.wait_for_selector(".map .done")
        children = psutil.Process().children(recursive=True)
        chromium = [process for process in children if "python" not in process.name()]
        for _ in range(rounds):
            watched = measure()
            with _suspended(chromium):
                served = measure()
                with _suspended([server]):
                    alone = measure()
            losses.append((100 * (1 - served / alone), 100 * (1 - watched / alone)))
            time.sleep(1)
    remote, local = map(median, zip(*losses, strict=True))
    return {"slowdown by the server, %": remote, "with Chromium on the same cores, %": local}


def _kernel_seconds(peer: psutil.Process) -> float:
    return sum(thread.user_time for thread in peer.threads() if thread.id != peer.pid)


@contextmanager
def _suspended(processes: list[psutil.Process]) -> Iterator[None]:
    with ExitStack() as stack:
        for process in filter(psutil.Process.is_running, processes):
            process.suspend()
            stack.callback(process.resume)
        yield


PARTS = {part.__name__: part for part in (kernel, volunteers, drawing, overhead)}


@click.command(help=__doc__)
@click.argument("parts", nargs=-1, type=click.Choice(list(PARTS)))
@common.options(rounds=5, seconds=2.0, of="Length of one measurement.")
def main(parts: tuple[str, ...], rounds: int, seconds: float, save: bool) -> None:
    prepare_process()
    figures: Figures = {}
    with TemporaryDirectory() as os.environ["ZLB_STATE_DIR"]:
        for part in parts or PARTS:
            figures |= PARTS[part](rounds, seconds)
    common.print_table(("figure", "value"), [(name, f"{value:.2f}") for name, value in figures.items()])
    if save:
        common.record("web", {"rounds": rounds, "seconds": seconds}, figures)


if __name__ == "__main__":
    main()
