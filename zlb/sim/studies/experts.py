"""Studies balancing policies for a mixture of experts: how many tokens are dropped because their expert is full?

A gate ranks the experts for each token. An expert takes `factor` times the average number of tokens, and drops the rest
(Fedus et al., "Switch Transformers", 2021). Several routers have a part of each batch. Each lets a balancing policy
choose among the best experts for a token. It knows how many tokens it has sent to each, and the totals of all routers
at the last report.
"""

import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import accumulate
from math import exp
from statistics import fmean
from typing import Annotated, Any

from zlb.protocols.balancing.policy import Candidate, Position
from zlb.protocols.balancing.policy_names import find_policy
from zlb.protocols.balancing.routing_policies import THRESHOLD
from zlb.sim.engine.faults import stream
from zlb.sim.studies.plots import plot_lines
from zlb.sim.studies.rows import Column, Say, Study

EXPERTS, ROUTERS, TOKENS = 64, 8, 4_096
"""`TOKENS` is the size of a batch: 64 for each expert on average."""
BEST = 4
"""The number of experts to choose from: those that the gate ranks highest for a token."""
SKEW = 1.0
"""The standard deviation of the experts' logits. A tenth of all tokens then has the same first choice."""
FACTORS = 1.0, 1.25, 1.5, 2.0
REPORTS = 0, 3, 15
"""How often routers report to each other during a batch how many tokens experts have."""
GATE = "first choice"
POLICIES = GATE, "random", "round-robin", "two-choices", "least-loaded", "sender-initiated"
COST = TOKENS // EXPERTS // THRESHOLD
"""The cost of a token, which only the policy `sender-initiated` uses. With this value it takes the first choice until
that expert has the average number of tokens."""
BATCHES = 10


@dataclass(frozen=True, slots=True)
class ExpertRow:
    """Means over batches: the shares of tokens that are `dropped`, and that get their `first` choice.

    `fullest` is the number of tokens for the fullest expert, over the average.
    """

    policy: Annotated[str, Column("policy")]
    reports: Annotated[int, Column("reports a batch")]
    factor: Annotated[float, Column("room")]
    dropped: Annotated[float, Column("dropped", "{:.2%}")]
    fullest: Annotated[float, Column("fullest expert", "{:.2f}")]
    first: Annotated[float, Column("get their first choice", "{:.0%}")]


Token = tuple[int, ...]
"""The best experts for a token, the first choice first."""


def draw_batch(rng: random.Random) -> tuple[list[Token], list[float]]:
    """Draw a batch. Return its tokens, and for each expert the probability to be the first choice."""
    weights = [exp(rng.gauss(0, SKEW)) for _ in range(EXPERTS)]
    popular = list(accumulate(weights))
    batch = []
    for _ in range(TOKENS):
        best: dict[int, None] = {}
        while len(best) < BEST:
            best[rng.choices(range(EXPERTS), cum_weights=popular)[0]] = None
        batch.append(tuple(best))
    return batch, [weight / popular[-1] for weight in weights]


def make_chooser(policy: str, rng: random.Random) -> Callable[[Sequence[Candidate]], int]:
    """Return a function that chooses one of a token's experts."""
    route = None if policy == GATE else find_policy(policy).route
    if route is None:
        return lambda _candidates: 0
    return lambda candidates: route(Position(candidates, 0), COST, rng)


def route_batch(
    batch: Sequence[Token], policy: str, reports: int, rng: random.Random
) -> tuple[list[int], int]:
    """Route a batch. Return how many tokens each expert gets, and how many tokens get their first choice."""
    choose = make_chooser(policy, rng)
    told, first = [0] * EXPERTS, 0
    sent = [[0] * EXPERTS for _ in range(ROUTERS)]
    chosen_at = [[0] * EXPERTS for _ in range(ROUTERS)]
    for number, token in enumerate(batch):
        if number % -(-len(batch) // (reports + 1)) == 0:
            told = [before + sum(new) for before, new in zip(told, zip(*sent, strict=True), strict=True)]
            sent = [[0] * EXPERTS for _ in range(ROUTERS)]
        mine, turns = sent[number % ROUTERS], chosen_at[number % ROUTERS]
        index = choose([Candidate(told[one], 0, mine[one], turns[one]) for one in token])
        mine[token[index]] += 1
        turns[token[index]] = number + 1
        first += not index
    return [before + sum(new) for before, new in zip(told, zip(*sent, strict=True), strict=True)], first


def run(
    say: Say,
    policies: Sequence[str] = POLICIES,
    reports: Sequence[int] = REPORTS,
    batches: int = BATCHES,
) -> list[ExpertRow]:
    """Return a row for each policy, number of reports and capacity factor; all policies get the same batches."""
    drawn = [draw_batch(stream(number, "experts"))[0] for number in range(batches)]
    rows = []
    for policy in policies:
        for count in reports if policy not in (GATE, "random", "round-robin") else reports[:1]:
            found = [route_batch(batch, policy, count, stream(1, f"{policy}/{count}")) for batch in drawn]
            fullest = fmean(max(sent) * EXPERTS / TOKENS for sent, _ in found)
            first = fmean(first / TOKENS for _, first in found)
            for factor in FACTORS:
                room = int(factor * TOKENS / EXPERTS)
                dropped = fmean(sum(max(0, count - room) for count in sent) / TOKENS for sent, _ in found)
                rows.append(ExpertRow(policy, count, factor, dropped, fullest, first))
        say(f"{policy}: {rows[-len(FACTORS)].dropped:.1%} dropped at capacity factor 1")
    return rows


def draw(rows: Sequence[ExpertRow], axes: Any) -> None:
    """Plot the dropped tokens over the room that experts have, with the most reports."""
    most = {row.policy: row.reports for row in rows}
    plot_lines([row for row in rows if row.reports == most[row.policy]], axes, "policy", "factor", "dropped")
    axes.set(
        xlabel="capacity factor: an expert's capacity over the mean load", ylabel="fraction of tokens dropped"
    )
    axes.legend()


STUDY = Study(ExpertRow, run, draw, "a model with zlb's policies")
