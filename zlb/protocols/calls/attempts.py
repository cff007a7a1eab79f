"""How an attempt at a call has ended, and whether another one follows.

Counting every attempt against `retries` would let three reboots fail a call that has nothing wrong with it. Counting
none would repeat a call that takes its machine down for ever. So each kind of failure has an allowance of its own:

    a crash, or an error that is blamed on the peer     `retries`
    the machine has stopped or vanished                 `CALL_DEPARTURES_MAX`
    the machine has paused                              no limit, because no call can cause that
    any other exception, or a timeout                   `tries`, which only `zlb run --retries` raises

With `retries=0` the first three allow no repeat, so a call runs at most once.
"""

from enum import Enum

from msgspec import Struct

from zlb.core import limits
from zlb.wire.call_batches import PEER_PAUSED


class Outcome(Enum):
    RETURNED = "returned"
    RAISED = "raised"
    CRASHED = "crashed"
    """Its process has died, on a machine that goes on."""
    TIMED_OUT = "timed out"
    MACHINE_LEFT = "machine left"
    """Its peer has stopped, paused or vanished."""


# Looking up a member of an Enum takes as long as a function call.
RETURNED, RAISED, CRASHED, TIMED_OUT, MACHINE_LEFT = Outcome
FULL_DISK = "a full disk"
"""An `AttemptRecord.cause`."""


class AttemptRecord(Struct, frozen=True, gc=False):
    """An attempt that may have started, and has ended."""

    outcome: Outcome
    peer: str = ""
    """Empty for the submitter's own processes."""
    started_at: int = 0
    """On the submitter's monotonic clock. 0 on an engine, which does not say."""
    duration_ns: int = 0
    peak_bytes: int = 0
    """Its peak resident memory: after a crash, or with `Options.measures_memory`. 0 if it is unknown."""
    cause: str = ""
    """The exception in one line, or `Died.how`."""
    blames_peer: bool = False
    """Whether the scheduler has a reason to expect that the call succeeds on another peer."""
    devices: str = ""
    """Its GPUs, as in `CUDA_VISIBLE_DEVICES`. Unknown on an engine, and if its machine has vanished."""

    @property
    def uses_retry(self) -> bool:
        return self.outcome is CRASHED or self.blames_peer


History = tuple[AttemptRecord, ...]
"""The earlier attempts of a call, the oldest first."""


def should_repeat(history: History, ended: AttemptRecord, retries: int, tries: int) -> bool:
    """Return whether a call runs again after the attempt `ended`."""
    if ended.outcome is RETURNED:
        return False
    if ended.outcome is MACHINE_LEFT:
        return may_move(history, retries) or (retries > 0 and ended.cause.startswith(PEER_PAUSED))
    if ended.uses_retry:
        return count_retries_left(history, retries) > 0
    own = [earlier for earlier in history if earlier.outcome is not MACHINE_LEFT and not earlier.uses_retry]
    return len(own) + 1 < tries


def count_retries_left(history: History, retries: int) -> int:
    return retries - sum(earlier.uses_retry for earlier in history)


def may_move(history: History, retries: int) -> bool:
    """Return whether a call would run again if it lost the machine of its next attempt."""
    return retries > 0 and _count_departures(history) < max(limits.CALL_DEPARTURES_MAX - 1, retries)


def list_failed_peers(history: History) -> list[str]:
    """Return the peer of each attempt that has failed on a machine that stayed."""
    return [earlier.peer for earlier in history if earlier.outcome is not MACHINE_LEFT]


def choose_slots_percent(history: History, is_last: bool) -> int:
    """Return `CallBatch.slots_percent` for a repeat: half the neighbours after an out-of-memory kill, then none.

    The kernel does not say why it has killed a process, so any SIGKILL counts. A call that has lost many machines also
    runs alone, so that one that takes them down does not fail its neighbours too. So does one that has met a full disk.
    """
    if _count_departures(history) >= limits.CALL_DEPARTURES_MAX // 2 or has_met_full_disk(history):
        return 100
    kills = sum(earlier.cause == "SIGKILL" for earlier in history)
    if not kills:
        return 0
    if kills > 1 or is_last:
        return 100
    return 50


def has_met_full_disk(history: History) -> bool:
    return any(earlier.cause == FULL_DISK for earlier in history)


def _count_departures(history: History) -> int:
    return sum(
        earlier.outcome is MACHINE_LEFT and not earlier.cause.startswith(PEER_PAUSED) for earlier in history
    )
