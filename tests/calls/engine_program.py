"""Runs a Grid on a real cluster: `python engine_program.py dask|ray`, started by test_real_engines.py."""

import decimal
import os
import signal
import sys
import time
from contextlib import contextmanager
from pathlib import Path

import zlb


@contextmanager
def start_dask():
    from distributed import Client, LocalCluster

    loopback = {"host": "127.0.0.1", "scheduler_kwargs": {"dashboard": False}}
    loopback |= dict.fromkeys(("dashboard_address", "worker_dashboard_address"), "127.0.0.1:0")
    with LocalCluster(n_workers=2, threads_per_worker=1, **loopback) as cluster, Client(cluster) as client:
        yield client


def start_ray():
    import ray

    # Without this file, Ray asks cloud metadata services where it runs, even when usage statistics are off.
    (Path.home() / "ray_bootstrap_config.yaml").write_text("provider: {type: local}\n")
    resources = {"num_cpus": 2, "num_gpus": 0, "resources": {"TPU": 0}, "object_store_memory": 80 << 20}
    return ray.init("local", include_dashboard=False, _node_ip_address="127.0.0.1", **resources)


def die_once(log):
    """Return the number of attempts."""
    with log.open("a") as file:
        file.write("x")
    if log.read_text() == "x":
        os.kill(os.getpid(), signal.SIGKILL)
    return len(log.read_text())


def meet(directory, name, count):
    """Return only when `count` calls run at once."""
    (directory / name).touch()
    while len(os.listdir(directory)) < count:
        time.sleep(0.01)


def check_resizing(grid, client, directory):
    directory.mkdir()
    futures = [grid.submit(meet, directory, name, 3) for name in "abc"]
    client.cluster.scale(3)
    assert [future.result(120) for future in futures] == [None] * 3
    client.cluster.scale(1)
    while grid.count_slots() != 1:
        time.sleep(0.05)


def main():
    home = Path.home()
    with {"dask": start_dask, "ray": start_ray}[sys.argv[1]]() as engine:
        with zlb.Grid(engine=engine) as first, zlb.Grid(engine=engine) as second:
            futures = [grid.submit(os.urandom, 16) for grid in (first, second)]
            assert futures[0].result() != futures[1].result()
        with zlb.Grid(engine=engine) as grid:
            assert grid.count_slots() == 2
            assert isinstance(grid.submit(divmod, 1, 0).exception(), ZeroDivisionError)
            assert grid.submit(len, grid.put(bytes(1 << 20))).result() == 1 << 20
            with decimal.localcontext(prec=50):
                assert grid.submit(decimal.Decimal(2).sqrt).result() == decimal.Decimal(2).sqrt()

            results = grid.map(lambda n: die_once(home / "retried") if n == 50 else n, range(100))
            assert list(results) == [*range(50), 2, *range(51, 100)]
            error = grid.options(retries=0).submit(die_once, home / "once").exception()
            assert isinstance(error, zlb.WorkerLost), error
            assert (home / "once").read_text() == "x"

            [hit] = grid.search("sha256", range(2**20), difficulty=20, until="lowest").result()
            assert hit.n == 828028

            if sys.argv[1] == "dask":
                check_resizing(grid, engine, home / "met")


if __name__ == "__main__":
    main()
