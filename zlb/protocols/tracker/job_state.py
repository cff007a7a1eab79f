"""Decides whether a job of any kind is running, waiting, paused, stopped or ended, and why.

No single source knows that. Trackers know a search's status, but not whether its keeper still has a runner for it, and
only a coordinator knows why no peer works. Each screen gathers what it can, and shows what `decide_state` returns.
"""

from collections.abc import Iterable
from enum import StrEnum
from typing import NamedTuple

from zlb.core import humanize
from zlb.core.held_searches import is_held
from zlb.core.job_phase import Failed, Running, Waiting
from zlb.core.job_summary import JobSummary
from zlb.protocols.tracker.commands import OPEN, Status
from zlb.protocols.tracker.queries import JobLine

NO_COORDINATOR = "waiting for a coordinator: start a peer that accepts connections and is not a volunteer"
SILENT_KEEPER = (
    "its keeper does not answer for it. It goes on when the peer there runs again, "
    "unless that machine was revoked or has lost its state directory"
)
STARTING = "its keeper is starting it"
QUEUED, NO_ANSWER = "queued", "no answer"


class State(StrEnum):
    """The states of a job. All but the last are open."""

    RUNNING = "running"
    WAITING = "waiting"
    """It lacks something, such as a machine, and goes on by itself once it has that."""
    PAUSED = "paused"
    STOPPED = "stopped"
    """No process works for it."""
    ENDED = "ended"


class JobState(NamedTuple):
    """The state of a job, as every screen shows it."""

    state: State
    word: str
    """What people read: the state, how the job has ended, or a kind of waiting."""
    reason: str = ""

    @property
    def status(self) -> str:
        """The JSON field that programs poll. A stopped job is open too: it goes on when its keeper's peer returns."""
        return Status.RUNNING.value if self.state in (State.WAITING, State.STOPPED) else self.word

    @property
    def may_advance(self) -> bool:
        """Whether an estimate of its time left makes sense."""
        return self.state in (State.RUNNING, State.WAITING)


def decide_state(
    line: JobLine, summary: JobSummary | None = None, wait_reason: str = "", others: Iterable[JobLine] = ()
) -> JobState:
    """`summary` describes a map or `zlb run`, or the folder of a held search; None if its keeper does not answer.

    For other searches, `wait_reason` is from the coordinator, and `others` are all jobs of the trackers.
    """
    if line.status not in OPEN:
        return JobState(State.ENDED, line.status.value, line.detail)
    if line.status is Status.PAUSED:
        return _make(State.PAUSED, line.detail)
    if is_held(line.kernel):
        return _decide_held(line, summary)
    if summary is not None:
        return _decide_run(summary)
    if not wait_reason and not line.coordinator and line.is_stalled:
        wait_reason = NO_COORDINATOR
    if wait_reason:
        return _make(State.WAITING, explain_priority(line, others) or wait_reason)
    return _make(State.RUNNING, line.detail)


def describe_silence(reason: str) -> JobState:
    """Return the state of a job that was open when its keeper or its trackers last answered."""
    return JobState(State.WAITING, NO_ANSWER, reason)


def explain_priority(line: JobLine, others: Iterable[JobLine]) -> str:
    """Name a running job that goes first; return "" if there is none. A held search never goes first."""
    for other in others:
        if other.status is Status.RUNNING and other.priority > line.priority and not is_held(other.kernel):
            return f"waits for {other.job}, which has priority {other.priority}"
    return ""


def _decide_run(summary: JobSummary) -> JobState:
    match summary.phase:
        case Waiting(is_queued=True):
            return JobState(State.WAITING, QUEUED, summary.detail)
        case Waiting("keeper"):
            return describe_silence(summary.detail)
        case Waiting("runner") if summary.is_starting:
            return _make(State.WAITING, STARTING)
        case Waiting("runner"):
            return _make(State.STOPPED, summary.detail)
        case Waiting():
            return _make(State.WAITING, summary.detail)
        case _:
            return _make(State.RUNNING, summary.detail)


def _decide_held(line: JobLine, summary: JobSummary | None) -> JobState:
    """Its coordinator is a thread of its runner, which may work although this machine cannot reach the keeper."""
    match summary and summary.phase:
        case None if not line.is_stalled:
            return _make(State.RUNNING) if line.coordinator else _make(State.WAITING, STARTING)
        case None if line.coordinator and line.still_ns is None:  # nobody can tell whether it advances
            return _make(State.WAITING, SILENT_KEEPER)
        case None:
            return _make(State.STOPPED, SILENT_KEEPER)
        case Running() if line.coordinator:
            return _make(State.RUNNING)
        case Running() if line.is_stalled:
            return _make(
                State.STOPPED, "its runner on the keeper hangs, or has not reached the trackers again"
            )
        case Running():
            return _make(State.WAITING, STARTING)
        case Waiting("room") if line.coordinator:
            return _make(State.RUNNING)
        case Waiting("room"):
            return _make(State.WAITING, "its keeper's disk is full: free some of it")
        case Waiting():
            assert summary is not None
            state = _decide_run(summary)
            return state._replace(reason=humanize.shorten(state.reason))
        case Failed(error):
            return _make(State.STOPPED, f"its keeper has stopped it, because {error}")
        case _ if not line.is_stalled:  # the trackers hear of a retry before its keeper
            return _make(State.WAITING, STARTING)
        case _:
            return _make(State.STOPPED, "it was stopped on its keeper")


def _make(state: State, reason: str = "") -> JobState:
    return JobState(state, state.value, reason)
