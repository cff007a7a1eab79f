"""Studies routing policies: how long do tasks wait, and what if the known loads are old?

Each peer does one task at a time. Tasks come at random, and their lengths are exponential; the unit of time is a mean
task. So only the lengths of queues matter, and a run is a Markov chain: at each step a peer is given a task, or a
random peer finishes one if it has any.

Papers: Mitzenmacher, "The Power of Two Choices in Randomized Load Balancing" (2001) and "How Useful Is Old
Information?" (2000); Dahlin, "Interpreting Stale Load Information" (2000).
"""

import random
from bisect import bisect_left
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import accumulate
from math import log, sqrt
from typing import Annotated, Any

from zlb.protocols.balancing.routing_policies import fill_to_one_level
from zlb.sim.engine.faults import stream
from zlb.sim.studies.plots import set_log_x, set_log_y
from zlb.sim.studies.rows import Column, Say, Study

PEERS = 300
TIME = 1_000
"""The time that is measured, in mean tasks."""
LOADS = 0.5, 0.8, 0.9
OLD_LOAD = 0.9
AGES = 0.5, 1, 2, 5, 10, 20
RANDOM, CHOICES, LEAST, FILLING, STEALING, IDLE = range(6)
RULES = {
    "random": (RANDOM, 1),
    "two choices": (CHOICES, 2),
    "three choices": (CHOICES, 3),
    "five choices": (CHOICES, 5),
    "stealing": (STEALING, 1),
    "join idle queue": (IDLE, 10),
    "least loaded": (LEAST, 1),
    "water filling": (FILLING, 1),
}
"""The rule of each policy, and its number of choices, or of peers for each dispatcher."""
OLD = {
    "two choices": (2.78, 2.93, 3.22, 3.97, 5.06, 7.01),
    "least loaded": (2.8, 3.8, 6.0, 11.7, 21.7, 66.0),
    "water filling": (2.04, 2.48, 3.01, 3.88, 4.85, 5.93),
}
"""The mean response at a load of 0.9 for each of `AGES`, calculated from the equations in the papers. That for "least
loaded" was simulated with 100 peers."""


@dataclass(frozen=True, slots=True)
class QueueRow:
    """The mean time from submission to result, in mean tasks. `age` is the time between two reports of all loads."""

    policy: Annotated[str, Column("policy")]
    load: Annotated[float, Column("load")]
    age: Annotated[float, Column("reports every")]
    response: Annotated[float, Column("response", "{:.2f}")]
    reference: Annotated[float, Column("reference", "{:.2f}")]


def calculate(policy: str, load: float) -> float:
    """Return the mean response for infinitely many peers, if their current loads are known."""
    rule, choices = RULES[policy]
    if rule == CHOICES:
        return float(
            sum(load ** ((choices**i - choices) / (choices - 1)) for i in range(1, 40) if choices**i < 1e9)
        )
    if rule == STEALING:  # the fixed point in Mitzenmacher, "Analyses of Load Stealing Models" (1998)
        two = ((1 + load) - sqrt(1 + 2 * load - 3 * load**2)) / 2
        return (load + two / (1 - load / (1 + load - two))) / load
    # Lu et al., "Join-Idle-Queue" (2011); its approximation is too low from a load of 0.95 on
    if rule == IDLE:
        return 1 / (1 - load / (1 + choices * (1 - load)))
    return 1 / (1 - load)


class IdleQueues:
    """Join-idle-queue: each idle peer is listed at a random dispatcher, and each task comes to a random one."""

    def __init__(self, queues: Sequence[int], dispatchers: int, rng: random.Random) -> None:
        self._draw, self._peers = rng.random, len(queues)
        self._listed: list[list[int]] = [[] for _ in range(dispatchers)]
        self._listed_at: dict[int, int] = {}
        for peer, tasks in enumerate(queues):
            if not tasks:
                self.join(peer)

    def join(self, peer: int) -> None:
        """Add an idle peer to the list of a random dispatcher."""
        self._listed_at[peer] = at = int(self._draw() * len(self._listed))
        self._listed[at].append(peer)

    def choose(self) -> int:
        """Return the first peer in the list of a random dispatcher; a random peer if the list is empty."""
        listed = self._listed[int(self._draw() * len(self._listed))]
        peer = listed[0] if listed else int(self._draw() * self._peers)
        if peer in self._listed_at:
            self._listed[self._listed_at.pop(peer)].remove(peer)
        return peer


