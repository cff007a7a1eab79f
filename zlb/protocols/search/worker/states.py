"""The states of a worker and of each job that it holds, with their transitions.

An event that a row of a table does not list leaves that state unchanged.
"""

from __future__ import annotations

from enum import StrEnum, auto
from typing import Literal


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
    WORKING: {"measure": MEASURING, "rest": RESTING, "stop": STOPPING},
    RESTING: {"measure": RESTING_UNMEASURED, "resume": WORKING, "stop": STOPPING},
    RESTING_UNMEASURED: {"measured": RESTING, "resume": MEASURING, "stop": STOPPING},
    STOPPING: {},
}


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
