"""The order in which the detached jobs on one keeper start, and which of them need a process.

With a runner for every job, 300 waiting jobs would take 10 GB and start in any order. With one job at a time, a job
that waits for a GPU would idle all cores. So a job waits only behind its *rivals*: the same submitter's jobs that still
want slots, and that could use any slot which it could. While a rival waits, there is no free slot for it either.

```
 job       1         2           3            4        5       6 ...
 standing  served    started     unstarted    queued   queued  queued
 turn      GO        GO          GO           NEXT     LATER   LATER
                     └──────── the front ─────────┘
```

Jobs that have started share the slots, so a short job does not wait for the end of a long one. Runners, peers and the
starter of a machine without a peer all apply `find_turns` to what the jobs' folders say.
"""

from collections.abc import Iterable
from enum import Enum, auto
from typing import Literal, NamedTuple

from msgspec import Struct

from zlb.core.limits import QUEUE_FRONT_JOBS

Standing = Literal["queued", "unstarted", "hindered", "started", "served"]
"""How far a job has come in the queue:

* queued: it waits for its turn, and asks for no slots.
* unstarted: it waits for its first slot.
* hindered: it has not started for a reason of its own, such as a transfer, so that others may pass it.
* started: an item has started, and others wait for slots.
* served: it has all the slots that it can use.
"""


class Ticket(Struct, frozen=True):
    """A job's place in the queue, and what its items ask for. It is stored, so fields are only appended."""

    drawn_wall_ns: int
    """When the job was stored, by its keeper's clock."""
    line: str
    """Equal for jobs that have one submitter, and whose items are offered to the same slots."""
    cores: int = 1
    memory: int = 0
    gpus: float = 0.0
    features: frozenset[str] = frozenset()
    """What else a machine needs, such as labels."""

    def fits_wherever(self, other: Ticket) -> bool:
        """Return whether its items can start wherever those of `other` can."""
        is_smaller = self.cores <= other.cores and self.memory <= other.memory and self.gpus <= other.gpus
        return self.line == other.line and is_smaller and self.features <= other.features


class Place(NamedTuple):
    """A job in the queue. One that is paused, or whose runner has crashed, is not in it."""

    job: str
    ticket: Ticket
    standing: Standing


class Turn(Enum):
    """What a job may do."""

    GO = auto()
    NEXT = auto()
    """Its runner waits until the jobs before it have started, so that no slot waits for a process to load."""
    LATER = auto()
    """It needs no runner yet."""


def find_turns(places: Iterable[Place]) -> dict[str, Turn]:
    """Return the turn of each job, in their order. A job that has left the standing "queued" is never held again."""
    ordered = sorted(places, key=_find_order)
    # Later jobs count too, or resuming many jobs in reverse order would give each a runner.
    front = [place for place in ordered if place.standing not in ("queued", "served")]
    turns = {}
    for place in ordered:
        turn = Turn.GO
        if place.standing == "queued":
            turn = _find_turn(place, front)
            if turn is not Turn.LATER:
                front.append(place)
        turns[place.job] = turn
    return turns


def _find_turn(place: Place, front: list[Place]) -> Turn:
    rivals = [other for other in front if other.ticket.fits_wherever(place.ticket)]
    if len(rivals) >= QUEUE_FRONT_JOBS:
        return Turn.LATER
    earlier = [rival for rival in rivals if _find_order(rival) < _find_order(place)]
    if any(rival.standing in ("queued", "unstarted") for rival in earlier):
        return Turn.NEXT
    return Turn.GO


def _find_order(place: Place) -> tuple[int, str]:
    return place.ticket.drawn_wall_ns, place.job


def find_standing(has_started: bool, wants_slots: bool, is_hindered: bool) -> Standing:
    """Return the standing of a job whose runner has had its turn."""
    if not wants_slots:
        return "served"
    if has_started:
        return "started"
    return "hindered" if is_hindered else "unstarted"
