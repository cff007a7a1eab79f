"""Starts Ray for a benchmark or a test. With its defaults, it would contact other hosts."""

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

LOOPBACK_ONLY = {"RAY_USAGE_STATS_ENABLED": "0", "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0"}
NO_ACCELERATORS = {"num_gpus": 0, "resources": {"TPU": 0}}
"""Ray would ask a cloud metadata service about a TPU."""


@contextmanager
def start_ray(workers: int, store_bytes: int | None = None, gpus: int = 0) -> Iterator[Any]:
    """Yield the module `ray`, connected to a new one-node cluster. It believes in `gpus` without looking for them.

    Call it once per process: Ray caches the authentication token that it writes to the temporary home directory.
    Start its clients within the block, so that they inherit the environment.
    """
    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as home,
        patch.dict(os.environ, LOOPBACK_ONLY, HOME=home),
    ):
        # Without this file, Ray queries cloud metadata services, even when usage statistics are off.
        Path(home, "ray_bootstrap_config.yaml").write_text("provider: {type: local}\n")
        import ray

        ray.init(
            "local",
            num_cpus=workers,
            **NO_ACCELERATORS | {"num_gpus": gpus},
            object_store_memory=store_bytes,
            include_dashboard=False,
            log_to_driver=False,
            _node_ip_address="127.0.0.1",
        )
        try:
            yield ray
        finally:
            ray.shutdown()


@contextmanager
def add_node(ray: Any, workers: int, store_bytes: int | None = None) -> Iterator[None]:
    """Let the cluster of `start_ray` have one more node. Leaving the block ends that node."""
    parameters = ray._private.parameter.RayParams(
        gcs_address=ray.get_runtime_context().gcs_address,
        node_ip_address="127.0.0.1",
        num_cpus=workers,
        **NO_ACCELERATORS,
        object_store_memory=store_bytes,
        include_log_monitor=False,
    )
    node = ray._private.node.Node(parameters, head=False)
    try:
        yield
    finally:
        node.kill_all_processes(check_alive=False, allow_graceful=True)
