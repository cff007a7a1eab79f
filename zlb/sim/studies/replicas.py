"""Studies how soon sinks of a feed get another server when theirs dies, and how many false alarms there are."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from statistics import mean
from typing import Annotated, Any

from zlb.core.config import PushConfig
from zlb.core.limits import MS, SECOND
from zlb.sim.engine.faults import stream
from zlb.sim.scenarios.push_feeds import PushedFeed
from zlb.sim.studies.plots import split_axes
from zlb.sim.studies.rows import Column, Say, Study

HEARTBEATS_NS = (50 * MS, 100 * MS, 250 * MS, 500 * MS, SECOND)
SERVERS, SINKS = 4, 40
KILLS, STALLS = 30, 20
"""The number of crashes and of stalls for each heartbeat period."""
UPDATE_NS = 500 * MS
"""The time between two values. Sinks want all of them."""
LATE_NS = 50 * MS
"""An update that takes longer is late."""
STALL_NS = SECOND
"""The time for which a stalled server does nothing."""


@dataclass(frozen=True, slots=True)
class ReplicaRow:
    """The results for one heartbeat period. Times are means in seconds."""

    heartbeat_s: Annotated[float, Column("heartbeat", "{:g} s")]
    kills: Annotated[int, Column("kills")]
    noticed_s: Annotated[float, Column("noticed", "{:.3f} s")]
    reference_s: Annotated[float, Column("calculated", "{:.3f} s")]
    """(m - 1/2) H for m heartbeats that may be missed."""
    served_s: Annotated[float, Column("served", "{:.3f} s")]
    """The time until a sink has another server."""
    late: Annotated[float, Column("late", "{:.2f}")]
    """The number of late updates for each sink."""
    lost: Annotated[int, Column("lost")]
    twice: Annotated[int, Column("twice")]
    """The number of sinks with two servers in the end."""
    false_alarms: Annotated[float, Column("false alarms", "{:.0f} %")]
    """The share of stalls after which a server was taken for dead, in %."""


@dataclass(slots=True)
class _Deaths:
    """The measurements of one run."""

    noticed_ns: list[int] = field(default_factory=list)
    served_ns: list[int] = field(default_factory=list)
    late: list[int] = field(default_factory=list)
    lost: int = 0
    twice: int = 0


def start(heartbeat_ns: int, seed: int) -> PushedFeed:
    """Start servers with sinks, and wait until these are evenly distributed."""
    feed = PushedFeed(seed, SERVERS, PushConfig(heartbeat_ns=heartbeat_ns), every_ns=UPDATE_NS)
    feed.run(SECOND)
    for _ in range(SINKS):
        feed.join()
        feed.run(MS)
    feed.run(SECOND + 4 * heartbeat_ns, UPDATE_NS)
    return feed


def kill_servers(heartbeat_ns: int, kills: int, seed: int = 1) -> _Deaths:
    """Kill one server after the other at random times, and restart each. Return what happened to their sinks."""
    feed, found, rng = start(heartbeat_ns, seed), _Deaths(), stream(seed, "kills")
    for _ in range(kills):
        feed.run(rng.randrange(heartbeat_ns))
        victim = rng.choice(list(feed.alive))
        orphans, killed_at, before = {*feed.server(victim).clients}, feed.world.now, feed.version
        feed.said.clear()
        feed.kill(victim)
        feed.run(rng.randrange(UPDATE_NS))
        feed.run(SECOND + 4 * heartbeat_ns, UPDATE_NS)
        noticed = [line.at for line in feed.said if line.text.startswith(f"server {victim} fell silent")]
        found.noticed_ns.append(min(noticed) - killed_at)
        served = {line.node: line.at for line in feed.said if line.text.startswith("is served by")}
        for sink in sorted(orphans):
            found.served_ns.append(served[sink] - killed_at)
            times = {version: at for at, version in feed.got[sink] if version > before}
            found.late.append(sum(at - feed.published_at[version] > LATE_NS for version, at in times.items()))
            found.lost += feed.version - before - len(times)
        found.twice += sum(servers != 1 for servers in feed.count_servers().values())
        feed.start_server(victim)
        feed.run(SECOND + 8 * heartbeat_ns, UPDATE_NS)
    return found


def stall_servers(heartbeat_ns: int, stalls: int, seed: int = 1) -> float:
    """Stall servers at random times. Return the share of stalls after which a server was taken for dead."""
    feed, rng, alarms = start(heartbeat_ns, seed), stream(seed, "stalls"), 0
    for _ in range(stalls):
        feed.run(rng.randrange(heartbeat_ns))
        victim = rng.choice(list(feed.alive))
        feed.said.clear()
        feed.world.machines[victim].paused_until = feed.world.now + STALL_NS
        feed.run(2 * STALL_NS + 8 * heartbeat_ns)
        alarms += any(line.text.startswith(f"server {victim} fell silent") for line in feed.said)
    return alarms / stalls


def run(say: Say, kills: int = KILLS, stalls: int = STALLS) -> list[ReplicaRow]:
    """Return a row for each heartbeat period."""
    rows = []
    for heartbeat_ns in HEARTBEATS_NS:
        found = kill_servers(heartbeat_ns, kills)
        rows.append(
            ReplicaRow(
                heartbeat_s=heartbeat_ns / SECOND,
                kills=kills,
                noticed_s=mean(found.noticed_ns) / SECOND,
                reference_s=(PushConfig().missed_max - 0.5) * heartbeat_ns / SECOND,
                served_s=mean(found.served_ns) / SECOND,
                late=mean(found.late),
                lost=found.lost,
                twice=found.twice,
                false_alarms=100 * stall_servers(heartbeat_ns, stalls),
            )
        )
        say(f"a heartbeat every {rows[-1].heartbeat_s:g} s: served again after {rows[-1].served_s:.2f} s")
    return rows


def draw(rows: Sequence[ReplicaRow], axes: Any) -> None:
    """Plot the time until followers are served again, and the updates that they miss, over the heartbeat period."""
    failover, updates = split_axes(axes, 1, 1)
    heartbeats = [row.heartbeat_s for row in rows]
    failover.plot(heartbeats, [row.served_s for row in rows], "o-", label="simulated")
    failover.plot(heartbeats, [row.reference_s for row in rows], "k:", label="2.5 heartbeats")
    failover.set_ylabel("time from a server's death until its followers are served, s")
    updates.plot(heartbeats, [row.late for row in rows], "o-", label="missed and sent later, per follower")
    updates.plot(heartbeats, [row.lost for row in rows], "s-", label="never delivered, in total")
    updates.set_ylabel(f"updates, with one published every {UPDATE_NS / SECOND:g} s")
    for panel in (failover, updates):
        panel.set_xlabel("heartbeat interval, s")
        panel.legend(loc="upper left")


STUDY = Study(ReplicaRow, run, draw, "zlb")
