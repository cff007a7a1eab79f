"""The expert as a deployment of Ray Serve. Clients use its handle, which is faster than HTTP."""

import ipaddress
import os
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from unittest.mock import patch

import numpy as np
import psutil
from local_ray import start_ray

from support import expert

BENCH = Path(__file__).resolve().parents[1]


@contextmanager
def running_ray_serve(replicas: int, in_flight: int) -> Iterator[Callable[[np.ndarray], Awaitable[Any]]]:
    """Yield the function that sends a request. Call this once per process."""
    with patch.dict(os.environ, PYTHONPATH=str(BENCH)), start_ray(replicas):
        from ray import serve

        class Expert:
            def __init__(self) -> None:
                bind_replica_to_loopback()

            @serve.batch(max_batch_size=expert.BATCH)  # type: ignore[untyped-decorator]
            async def __call__(self, rows: list[np.ndarray]) -> list[np.ndarray]:
                return expert.compute(rows)

        # The default of five ongoing requests would keep its batches small.
        options = {"max_ongoing_requests": in_flight, "logging_config": {"enable_access_log": False}}
        deployment = serve.deployment(Expert, num_replicas=replicas, **options)
        serve.start(proxy_location="Disabled")
        try:
            handle = serve.run(deployment.bind(), route_prefix=None)
            _require_loopback()
            yield handle.remote
        finally:
            serve.shutdown()


def bind_replica_to_loopback() -> None:
    """After its constructor, each replica opens a gRPC port on all interfaces, and no option changes that."""
    from ray.serve._private import replica

    add_port = replica.add_port_to_grpc_server
    replica.add_port_to_grpc_server = lambda server, _address: add_port(server, "127.0.0.1:0")


def _require_loopback() -> None:
    for process in psutil.Process(), *psutil.Process().children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            for link in process.net_connections("tcp"):
                host = link.laddr.ip.removeprefix("::ffff:")
                if link.status == psutil.CONN_LISTEN and not ipaddress.ip_address(host).is_loopback:
                    raise RuntimeError(f"{process.name()} listens beyond loopback, at {link.laddr}")
