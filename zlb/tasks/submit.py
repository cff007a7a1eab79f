"""Runs single tasks on peers, which share them among each other."""

import math
import random
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

import msgspec

from zlb.core.errors import ExitCode, NobodyAnswers, ZlbError
from zlb.core.events import Event, NeighbourRefused, TaskEnded
from zlb.core.ids import Endpoint
from zlb.core.limits import COUNT_MAX, HITS_PER_REPORT_MAX, MS, NODE_ID_BYTES_MAX, PARAMS_BYTES_MAX, SECOND
from zlb.core.message import Name
from zlb.core.work import SearchRange, Task, is_named_task
from zlb.drivers.random_names import draw_node_id
from zlb.drivers.reactor import Reactor
from zlb.drivers.runtime import OnEvent, run_reactor
from zlb.drivers.stop_token import StopToken
from zlb.drivers.system.directories import default_state_dir
from zlb.kernels import load_kernel
from zlb.membership.connections import open_bus
from zlb.nodes.task_submitter import TaskSubmitter
from zlb.search.result_checker import checker
from zlb.wire import values

CONNECT_NS = 3 * SECOND
COST_NS = 100 * MS
"""The default estimate of a task's run time. Peers correct it from measured times."""
FUNCTION_ADVICE = (
    "To run a Python function, use zlb.Grid().submit(function, ...). "
    'If it is a named task that is installed on the peers, use zlb.Grid().submit("NAME", ...)'
)


def make_task(
    name: str,
    kernel: str,
    params: Mapping[str, object],
    *,
    span: tuple[int, int] = (0, 1),
    hits: int = 1,
    cost_ns: int = COST_NS,
) -> Task:
    """Describe a search of the half-open `span` that ends after `hits` hits. Raise `ValueError` if it is invalid.

    `name` must be unique. `cost_ns` estimates the run time on one slot.
    """
    if not isinstance(kernel, str):
        raise TypeError(f"kernel must be a name such as 'sha256', not {kernel!r:.80}. {FUNCTION_ADVICE}")
    if is_named_task(kernel):  # peers share these tasks with volunteers
        raise ValueError(f"{kernel} is a named task. {FUNCTION_ADVICE}")
    if callable(name):
        raise ValueError(f"name must be a string, not {name!r:.80}. {FUNCTION_ADVICE}")
    if type(hits) is not int or not 1 <= hits <= HITS_PER_REPORT_MAX:
        raise ValueError(f"hits must be an integer from 1 to {HITS_PER_REPORT_MAX}, not {hits!r:.40}")
    try:
        msgspec.convert(name, Name)
    except msgspec.ValidationError:
        rule = f"1 to {NODE_ID_BYTES_MAX} printable ASCII characters without spaces or ://"
        raise ValueError(f"name must have {rule}, not {name!r:.80}") from None
    if not 0 <= span[0] < span[1]:
        raise ValueError(f"span must be (start, stop) with 0 <= start < stop, not {span}")
    if not 0 <= cost_ns < math.inf:
        raise ValueError(f"cost_ns must be a finite number of at least 0, not {cost_ns}")
    load_kernel(kernel).validate(params, [span])
    packed = values.pack(params)
    if len(packed) > PARAMS_BYTES_MAX:
        raise ValueError(f"params take {len(packed):,} bytes; the limit is {PARAMS_BYTES_MAX:,}")
    return Task(name, SearchRange(kernel, packed, *span, hits), int(cost_ns))


def run_tasks(
    tasks: Sequence[Task],
    peers: tuple[Endpoint, ...],
    on_event: OnEvent,
    stop: StopToken | None = None,
    explore: bool = True,
    state_dir: str | Path | None = None,
) -> int:
    """Run `tasks` on the peers at `peers`, and return how many have no result: 0 unless `stop` was requested.

    `on_event` gets a `TaskEnded` for each, in the order they end, and should ignore other events. Without `explore`
    only these peers are given tasks, which they share with others.
    Raise `ZlbError` (UNREACHABLE) when no peer answers.
    """
    if callable(tasks):
        raise TypeError(f"tasks must be a list of tasks from make_task, not {tasks!r:.80}. {FUNCTION_ADVICE}")
    for task in tasks:
        if not isinstance(task, Task):
            raise TypeError(f"a task must come from make_task, not be {task!r:.80}. {FUNCTION_ADVICE}")
        if max(task.search.stop - task.search.start, task.cost_ns) > COUNT_MAX:
            why = "the size of its range and its cost in ns must be below 2**64"
            raise ZlbError(f"task {task.id.rpartition('/')[2]}: {why}", ExitCode.USAGE)
    bus = open_bus(draw_node_id("t"), Path(state_dir or default_state_dir()), peers, dials_peers=True)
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
