"""The state of a map or `zlb run`. Each phase carries its own data, and all text for people is rendered from it.

```
          ┌──► Paused ───┐
 Running ◄┤              ├─ cancel ─► Stopping ─► Cancelled ─┐
    │     └──► Waiting ──┘                                   ├─ retry ─► Running
    └──► Complete, Halted or Failed ─────────────────────────┘
```

Phases are stored in job folders and journals, and travel in a `JobSummary`. A tag keeps its meaning, and fields are
only appended. `protocols/jobs/life.py` has the transitions of a detached job.
"""

from typing import Literal, assert_never

from msgspec import Struct

from zlb.core.message import Text

JobStatus = Literal["running", "paused", "complete", "failed", "cancelled"]
"""The values of a search's status that apply. A job is complete only if all its items have succeeded."""
OPEN_STATUSES = "running", "paused"
HALTED = "stopped by --halt"


class Phase(Struct, array_like=True, frozen=True, gc=False):
    """Base of the phases. Each is an array that begins with its tag."""


class Running(Phase, frozen=True, tag=1):
    """The phase in which items start whenever there is a slot."""

    remark: Text = ""
    """The latest warning, until another item ends."""


class Paused(Phase, frozen=True, tag=2):
    """The phase in which no item starts. Those that have started finish."""


class Waiting(Phase, frozen=True, tag=3):
    """The job goes on by itself once it has what it lacks."""

    lacks: Literal["runner", "room", "keeper", "machine"]
    """A process that runs it, room on its keeper's disk, an answer from its keeper, or a machine for its items."""
    explanation: Text = ""
    """Which machine it needs."""
    is_queued: bool = False
    """Whether earlier jobs have to get a machine first. Other releases would refuse another value of `lacks`."""


class Stopping(Phase, frozen=True, tag=4):
    """The job was cancelled, and its runner has not yet exited."""


class Complete(Phase, frozen=True, tag=5):
    """The phase in which all items have succeeded."""


class Halted(Phase, frozen=True, tag=6):
    """The phase after `--halt` has ended the job."""

    has_succeeded: bool
    """Whether the rule counted successes. Failed items do not matter then."""


class Failed(Phase, frozen=True, tag=7):
    """The phase in which some items have failed, or the job as a whole."""

    error: Text = ""
    """Why the job has ended early. It is empty if every item was tried."""


class Cancelled(Phase, frozen=True, tag=8):
    """The job was cancelled, and nothing of it runs any more."""


JobPhase = Running | Paused | Waiting | Stopping | Complete | Halted | Failed | Cancelled
QUEUED = Waiting("machine", "it is queued behind earlier jobs, which are waiting for slots", is_queued=True)

_WAITS = {
    "runner": "nothing runs it at present",
    "room": "its keeper has no room for more results: collect them with zlb wait, or free some of its disk",
    "keeper": "its keeper does not answer; this is its last known state",
}


def describe_phase(phase: JobPhase) -> tuple[JobStatus, str]:
    """Return the status and the detail that people and JSON get."""
    match phase:
        case Running(remark):
            return "running", remark
        case Paused():
            return "paused", ""
        case Waiting(lacks, explanation):
            return "running", _WAITS.get(lacks, explanation)
        case Stopping():
            return "running", "it is being stopped"
        case Complete():
            return "complete", ""
        case Halted(has_succeeded):
            return ("complete" if has_succeeded else "failed"), HALTED
        case Failed(error):
            return "failed", error
        case Cancelled():
            return "cancelled", ""
        case _:
            assert_never(phase)
