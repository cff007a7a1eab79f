"""Runs single tasks on peers, which share them among each other."""

from __future__ import annotations

import random
import time
from collections.abc import Sequence

import zmq

from zlb.core.errors import ExitCode, NobodyAnswers, ZlbError
from zlb.core.events import Event, NeighbourRefused, TaskEnded
from zlb.core.ids import Endpoint
from zlb.core.limits import COUNT_MAX, SECOND
from zlb.core.work import Task
from zlb.drivers.random_names import draw_node_id
from zlb.drivers.reactor import Reactor
from zlb.drivers.runtime import OnEvent, run_reactor
from zlb.drivers.stop_token import StopToken
from zlb.membership.grid_membership import open_bus
from zlb.nodes.task_submitter import TaskSubmitter
from zlb.search.result_checker import checker

CONNECT_NS = 3 * SECOND


def run_tasks(
    tasks: Sequence[Task],
    peers: tuple[Endpoint, ...],
    on_event: OnEvent,
    stop: StopToken | None = None,
    explore: bool = True,
) -> int:
    """Run `tasks` on the peers at `peers`, and return how many have no result: 0 unless `stop` was requested.

    `on_event` gets a `TaskEnded` for each, in the order they end. Without `explore` only these peers are given tasks,
    which they share with others. Raise `ZlbError` (UNREACHABLE) when no peer answers.
    """
    for task in tasks:
        if max(task.search.stop - task.search.start, task.cost_ns) > COUNT_MAX:
            why = "the size of its range and its cost in ns must be below 2**64"
            raise ZlbError(f"task {task.id.rpartition('/')[2]}: {why}", ExitCode.USAGE)
    bus = open_bus(draw_node_id("t"), zmq.Context.instance(), peers)
    left = {task.id for task in tasks}
    refusals: list[str] = []

    def watch(event: Event) -> None:
        match event:
            case TaskEnded(task):
                left.discard(task)
            case NeighbourRefused(where, _, detail):
                refusals.append(f"{where} refused: {detail}")
        on_event(event)

    node = TaskSubmitter(bus.me, time.time_ns(), peers, tasks, checker, random.Random(), CONNECT_NS, explore)
    run_reactor(Reactor(node, bus, watch), stop)
    if left and not (stop is not None and stop.requested):
        raise ZlbError(refusals[-1], ExitCode.UNREACHABLE) if refusals else NobodyAnswers("peer", peers)
    return len(left)