def _make_chooser(
    rule: int, choices: int, loads: Sequence[int], arriving: float, rng: random.Random
) -> Callable[[], int]:
    """Return a function that chooses a peer by `loads`. `arriving` is the number of tasks until the next report."""
    draw, peers = rng.random, len(loads)
    if rule == CHOICES:
        return lambda: min([int(draw() * peers) for _ in range(choices)], key=loads.__getitem__)
    if rule == LEAST:
        least = min(loads)
        shortest = [peer for peer, load in enumerate(loads) if load == least]
        return lambda: rng.choice(shortest)
    if rule == FILLING:
        chances = list(accumulate(fill_to_one_level(loads, max(1.0, arriving))))
        return lambda: min(bisect_left(chances, draw() * chances[-1]), peers - 1)
    return lambda: int(draw() * peers)


def measure(
    policy: str, load: float, age: float = 0.0, peers: int = PEERS, time: float = TIME, seed: int = 1
) -> float:
    """Return the mean response, by Little's law: the mean number of tasks at a peer over their arrival rate.

    At the start, queues are as long as with a random choice. The first third of `time` is not measured.
    """
    rng = stream(seed, f"{policy}/{load}/{age}")
    rule, choices = RULES[policy]
    draw, per_unit, arriving = rng.random, peers * (1 + load), load * peers * age
    queues = [int(log(1 - draw()) / log(load)) for _ in range(peers)]
    choose = _make_chooser(rule, choices, queues if not age else list(queues), arriving, rng)
    idle = IdleQueues(queues, peers // choices, rng) if rule == IDLE else None
    if idle is not None:
        choose = idle.choose
    tasks, total = sum(queues), 0
    before, steps, between = int(time / 3 * per_unit), int(time * per_unit), int(age * per_unit)
    for step in range(before + steps):
        if between and step % between == 0:
            choose = _make_chooser(rule, choices, list(queues), arriving, rng)
        if draw() * (1 + load) < load:
            queues[choose()] += 1
            tasks += 1
        else:
            peer = int(draw() * peers)
            if queues[peer]:
                queues[peer] -= 1
                tasks -= 1
                if idle is not None and not queues[peer]:
                    idle.join(peer)
                if rule == STEALING and not queues[peer]:
                    victim = int(draw() * peers)
                    if queues[victim] > 1:
                        queues[victim] -= 1
                        queues[peer] += 1
        if step >= before:
            total += tasks
    return total / steps / peers / load


def run(
    say: Say,
    loads: Sequence[float] = LOADS,
    ages: Sequence[float] = AGES,
    peers: int = PEERS,
    time: float = TIME,
) -> list[QueueRow]:
    """Return a row for each policy and load, and for some policies one for each age of the known loads."""
    rows = []
    for policy in ("random", "two choices", "three choices", "five choices", "stealing", "join idle queue"):
        rows += [
            QueueRow(policy, load, 0, measure(policy, load, 0, peers, time), calculate(policy, load))
            for load in loads
        ]
        say(f"{policy}: {rows[-1].response:.2f} at a load of {rows[-1].load}")
    for policy, expected in OLD.items():
        count = 100 if policy == "least loaded" else peers  # as many as in the reference
        for age in ages:
            reference = expected[AGES.index(age)]
            rows.append(
                QueueRow(policy, OLD_LOAD, age, measure(policy, OLD_LOAD, age, count, time), reference)
            )
        say(f"{policy}, loads of up to {rows[-1].age:g} task times ago: {rows[-1].response:.2f}")
    return rows


def draw(rows: Sequence[QueueRow], axes: Any) -> None:
    """Plot the response over the age of the known loads, and the references as crosses."""
    for policy in OLD:
        points = [row for row in rows if row.policy == policy and row.age]
        (line,) = axes.plot([row.age for row in points], [row.response for row in points], label=policy)
        axes.plot([row.age for row in points], [row.reference for row in points], "x", color=line.get_color())
    axes.axhline(1 / (1 - OLD_LOAD), color="gray", ls=":", label="random")
    axes.plot([], [], "kx", label="theory or independent simulation")
    set_log_x(axes, [row.age for row in rows if row.age], "report interval, in service times")
    set_log_y(axes, f"mean response at load {OLD_LOAD}, in service times")
    axes.legend()


STUDY = Study(QueueRow, run, draw, "a model")
