"""Draws the faults of a simulation from its seed. Every seed has another mix of them, which is called swarm testing.

Lost messages alone reveal few bugs. Most are found by crashes between any two effects, and by very different mixes of
faults (docs/decisions.md).
"""

from __future__ import annotations

import random
from dataclasses import dataclass, fields, replace

from zlb.core.limits import MS


def stream(seed: int, name: str) -> random.Random:
    """Return a generator of random numbers for one purpose, such that other purposes do not change its numbers.

    Do not rename purposes: seeds would then stand for other simulations.
    """
    return random.Random(f"{seed}/{name}")


@dataclass(frozen=True, slots=True)
class Faults:
    """The faults that occur until `end_ns`. Probabilities are per message unless told otherwise; times are in ns."""

    loss: float
    double: float
    delay_ns_min: int
    delay_ns_max: int
    crash: float
    """Probability of a crash before each effect of a node. Effects that were not performed yet are lost."""
    restart_ns_max: int
    pause: float
    """Probability, after each event of a node, that it does nothing for up to `pause_ns_max`, as after SIGSTOP."""
    pause_ns_max: int
    submitter_dies: float
    """Probability that the first submitter dies before `end_ns`, and does not return."""
    leaves: float
    """Probability that a peer, other than the first, is told to stop. For replicas of a log: probability every 10 ms of
    a change of the configuration, a transfer of leadership or a snapshot."""
    end_ns: int
    """When the faults end. After that, everything has to finish."""
    sync_ns_max: int = 0
    """The longest time that a sync of a disk takes."""
    sync_fails: float = 0.0
    """Probability that a sync fails. The process then dies, and the records may be on the disk or not."""
    sync_blocks: bool = False
    """Whether a node waits during a sync, as with our driver. If not, it goes on, but its effects wait."""
    jumps: float = 0.0
    """Probability every 10 ms that the clock of some node jumps."""
    jump_ns_min: int = 0
    """If it is negative, clocks go back."""
    jump_ns_max: int = 0
    late: float = 0.0
    """Probability that a message takes up to `late_ns_max` longer, so that later ones arrive before it."""
    late_ns_max: int = 0
    lease_fault: float = 0.0
    """Probability that a worker stops, restarts or stalls just after it has received a lease."""

    @property
    def need_no_recovery(self) -> bool:
        """Whether these faults are so mild that no work may be searched twice."""
        is_mild = not (self.crash or self.pause or self.submitter_dies or self.leaves or self.late)
        return is_mild and not self.lease_fault and self.delay_ns_max <= 200 * MS and self.loss <= 0.02

    def __str__(self) -> str:
        return " ".join(f"{field.name}={getattr(self, field.name)}" for field in fields(self))


FAULT_MIX = Faults(
    loss=0.2,
    double=0.2,
    late=0.2,
    late_ns_max=500 * MS,
    delay_ns_min=MS // 10,
    delay_ns_max=MS,
    crash=0.0,
    restart_ns_max=0,
    pause=0.0,
    pause_ns_max=0,
    submitter_dies=0.0,
    leaves=0.0,
    end_ns=300_000 * MS,
)
"""20 % each of all messages are lost, doubled or late, for as long as jobs last. There are no other faults."""

LEASE_FAULTS = replace(
    FAULT_MIX, loss=0.0, double=0.0, late=0.0, lease_fault=0.06, restart_ns_max=100 * MS, end_ns=10_000 * MS
)
"""Workers fail while they hold leases. The network is reliable, and restarts are faster than failure detection."""


def draw_faults(seed: int) -> Faults:
    """Draw the faults of a grid."""
    rng = stream(seed, "weather")
    faults = Faults(
        loss=rng.choice([0.0, 0.0, 0.02, 0.1, 0.3]),
        double=rng.choice([0.0, 0.0, 0.05, 0.3]),
        delay_ns_min=rng.choice([MS // 10, MS]),
        delay_ns_max=rng.choice([MS, 20 * MS, 200 * MS, 1500 * MS]),
        crash=rng.choice([0.0, 0.0, 0.0005, 0.002, 0.01]),
        restart_ns_max=rng.choice([100 * MS, 3000 * MS, 8000 * MS]),
        pause=rng.choice([0.0, 0.0, 0.001, 0.005]),
        pause_ns_max=rng.choice([200 * MS, 4000 * MS, 15_000 * MS]),
        submitter_dies=rng.choice([0.0, 0.0, 0.5]),
        leaves=rng.choice([0.0, 0.0, 0.3]),
        end_ns=rng.choice([5, 20, 60]) * 1000 * MS,
    )
    if rng.random() < 0.15:  # with no need for recovery, which would hide some bugs
        faults = replace(faults, crash=0, pause=0, submitter_dies=0, leaves=0, loss=0, delay_ns_max=20 * MS)
    return faults


def draw_replica_faults(seed: int) -> Faults:
    """Draw the faults of replicas of a log, with their disks and clocks."""
    rng = stream(seed, "weather")
    faults = Faults(
        loss=rng.choice([0.0, 0.0, 0.02, 0.1, 0.3]),
        double=rng.choice([0.0, 0.0, 0.05, 0.3]),
        delay_ns_min=rng.choice([MS // 10, MS]),
        delay_ns_max=rng.choice([MS, 20 * MS, 200 * MS, 1500 * MS]),
        crash=rng.choice([0.0, 0.0, 0.0005, 0.002, 0.01]),
        restart_ns_max=rng.choice([100 * MS, 3000 * MS]),
        pause=rng.choice([0.0, 0.0, 0.001, 0.005]),
        pause_ns_max=rng.choice([200 * MS, 2000 * MS]),
        submitter_dies=0.0,
        leaves=rng.choice([0.0, 0.02, 0.02, 0.1]),
        end_ns=rng.choice([5, 10, 20]) * 1000 * MS,
    )
    asleep_ns_max = rng.choice([1000 * MS, 60_000 * MS])  # a suspended virtual machine wakes up
    jump_ns_min, jump_ns_max = rng.choice([(-1000 * MS, 0), (0, asleep_ns_max)])
    return replace(
        faults,
        sync_ns_max=rng.choice([0, 2 * MS, 20 * MS, 200 * MS]),
        sync_fails=rng.choice([0.0, 0.0, 0.003, 0.03]),
        sync_blocks=rng.random() < 0.3,
        jumps=rng.choice([0.0, 0.0, 0.002, 0.01]),
        jump_ns_min=jump_ns_min,
        jump_ns_max=jump_ns_max,
    )
