"""The faults that a simulated world can inject, and the seeded random streams that drive them."""

import random
from dataclasses import dataclass, fields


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

    def __str__(self) -> str:
        return " ".join(f"{field.name}={getattr(self, field.name)}" for field in fields(self))
