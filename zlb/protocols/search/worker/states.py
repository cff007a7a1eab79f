"""The states of a worker and of each job that it holds, with their transitions.

A worker's table lists every event that may come in each state. Any other is a fault of the node around the worker: it
fails in tests and in the simulator, and is ignored in production, where the peer had better go on. A job's events come
from the network in any order, so one that its table does not list leaves the state unchanged.
"""

from enum import StrEnum, auto
from typing import ClassVar, Literal


class WorkerState(StrEnum):
    """Whether a worker searches. It remembers adverts in every state but the last."""

    MEASURING = auto()
    """It asks for no leases until its rate is known."""
    WORKING = auto()
    RESTING = auto()
    """The owner of the machine needs it. Nothing runs, and leases are held only for subworkers."""
    RESTING_UNMEASURED = auto()
    """The same, and its rate is not known yet."""
    STOPPING = auto()
    """Nothing runs, and it only finishes its reports."""


MEASURING, WORKING, RESTING, RESTING_UNMEASURED, STOPPING = WorkerState

WorkerEvent = Literal["measure", "measured", "rest", "resume", "stop"]
WORKER_TRANSITIONS: dict[WorkerState, dict[WorkerEvent, WorkerState]] = {
    MEASURING: {"measured": WORKING, "rest": RESTING_UNMEASURED, "stop": STOPPING},
    # A peer that remembers its rate works at once, and measures it anew meanwhile.
    WORKING: {"measure": MEASURING, "measured": WORKING, "rest": RESTING, "stop": STOPPING},
    RESTING: {"measure": RESTING_UNMEASURED, "measured": RESTING, "resume": WORKING, "stop": STOPPING},
    RESTING_UNMEASURED: {"measured": RESTING, "resume": MEASURING, "stop": STOPPING},
    # A stop is final. It includes a rest, may be repeated, and does not wait for the measurement.
    STOPPING: {"measured": STOPPING, "rest": STOPPING, "resume": STOPPING, "stop": STOPPING},
}


class Transitions:
    """Applies `WORKER_TRANSITIONS`."""

    is_strict: ClassVar[bool] = False
    """Whether an unlisted transition fails. The tests and the simulator set it for their whole process."""

    @classmethod
    def find_next(cls, state: WorkerState, event: WorkerEvent) -> WorkerState:
        listed = WORKER_TRANSITIONS[state]
        if cls.is_strict and event not in listed:
            raise AssertionError(f"a worker that is {state} cannot take the event {event!r}")
        return listed.get(event, state)


class HeldJobState(StrEnum):
    """Whether a worker may ask for leases of a job."""

    OPEN = auto()
    SILENT = auto()
    """Its coordinator says nothing any more. A tracker may name another one, or another peer may pass it on."""
    DECLINED = auto()
    """Its coordinator is further away than the user allows, or its coinbase is wrong. This lasts to its end."""
    DECLINED_SILENT = auto()


OPEN, SILENT, DECLINED, DECLINED_SILENT = HeldJobState

HeldJobEvent = Literal["hear", "lose", "decline"]
JOB_TRANSITIONS: dict[HeldJobState, dict[HeldJobEvent, HeldJobState]] = {
    OPEN: {"lose": SILENT, "decline": DECLINED},
    SILENT: {"hear": OPEN, "decline": DECLINED_SILENT},
    DECLINED: {"lose": DECLINED_SILENT},
    DECLINED_SILENT: {"hear": DECLINED},
}
