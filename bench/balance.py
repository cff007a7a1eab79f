"""Does the simulator say how long real peers take? One of 8 peers is given all tasks; one is killed, one stopped.

Tasks of exponential length go to processes over TCP, and then to the simulator's peers, where each takes as long as it
really did. After a fifth of the results the last peer is killed, and the one before it stopped for five seconds.
"Moves": how often the other peers gave a task away, for each task.

Then: how many messages a second of processor time does the simulator deliver, as `zlb-sim balance` runs it?
"""

import os
import secrets
import signal
import subprocess
import sys
import tempfile
import time
from functools import partial
from pathlib import Path

import click
from support import common

from zlb.core.config import BALANCING_POLICY, PeerConfig
from zlb.core.events import Event, TaskEnded
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import MS, SECOND
from zlb.core.work import SearchRange, Task
from zlb.drivers.runtime import run_reactor
from zlb.drivers.state_dir import State
from zlb.drivers.system.directories import default_state_dir
from zlb.membership.connections import open_bus
from zlb.nodes.peer import Peer
from zlb.peer.run_peer import make_peer_reactor
from zlb.protocols.balancing.policy_names import find_policy
from zlb.sim.scenarios.balancing import BalancingPeer, BalancingSettings, BalancingSimulation
from zlb.tasks.submit import run_tasks
from zlb.wire import values

PEERS = 8
STOPPED_S = 5
LINKED_S = 3
"""Until all know each other's load."""
POLICY = BALANCING_POLICY
WARM_UP = 80
"""Short tasks before the others: each peer loads the kernel."""
SIMULATED = 5_000
"""Lengths of a task for which peers that all know each other are simulated, times their number, with `TASKS` tasks."""
TASKS = 2_000
Found = tuple[float, float]
"""Seconds until the last result, and moves for each task."""


def serve(known: str) -> None:
    """Be a peer of one slot that dials `known`. Print where it listens, and at the end how many tasks it gave away."""
    anywhere, dialled = Endpoint("tcp://127.0.0.1:*"), (Endpoint(known),) if known else ()
    bus = open_bus(NodeId(f"p-{secrets.token_hex(3)}"), default_state_dir(), dialled, anywhere, anywhere)
    with tempfile.TemporaryDirectory() as directory, State(Path(directory), ()) as state:
        config = PeerConfig(measure_kernel="")
        reactor = make_peer_reactor(time.time_ns(), bus, config, state, lambda _event: None, dialled)
        signal.signal(signal.SIGTERM, lambda *_: reactor.stop())
        print(bus.listen, flush=True)
        run_reactor(reactor)
        assert isinstance(reactor.node, Peer)
        print(reactor.node.tasks.moved, flush=True)


def make_tasks(lengths: list[int], name: str) -> list[Task]:
    """Make tasks that sleep so long, in ns."""
    return [
        Task(f"{name}{number}", SearchRange("sleep", values.pack({"seconds": cost / SECOND}), 0, 1, 1), cost)
        for number, cost in enumerate(lengths)
    ]


