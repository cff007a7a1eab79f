"""The interface of a replicated state machine, roles of replicas, and reasons to refuse a request."""

from enum import StrEnum
from typing import Protocol


class StateMachine(Protocol):
    """A state machine: the same commands in the same order give the same results on every replica."""

    def apply(self, time_ns: int, command: bytes) -> object:
        """Return the result of the next command. `time_ns` is log time."""
        ...

    def snapshot(self) -> bytes:
        """Return the whole state."""
        ...

    def restore(self, data: bytes) -> None:
        """Replace the state by that of a snapshot."""
        ...


class Role(StrEnum):
    """The role of a replica (§3.3). A pre-candidate asks first whether it would be elected (§9.6)."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Refusal(StrEnum):
    """Why a replica refuses a request, which then has no effect."""

    NOT_LEADER = "not the leader"
    TRANSFERRING = "leadership is being handed over"
    CHANGE_PENDING = (
        "an earlier change of the configuration, or the leader's first entry, is not committed yet"
    )
    NO_CHANGE = "the configuration is that already"
    NOT_CAUGHT_UP = "the learner is too far behind to vote"
    LAST_VOTER = "the last voter cannot leave"
    TOO_LARGE = "the command is too large"
    FULL = "the log has as many replicas as it can have"
