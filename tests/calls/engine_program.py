"""Runs a Grid and the commands on a real cluster: `python engine_program.py dask|ray`. See test_real_engines.py."""

import decimal
import gc
import os
import re
import runpy
import signal
import subprocess
import sys
import time
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import zlb
from zlb.store.space import Space

LOCAL_RAY = runpy.run_path(str(Path(__file__).parents[2] / "bench/local_ray.py"))
add_node, start_ray = LOCAL_RAY["add_node"], LOCAL_RAY["start_ray"]
STORE_BYTES = 80 << 20


@contextmanager
def start_dask():
    from distributed import Client, LocalCluster

    loopback = {"host": "127.0.0.1", "scheduler_kwargs": {"dashboard": False}}
    loopback |= dict.fromkeys(("dashboard_address", "worker_dashboard_address"), "127.0.0.1:0")
    with LocalCluster(n_workers=2, threads_per_worker=1, **loopback) as cluster, Client(cluster) as client:
        yield client


def die_once(log):
    """Return the number of attempts. The first one kills the cluster's worker, which ends this process too."""
    with log.open("a") as file:
        file.write("x")
    if log.read_text() == "x":
        os.kill(os.getppid(), signal.SIGKILL)
        signal.pause()
    return len(log.read_text())


def meet(directory, name, count):
    """Return only when `count` calls run at once."""
    (directory / name).touch()
    while len(os.listdir(directory)) < count:
        time.sleep(0.01)


def check_objects(grid, directory):
    """Two calls with different objects run at once, and a third object is removed while they occupy all slots."""
    directory.mkdir()
    store = Path(Space().directory)
    used = grid.put(bytes(9 << 20))
    assert list(grid.map(len, [used] * 6)) == [9 << 20] * 6
    pieces = list(store.iterdir())
    assert len(pieces) == 2, pieces
    futures = [
        grid.submit(lambda name, _: meet(directory, name, 3), name, grid.put(bytes(5 << 20))) for name in "ab"
    ]
    wait_until(lambda: len(os.listdir(directory)) == 2)
    del used
    gc.collect()  # a finished map is part of a cycle
    wait_until(lambda: not any(map(Path.exists, pieces)))
    (directory / "c").touch()
    assert [future.result(120) for future in futures] == [None] * 2


def check_dask_resizing(grid, client, directory):
    client.wait_for_workers(2)  # while a killed worker restarts, Dask may queue two calls on the other
    directory.mkdir()
    futures = [grid.submit(meet, directory, name, 3) for name in "abc"]
    client.cluster.scale(3)
    assert [future.result(120) for future in futures] == [None] * 3
    client.cluster.scale(1)
    wait_until(lambda: grid.count_slots() == 1)


def check_dask_adapts(client, directory):
    """The cluster has one worker, and adds another only if it sees the second call."""
    directory.mkdir()
    client.cluster.adapt(minimum=1, maximum=2, interval="100ms", target_duration="10ms")
    with zlb.Grid(engine=client) as adaptive:
        futures = [adaptive.submit(meet, directory, name, 2) for name in "ab"]
        assert [future.result(120) for future in futures] == [None] * 2


def wait_until(condition):
    while not condition():
        time.sleep(0.05)


def check_ray_resizing(grid, ray, directory):
    directory.mkdir()
    futures = [grid.submit(meet, directory, name, 3) for name in "abc"]
    with add_node(ray, 1, STORE_BYTES):
        assert [future.result(120) for future in futures] == [None] * 3
    wait_until(lambda: grid.count_slots() == 2)


def check_commands(address, home):
    """The commands inherit the environment of `start_ray`."""
    zlb_command = sys.executable, "-m", "zlb"
    found = subprocess.check_output([*zlb_command, "submit", "--engine", address, "-d", "20"], text=True)
    assert found.startswith("828028\t"), found

    # The first attempt kills the cluster's worker, and the second runs until zlb is stopped. It leaves its
    # process group, so that a signal to that group does not end it.
    kill_worker = "kill -9 $(cut -d' ' -f4 /proc/$PPID/stat); exit"
    script = f"cd {home}; mkdir tried 2>&- && {{ {kill_worker}; }}; echo $$ >new; mv new pid; exec setsid sleep {{}}"
    run = [*zlb_command, "run", "-q", "--engine", address, "--workdir", "...", script, ":::", "999"]
    with subprocess.Popen(run, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
        wait_until(lambda: (home / "pid").exists() or process.poll() is not None)
        process.send_signal(signal.SIGTERM)
        said = process.stdout.read()
        assert process.wait() == 130, said
    assert re.fullmatch(rb"zlb: repeated 1 call \(1 after a machine left\).*\n", said), said
    command_line = Path("/proc", (home / "pid").read_text().strip(), "cmdline")
    wait_until(lambda: not (command_line.exists() and command_line.read_bytes()))


def main():
    home = Path.home()
    with {"dask": start_dask, "ray": partial(start_ray, 2, STORE_BYTES)}[sys.argv[1]]() as engine:
        with zlb.Grid(engine=engine) as first, zlb.Grid(engine=engine) as second:
            futures = [grid.submit(os.urandom, 16) for grid in (first, second)]
            assert futures[0].result() != futures[1].result()
        with zlb.Grid(engine=engine) as grid:
            assert grid.count_slots() == 2
            assert isinstance(grid.submit(divmod, 1, 0).exception(), ZeroDivisionError)
            assert repr(grid.submit(sys.exit, 3).exception()) == "SystemExit(3)"
            check_objects(grid, home / "objects")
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
                check_commands(f"dask:{engine.scheduler.address}", home)
                check_dask_resizing(grid, engine, home / "met")
                check_dask_adapts(engine, home / "adapted")
            else:
                check_commands(f"ray:{engine.get_runtime_context().gcs_address}", home)
                check_ray_resizing(grid, engine, home / "met")


if __name__ == "__main__":
    main()
