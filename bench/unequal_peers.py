"""Python calls on peers that are slow or short of memory.

Slow peer: a warm `map` of 64 calls on two peers, without and with a third on which each call takes ten times as long.
The calls sleep, so that the peers need no cores of their own.

Memory: twelve calls that each fill 40 % of a budget, on a peer with four slots. A thread stands in for the kernel's
out-of-memory killer, and kills the largest worker while the budget is exceeded. The calls either reserve 40 % of the
peer's memory and have no retries, or declare nothing and have the default two.
"""

import os
import statistics
import tempfile
import threading
import time
from contextlib import ExitStack, suppress

import click
import psutil
from remote_calls import start_peer
from support import common

import zlb
from zlb.drivers.system.memory import memory_here

CALLS, SLOWNESS = 64, 10
HUNGRY_CALLS, SHARE = 12, 0.4


def work(seconds: float) -> None:
    time.sleep(seconds * int(os.environ["BENCH_SLOWNESS"]))


def fill(size: int, seconds: float) -> int:
    data = b"x" * size
    time.sleep(seconds)
    return len(data)


def open_peer(stack: ExitStack, slots: int, slowness: int = 1) -> str:
    os.environ["BENCH_SLOWNESS"] = str(slowness)
    return stack.enter_context(start_peer("--slots", str(slots), "--listen", "tcp://127.0.0.1:*"))


def time_map(endpoints: list[str], seconds: float, rounds: int) -> float:
    """Return the median time of a map, after one for warming up."""
    times = []
    with zlb.Grid(*endpoints) as grid:
        grid.count_slots()
        for _ in range(1 + rounds):
            began = time.perf_counter()
            list(grid.map(work, [seconds] * CALLS))
            times.append(time.perf_counter() - began)
    return statistics.median(times[1:])


def measure_slow_peer(slots: int, seconds: float, rounds: int) -> dict[str, float]:
    with ExitStack() as stack:
        fast = [open_peer(stack, slots) for _ in range(2)]
        slow = open_peer(stack, slots, SLOWNESS)
        return {
            "without_s": time_map(fast, seconds, rounds),
            "with_s": time_map([*fast, slow], seconds, rounds),
        }


def measure_memory(reserves: bool, budget_bytes: int, seconds: float) -> dict[str, float]:
    killed: set[int] = set()
    is_over = threading.Event()

    def kill_when_short(peer: psutil.Process) -> None:
        while not is_over.wait(0.02):
            with suppress(psutil.NoSuchProcess):
                sizes = {
                    worker: worker.memory_info().rss for worker in peer.children() if worker.pid not in killed
                }
                if sum(sizes.values()) > budget_bytes:
                    largest = max(sizes, key=sizes.__getitem__)
                    largest.kill()
                    killed.add(largest.pid)

    with ExitStack() as stack:
        grid = stack.enter_context(zlb.Grid(open_peer(stack, 4)))
        threading.Thread(
            target=kill_when_short, args=[psutil.Process(grid.submit(os.getppid).result())]
        ).start()
        stack.callback(is_over.set)
        calls = grid.options(memory=int(SHARE * memory_here()), retries=0) if reserves else grid
        futures = [calls.submit(fill, int(SHARE * budget_bytes), seconds) for _ in range(HUNGRY_CALLS)]
        return {"succeeded": sum(future.exception() is None for future in futures), "kills": len(killed)}


@click.command(help=__doc__)
@common.options(rounds=5, seconds=0.1, of="One call on a fast peer.")
@click.option(
    "--slots", multiple=True, default=(1, 2, 4), show_default=True, help="Of each peer; repeatable."
)
@click.option("--megabytes", default=1000, show_default=True, help="The memory budget.")
def main(rounds: int, seconds: float, save: bool, slots: tuple[int, ...], megabytes: int) -> None:
    with tempfile.TemporaryDirectory() as os.environ["ZLB_STATE_DIR"]:
        maps = {count: measure_slow_peer(count, seconds, rounds) for count in slots}
        memory = {
            name: measure_memory(name == "reserved", megabytes * 10**6, 5 * seconds)
            for name in ("reserved", "undeclared")
        }
    common.print_table(
        ("slots per peer", "two peers, s", "with a slow third, s", "ratio"),
        [
            (
                str(count),
                f"{row['without_s']:.2f}",
                f"{row['with_s']:.2f}",
                f"{row['with_s'] / row['without_s']:.2f}",
            )
            for count, row in maps.items()
        ],
    )
    print()
    common.print_table(
        ("memory", f"succeeded of {HUNGRY_CALLS}", "workers killed"),
        [(name, str(row["succeeded"]), str(row["kills"])) for name, row in memory.items()],
    )
    if save:
        common.record(
            "unequal_peers", {"rounds": rounds, "seconds": seconds}, {"map": maps, "memory": memory}
        )


if __name__ == "__main__":
    main()
