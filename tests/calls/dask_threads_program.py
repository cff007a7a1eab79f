"""Runs calls that meet in the threads of real Dask workers. A fault makes it hang. See test_real_engines.py."""

import enum
import os
import sys
import time
from pathlib import Path

from distributed import Client, Event, LocalCluster, get_worker, worker_client

import zlb

MODEL = "RATE = 1\ndef scale(x):\n    return x * RATE\n"
COUNT_TURNS = "len(__import__('zlb.calls.engines.thread_calls', fromlist=['_'])._settings._turns)"


class Unit(enum.Enum):
    METRE = 1


def check_kept_objects(client):
    client.run(lambda dask_worker: setattr(dask_worker, "unit", Unit.METRE))
    with zlb.Grid(engine=client) as grid:
        assert all(grid.map(lambda _: get_worker().unit is Unit.METRE, range(8)))


def check_nested_grids(client, model):
    def outer(name):
        Event(name).set()
        assert all(Event(other).wait() for other in "abc")  # so both workers have one
        with worker_client() as inner_client, zlb.Grid(engine=inner_client) as inner:
            return sum(inner.map(model.scale, range(10)))

    model.RATE = 2
    with zlb.Grid(engine=client) as grid:
        futures = [grid.submit(outer, name) for name in "abc"]
        assert [future.result() for future in futures] == [90] * 3


def check_waiting_calls(client, model):
    """One worker runs a call, and has a waiting one in its other thread."""

    def hold():
        Event("holding").set()
        Event("release").wait()
        return model.scale(1)

    def await_turns(count):
        while sum(client.run(eval, COUNT_TURNS).values()) != count:
            time.sleep(0.05)

    with zlb.Grid(engine=client) as first, zlb.Grid(engine=client) as second:
        model.RATE = 3
        holding = first.submit(hold)
        Event("holding").wait()
        model.RATE = 4
        cancelled = second.submit(model.scale, 1)
        await_turns(2)
        assert client.submit(abs, -1).result() == 1
        cancelled.cancel()
        await_turns(1)
        waiting = second.submit(model.scale, 1)
        await_turns(2)
        assert client.submit(abs, -2).result() == 2
        Event("release").set()
        assert (holding.result(), waiting.result()) == (3, 4)


def main():
    os.chdir(Path.home())
    Path("lab_model.py").write_text(MODEL)
    sys.path.insert(0, os.getcwd())
    import lab_model

    loopback = {"host": "127.0.0.1", "scheduler_kwargs": {"dashboard": False}}
    loopback |= dict.fromkeys(("dashboard_address", "worker_dashboard_address"), "127.0.0.1:0")
    with LocalCluster(n_workers=2, threads_per_worker=2, **loopback) as cluster, Client(cluster) as client:
        check_kept_objects(client)
        check_nested_grids(client, lab_model)
        client.retire_workers(list(client.nthreads())[:1])
        check_waiting_calls(client, lab_model)


if __name__ == "__main__":
    main()