def run_processes(peers: int, lengths: list[int]) -> tuple[Found, list[int]]:
    """Give tasks of these lengths (ns) to the first of some real peers. Return also how long each took."""
    tasks = make_tasks(lengths, "t")
    busy_ns: dict[str, int] = {}
    processes: list[subprocess.Popen[str]] = []
    known = ""

    def on_event(event: Event) -> None:
        if not isinstance(event, TaskEnded):
            return
        busy_ns[event.task] = event.busy_ns
        if len(busy_ns) == len(tasks) // 5:
            processes[-1].kill()
            wake = f"sleep {STOPPED_S}; kill -CONT {processes[-2].pid}"
            os.kill(processes[-2].pid, signal.SIGSTOP)
            subprocess.Popen(["sh", "-c", wake])

    try:
        for _ in range(peers):
            command = [sys.executable, __file__, "serve", known]
            processes.append(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
            assert processes[-1].stdout is not None
            where = processes[-1].stdout.readline().strip()
            known = known or where
        time.sleep(LINKED_S)
        run_tasks(
            make_tasks([50 * MS] * WARM_UP, "w"), (Endpoint(known),), lambda _event: None, explore=False
        )
        began = time.monotonic()
        assert run_tasks(tasks, (Endpoint(known),), on_event, explore=False) == 0
        took = time.monotonic() - began
        for process in processes[:-1]:
            process.send_signal(signal.SIGCONT)
            process.terminate()
        moved = sum(int(process.communicate()[0]) for process in processes[:-1])
    finally:
        for process in processes:
            process.kill()
            process.wait()
    return (took, moved / (WARM_UP + len(tasks))), [busy_ns[task.id] for task in tasks]


def simulate(room: BalancingSimulation, tasks: list[Task]) -> Found:
    """Give the tasks to the first of the simulator's peers."""
    world = room.world
    world.run(LINKED_S * SECOND)
    warm_up = [room.make_task(world.now) for _ in range(WARM_UP)]
    world.call(world.now, room.names[0], partial(BalancingPeer.submit, tasks=warm_up))
    while room.count_unfinished() > len(tasks):
        world.run(world.now + 10 * MS)
    began = world.now
    world.call(began, room.names[0], partial(BalancingPeer.submit, tasks=tasks))
    is_calm = True
    while room.count_unfinished():
        world.run(world.now + 10 * MS)
        if is_calm and room.count_unfinished() <= len(tasks) - len(tasks) // 5:
            is_calm = False
            victim = world.machines[room.names[-1]]
            victim.returns = False
            world.crash(victim)
            world.machines[room.names[-2]].paused_until = world.now + STOPPED_S * SECOND
    nodes = [world.machines[name].node for name in room.names[:-1]]
    moved = sum(node.queue.moved for node in nodes if isinstance(node, BalancingPeer))
    return (world.now - began) / SECOND, moved / (WARM_UP + len(tasks))


def measure_simulator(peers: int, task_ns: int, tasks: float) -> float:
    """Return how many messages are delivered in a second of processor time, once all peers have started."""
    setting = BalancingSettings(peers=peers, task_ns=task_ns, duration_ns=int(tasks * task_ns))
    room = BalancingSimulation(setting, POLICY, find_policy(POLICY))
    room.world.run(0)
    began = time.process_time()
    room.run()
    return room.world.network.sent / (time.process_time() - began)


@click.command(help=__doc__)
@common.options(rounds=3, seconds=0.1, of="Mean length of a task.")
@click.option("--tasks", default=TASKS, show_default=True, type=click.IntRange(10))
@click.option("--peers", default=PEERS, show_default=True, type=click.IntRange(3), help="Of one grid.")
@click.option(
    "--simulated", default=(100, 1_000), show_default=True, type=int, multiple=True, help="Numbers of peers."
)
def main(rounds: int, seconds: float, save: bool, tasks: int, peers: int, simulated: tuple[int, ...]) -> None:
    rows, results = [], []
    for seed in range(rounds):
        setting = BalancingSettings(peers=peers, load=0, seed=seed, task_ns=int(seconds * SECOND))
        room = BalancingSimulation(setting, POLICY, find_policy(POLICY))
        made = [room.make_task(LINKED_S * SECOND) for _ in range(tasks)]
        real, took_ns = run_processes(peers, [task.cost_ns for task in made])
        modelled = simulate(
            room,
            [
                task._replace(search=task.search._replace(stop=ns))
                for task, ns in zip(made, took_ns, strict=True)
            ],
        )
        results.append({"real": real, "simulated": modelled})
        rows.append([f"{real[0]:.2f} s", f"{modelled[0]:.2f} s", f"{real[1]:.2f}", f"{modelled[1]:.2f}"])
    common.print_table(("real peers", "simulated", "moves", "simulated moves"), rows)
    task_ns, lengths = int(seconds * SECOND), SIMULATED * tasks / TASKS
    delivered = {count: measure_simulator(count, task_ns, lengths / count) for count in simulated}
    print("\nThe simulator delivers, a second:")
    for count, per_s in delivered.items():
        print(f"{per_s:8,.0f} messages among {count:,} peers")
    if save:
        parameters = {"tasks": tasks, "seconds": seconds, "peers": peers}
        common.record("balance", parameters, {"rounds": results, "delivered": delivered})


if __name__ == "__main__":
    serve(*sys.argv[2:]) if sys.argv[1:2] == ["serve"] else main()
