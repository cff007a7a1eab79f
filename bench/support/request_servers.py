"""Starts zlb peers or Celery workers on loopback, and sends requests to either."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import zlb
from zlb.core.ids import Endpoint
from zlb.drivers.free_ports import find_free_port

BENCH = Path(__file__).resolve().parents[1]
PATIENCE_S = 120
CELERY = "celery"
"""Stands for the Celery application, in place of a peer's endpoint."""
Submit = Callable[[str, Any], Callable[[], Any]]
"""Sends a request, and returns a function that waits for its result."""


def _start(cleanup: ExitStack, command: Sequence[str], sign: str) -> Callable[[], list[str]]:
    """Start a server, and return a function that waits until its log has `sign` and returns the log's lines."""
    log = Path(f"server-{time.monotonic_ns()}.log").absolute()
    with log.open("w") as file:
        process = cleanup.enter_context(subprocess.Popen(command, stdout=file, stderr=file, cwd=BENCH))
    cleanup.callback(process.terminate)

    def wait() -> list[str]:
        deadline = time.monotonic() + PATIENCE_S
        while sign not in log.read_text():
            if process.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"{command} has not started: {log.read_text()}")
            time.sleep(0.05)
        return log.read_text().splitlines()

    return wait


@contextmanager
def running_peers(options: Sequence[Sequence[str]]) -> Iterator[str]:
    """Run a linked one-slot peer for each list of options, and yield the first one's endpoint."""
    endpoints: list[str] = []
    with ExitStack() as cleanup:
        for own in options:
            command = [
                sys.executable,
                "-m",
                "zlb",
                "peer",
                "--listen=tcp://127.0.0.1:*",
                "--json",
                "--slots=1",
            ]
            command += ["--nice=0", "--simd=hashlib", "--tasks=support.request_work", *own]
            command += [f"--peer={endpoint}" for endpoint in endpoints]
            lines = _start(cleanup, command, "serving the tasks")()
            endpoints.append(json.loads(next(line for line in lines if '"endpoint"' in line))["endpoint"])
        yield endpoints[0]


@contextmanager
def running_celery(workers: int, *options: str) -> Iterator[str]:
    """Run Redis without persistence, and so many Celery workers with these options."""
    port = find_free_port(Endpoint("tcp://127.0.0.1:16379")).rpartition(":")[2]
    os.environ["BENCH_REDIS"] = f"redis://127.0.0.1:{port}"
    with ExitStack() as cleanup:
        _start(cleanup, ["redis-server", "--bind", "127.0.0.1", "--port", port, "--save", ""], "Ready to")()
        command = [sys.executable, "-um", "celery", "--app=support.celery_work", "worker", *options]
        command += ["--without-gossip", "--without-mingle", "--without-heartbeat"]
        for wait in [_start(cleanup, [*command, f"--hostname=w{n}"], "[queues]") for n in range(workers)]:
            wait()
        yield CELERY


@contextmanager
def connect(where: str) -> Iterator[Submit]:
    """With Celery, a result must be awaited by the thread that has sent the request."""
    if where == CELERY:
        from support.celery_work import app

        yield lambda task, value: app.tasks[task].delay(value).get
        return
    with zlb.Grid(where) as grid:
        serving = grid.options(balance=True)
        yield lambda task, value: serving.submit(task, value).result
