"""The states of a call in the submitter, and the pure decisions that lead from one to the next.

A call can be cancelled by one thread while a second sends it and a third reports that its process has died. Flags for
each of these would have to agree in every order of events, so a call has one state instead, and `TRANSITIONS` lists
every change. `Call` in `lifecycle.py` applies them under a lock, and acts afterwards. The usual ways are:

    a plain call           QUEUED, SENT, ENDED
    after a crash          QUEUED, SENT, QUEUED, SENT, ENDED
    with `verify=2`        QUEUED, SENT, UNCONFIRMED, SENT to another machine, ACCEPTED, ENDED
    cancelled as it runs   QUEUED, SENT, INTERRUPTED, ENDED
"""

from enum import StrEnum, auto
from typing import Literal


class CallState(StrEnum):
    """The stage that a call has reached in the submitter."""

    WAITING = auto()
    """For the futures among its arguments. It takes no slot."""
    QUEUED = auto()
    SENT = auto()
    """A runner has its batch. Only the runner knows for sure whether that has started."""
    WITHDRAWN = auto()
    """The runner was asked to return the batch. If it has started, it finishes and its result counts."""
    INTERRUPTED = auto()
    """The runner was asked to stop the batch. Whatever it reports is ignored."""
    UNCONFIRMED = auto()
    """Queued again, because the answers so far do not satisfy `verify`."""
    ACCEPTED = auto()
    """An answer counts. It waits for a spot check of its machine, or its files are being written."""
    ENDED = auto()


# Looking up a member of an Enum takes as long as a function call, and these are needed several times per call.
WAITING, QUEUED, SENT, WITHDRAWN, INTERRUPTED, UNCONFIRMED, ACCEPTED, ENDED = CallState

BatchVerdict = Literal[
    "returned",  # it has results, which may be exceptions
    "repeatable",  # it has failed or not started, and the options allow another attempt
    "recalled",  # it was returned unstarted, as the program has asked
    "unverified",  # its result or its failure is one machine's answer, which may need confirmation
    "failed",  # it has no results, and is not repeated
]
"""How a batch has ended, whatever the state of its call."""

NextStep = Literal["deliver", "fail", "cancel", "retry", "separate", "weigh"]
"""What follows a batch. To *separate* is to replace a `Call` of several items by one for each."""

AnswerStep = Literal["accept", "ask again", "cancel"]
"""What follows the step "weigh"."""

CallTrigger = Literal["await inputs", "inputs done", "send", "withdraw", "interrupt", NextStep, AnswerStep]
"""Anything that changes a state. "withdraw" and "interrupt" are `Call.cancel` without and with `running`."""

TRANSITIONS: dict[CallState, dict[CallTrigger, CallState]] = {
    WAITING: {"inputs done": QUEUED, "withdraw": ENDED, "interrupt": ENDED},
    QUEUED: {"await inputs": WAITING, "send": SENT, "fail": ENDED, "withdraw": ENDED, "interrupt": ENDED},
    SENT: {
        "withdraw": WITHDRAWN,
        "interrupt": INTERRUPTED,
        "deliver": ENDED,
        "fail": ENDED,
        "cancel": ENDED,
        "retry": QUEUED,
        "separate": ENDED,
        "weigh": SENT,
        "accept": ACCEPTED,
        "ask again": UNCONFIRMED,
    },
    WITHDRAWN: {
        "interrupt": INTERRUPTED,
        "deliver": ENDED,
        "fail": ENDED,
        "cancel": ENDED,
        "weigh": WITHDRAWN,
        "accept": ACCEPTED,
    },
    INTERRUPTED: {"cancel": ENDED},
    UNCONFIRMED: {"send": SENT, "withdraw": ENDED, "interrupt": ENDED},
    # It asks again if the machine of its answer was banned meanwhile, or if it replaces an aborted spot check.
    ACCEPTED: {"deliver": ENDED, "fail": ENDED, "ask again": UNCONFIRMED, "interrupt": ENDED},
    ENDED: {},
}
"""A trigger that a state does not list has lost a race between threads, and is ignored."""

WITH_RUNNER = frozenset({SENT, WITHDRAWN, INTERRUPTED})
"""In exactly these states a call has a batch, whose end it must wait for."""


def choose_next_step(state: CallState, verdict: BatchVerdict, count: int) -> NextStep:
    """Return what follows a batch of `count` calls."""
    if state is INTERRUPTED:
        return "cancel"
    match verdict:
        case "returned":
            return "deliver"
        case "failed":
            return "fail"
        case "recalled":
            return "cancel"
        case "unverified":
            return "weigh"
        case "repeatable":
            if state is WITHDRAWN:  # no attempt starts after a shutdown
                return "cancel"
            if count > 1:  # only one of them may be at fault
                return "separate"
            return "retry"


def choose_answer_step(state: CallState, is_confirmed: bool) -> AnswerStep:
    """Return what follows an answer. `is_confirmed` says whether the answers so far satisfy `verify`."""
    if state is INTERRUPTED:
        return "cancel"
    if is_confirmed:
        return "accept"
    if state is WITHDRAWN:
        return "cancel"
    return "ask again"
