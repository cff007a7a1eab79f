"""Studies how soon news reaches every peer, by flooding or by gossip with three random peers every 0.2 s.

zlb uses flooding for the list of removed members, which everybody has to know. Serf and SWIM use gossip. Both are
simulated in rounds, with numpy. The reference is the formula of Serf's convergence simulator.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import log
from typing import Annotated, Any

import numpy as np
import numpy.typing as npt

from zlb.core.config import PeerConfig
from zlb.sim.studies.plots import set_log_x, set_log_y
from zlb.sim.studies.rows import Column, Say, Study

PEERS = 30, 100, 1_000, 10_000
LOSSES = 0.0, 0.25
SEEDS = 10
FANOUT, ROUND_S = 3, 0.2
"""Serf's defaults."""
HOP_S = 0.03
"""The time for a message to a neighbour: a latency of 20 ms, and some work at both ends."""
INFORMED = 0.9999
"""The share of peers to reach. If messages are lost, flooding misses some, which get the news with their next link."""
ROUNDS_MAX = 1_000

Numbers = npt.NDArray[np.int64]


@dataclass(frozen=True, slots=True)
class GossipRow:
    """The `seconds` until 99.99 % of the peers know, and the same by Serf's formula. `messages` are per peer."""

    how: Annotated[str, Column("told")]
    peers: Annotated[int, Column("peers")]
    loss: Annotated[float, Column("lost", "{:.0%}")]
    seconds: Annotated[float, Column("all know after", "{:.2f} s")]
    serf: Annotated[float, Column("Serf's formula", "{:.2f} s")]
    messages: Annotated[float, Column("messages per peer", "{:.1f}")]


def calculate_serf(peers: int, loss: float) -> float:
    """Return the seconds to reach 99.99 % of peers, by the formula of Serf's convergence simulator."""
    rounds = log((peers + 1) * INFORMED / (1 - INFORMED)) / (FANOUT * (1 - loss) / 2)
    return rounds * ROUND_S


def draw_links(peers: int, rng: np.random.Generator, links: int = PeerConfig().links) -> Numbers:
    """Return the pairs of linked peers, in both directions. Each has about `links` random neighbours."""
    if peers <= links + 1:
        one, other = np.nonzero(~np.eye(peers, dtype=bool))
        return np.stack([one, other])
    dialled = np.repeat(np.arange(peers), (links + 1) // 2)
    other = (dialled + rng.integers(1, peers, dialled.size)) % peers
    return np.stack([np.concatenate([dialled, other]), np.concatenate([other, dialled])])


def flood(links: Numbers, peers: int, loss: float, rng: np.random.Generator) -> tuple[float, float]:
    """Let each informed peer send the news to all its neighbours, once. Return the seconds, and messages per peer."""
    knows = np.zeros(peers, bool)
    knows[0] = True
    new, hops, sent = knows.copy(), 0, 0
    while new.any() and knows.mean() < INFORMED:
        told = links[1, new[links[0]]]
        sent += told.size
        before = knows.copy()
        knows[told[rng.random(told.size) >= loss]] = True
        new = knows & ~before
        hops += 1
    return hops * HOP_S, sent / peers


def push(peers: int, loss: float, rng: np.random.Generator) -> tuple[float, float]:
    """Let each informed peer tell `FANOUT` random ones in each round. Return the seconds, and messages per peer."""
    knows = np.zeros(peers, bool)
    knows[0] = True
    rounds, sent = 0, 0
    while knows.mean() < INFORMED and rounds < ROUNDS_MAX:
        tellers = np.repeat(np.flatnonzero(knows), FANOUT)
        told = (tellers + rng.integers(1, peers, tellers.size)) % peers
        knows[told[rng.random(told.size) >= loss]] = True
        sent += told.size
        rounds += 1
    return rounds * ROUND_S, sent / peers


def measure(how: str, peers: int, loss: float, seeds: int = SEEDS) -> GossipRow:
    """Return the means over `seeds` seeds."""
    found = []
    for seed in range(seeds):
        rng = np.random.default_rng([seed, peers, int(100 * loss)])
        if how == "to all neighbours":
            found.append(flood(draw_links(peers, rng), peers, loss, rng))
        else:
            found.append(push(peers, loss, rng))
    seconds, messages = np.mean(found, axis=0)
    return GossipRow(how, peers, loss, float(seconds), calculate_serf(peers, loss), float(messages))


HOWS = "to all neighbours", "to three random peers"


def run(say: Say, peers: Sequence[int] = PEERS, losses: Sequence[float] = LOSSES) -> list[GossipRow]:
    """Return a row for each way, number of peers and loss."""
    rows = []
    for how in HOWS:
        for loss in losses:
            rows += [measure(how, count, loss) for count in peers]
            last = rows[-1]
            say(f"{how}, {loss:.0%} lost: {last.seconds:.2f} s for {last.peers} peers")
    return rows


def draw(rows: Sequence[GossipRow], axes: Any) -> None:
    """Plot the time over the number of peers."""
    for loss in dict.fromkeys(row.loss for row in rows):
        style = "x--" if loss else "o-"  # the lines for flooding coincide
        for how in HOWS:
            points = [row for row in rows if (row.how, row.loss) == (how, loss)]
            label = f"{how}, {loss:.0%} lost"
            axes.plot([row.peers for row in points], [row.seconds for row in points], style, label=label)
        axes.plot(
            [row.peers for row in points], [row.serf for row in points], ":", label=f"Serf, {loss:.0%} lost"
        )
    set_log_x(axes, [row.peers for row in rows], "peers")
    set_log_y(axes, "seconds to reach 99.99 % of peers")
    axes.legend()


STUDY = Study(GossipRow, run, draw, "a model")
