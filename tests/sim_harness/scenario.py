"""The frame of all seeded scenarios: the results that they share, and how a failed check is reported."""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Self

from zlb.sim.engine.world import World


@dataclass(frozen=True, slots=True)
class ScenarioOutcome:
    """Scenarios add their own results in a subclass. `str` gives the line that `bin/sweep -v` prints."""

    seed: int
    digest: str
    effects: int
    virtual_ns: int
    fault_counts: Counter[str]

    @classmethod
    def from_world(cls, world: World, **results: Any) -> Self:
        counts = sum((machine.disk.counts for machine in world.machines.values()), world.counts)
        return cls(world.seed, world.transcript.digest, world.transcript.count, world.now, counts, **results)

    def details(self) -> list[str]:
        return []

    def __str__(self) -> str:
        duration = f"{self.virtual_ns / 1e9:.1f}s"
        return " ".join([str(self.seed), self.digest, str(self.effects), *self.details(), duration])


class ScenarioFailure(AssertionError):
    """A failed check, with what is needed to reproduce it."""


@contextmanager
def report_failure(world: World, *settings: object) -> Iterator[None]:
    """Turn a failed assertion into a `ScenarioFailure` with the seed, settings, faults and last effects."""
    faults = world.faults  # None once the faults have ended
    try:
        yield
    except AssertionError as error:
        effects = [line[:400] for line in world.transcript.lines[-40:]]
        lines = [f"seed {world.seed}: {error}", *map(str, settings), f"faults: {faults}", *effects]
        raise ScenarioFailure("\n".join(lines)) from error
