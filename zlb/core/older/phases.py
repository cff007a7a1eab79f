"""Reads the state of a job as release 0.4.0 has stored and sent it."""

from zlb.core.job_phase import (
    Cancelled,
    Complete,
    Failed,
    Halted,
    JobPhase,
    JobStatus,
    Paused,
    Running,
    Stopping,
    Waiting,
)

_PHASES_OF_0_4: dict[tuple[JobStatus, str], JobPhase] = {
    ("running", "it is being stopped"): Stopping(),
    ("running", "nothing runs it at present"): Waiting("runner"),
    ("running", "the disk of its keeper is full"): Waiting("room"),
    ("complete", "stopped by --halt"): Halted(has_succeeded=True),
    ("failed", "stopped by --halt"): Halted(has_succeeded=False),
}
"""Release 0.4.0 stored and sent these sentences instead of a phase. They are data, and never change."""


def infer_phase(status: JobStatus, detail: str) -> JobPhase:
    """Return the phase of a summary that has none, because it comes from release 0.4.0."""
    general: dict[JobStatus, JobPhase] = {
        "running": Running(detail),
        "paused": Paused(),
        "complete": Complete(),
        "failed": Failed(detail),
        "cancelled": Cancelled(),
    }
    return _PHASES_OF_0_4.get((status, detail), general[status])
