"""The state that all sessions of a peer share.

A session knows neither the other sessions nor the `CallHost`. What it needs of the peer as a whole is in a
`HostContext`, each of whose parts owns one fact.
"""

from collections import Counter
from dataclasses import dataclass
from enum import Enum, auto

from zlb.core import limits
from zlb.core.call_progress import summarize_traceback
from zlb.core.capacity import Capacity
from zlb.core.ids import NodeId
from zlb.core.node import Core
from zlb.core.timers import NEVER
from zlb.protocols.calls.host.driver import HostDriver
from zlb.protocols.calls.host.kept_results import ResultCache
from zlb.protocols.calls.progress import ProgressTable
from zlb.protocols.transfer.bulk_data import BulkData
from zlb.wire.call_batches import Died, Finished, NotRun
from zlb.wire.call_messages import BatchEnded, RunStatus
from zlb.wire.status_messages import CallsStatus


class HostMode(Enum):
    """What becomes of a peer's batches. In every mode but OPEN, those that have not started are returned."""

    OPEN = auto()
    DRAINING = auto()
    """Started batches run to their end."""
    PAUSED = auto()
    """Started batches are frozen."""
    STOPPING = auto()
    """Started batches are interrupted."""


class HostAvailability:
    """Whether the peer starts batches. A stop outranks a pause, and a pause outranks a drain."""

    def __init__(self, capacity: Capacity) -> None:
        self._capacity = capacity
        self.mode = HostMode.OPEN
        self.closed_reason = ""
        """The mode in words, for submitters; empty in OPEN."""
        self.pause_reason = ""
        """Why workers are frozen; empty if they are not. They stay so if a paused peer stops."""
        self._is_draining = False
        """Whether the end of a pause leads to DRAINING."""

    def pause(self, reason: str) -> None:
        """Begin a pause, or end it with an empty reason."""
        self.pause_reason = reason
        self._choose_mode()

    def drain(self) -> None:
        self._is_draining = True
        self._choose_mode()

    def stop(self) -> None:
        self.mode = HostMode.STOPPING
        self.closed_reason = "it is stopping"

    def _choose_mode(self) -> None:
        if self.mode is HostMode.STOPPING:
            return
        if self.pause_reason:
            self.mode = HostMode.PAUSED
            self.closed_reason = self.pause_reason
        elif self._is_draining:
            self.mode = HostMode.DRAINING
            self.closed_reason = "it is finishing its calls, and will then exit"
        else:
            self.mode = HostMode.OPEN
            self.closed_reason = ""

    def describe(self, wait_reason: str) -> RunStatus:
        """Return the status for a submitter. `wait_reason` says why its batches wait although the peer is open."""
        capacity = self._capacity
        slots = capacity.slots
        if self.mode is not HostMode.OPEN:
            slots = 0
            wait_reason = self.closed_reason
        return RunStatus(
            slots=slots,
            reason=wait_reason,
            slots_max=capacity.slots,
            memory=capacity.memory,
            is_frozen=self.mode is HostMode.PAUSED,
            is_draining=self.mode is HostMode.DRAINING,
            gpus=len(capacity.devices.used),
            labels=capacity.labels,
        )


@dataclass(slots=True)
class HostTimers:
    """When to look at things that no event announces. `CallHost.on_tick` clears a timer that is due."""

    poll_at: int = NEVER
    """For free room, batches that have started, and slow installations."""
    check_stalls_at: int = NEVER
    """For sessions that get no turn at the slots."""

    def poll_by(self, at: int) -> None:
        self.poll_at = min(self.poll_at, at)

    def check_stalls_by(self, at: int) -> None:
        self.check_stalls_at = min(self.check_stalls_at, at)


class OfferedCopies:
    """The copies of offered blobs that `BulkData` serves to other peers.

    A copy is named after its content, so several sessions may hold the same one. It is dropped with the last of them.
    """

    def __init__(self, data: BulkData) -> None:
        self._data = data
        self.holders: Counter[bytes] = Counter()
        """How many blobs have each name."""
        self._abandoned: set[bytes] = set()
        """The names that were released during their fetch, which goes on and will leave a copy."""

    def hold(self, name: bytes) -> None:
        self.holders[name] += 1

    def release(self, name: bytes, is_fetching: bool) -> None:
        if is_fetching:
            self._abandoned.add(name)
        self.holders[name] -= 1
        if not self.holders[name]:
            del self.holders[name]
            self._data.drop(name)

    def on_fetched(self, name: bytes) -> None:
        if name in self._abandoned:
            self._abandoned.remove(name)
            if name not in self.holders:
                self._data.drop(name)


@dataclass(slots=True)
class _SubmitterTally:
    """How the calls of one submitter have ended."""

    done: int = 0
    failed: int = 0
    last_error: str = ""


class HostTallies:
    """The counts of ended calls that dashboards show. They outlive the sessions."""

    def __init__(self) -> None:
        self.done = 0
        self.failed = 0
        self._recent: dict[NodeId, _SubmitterTally] = {}
        """The most recent submitters, with the latest at the end."""

    def add(self, submitter: NodeId, ended: BatchEnded) -> None:
        done, failed, error = _count_calls(ended)
        self.done += done
        self.failed += failed
        tally = self._recent.pop(submitter, None)
        if tally is None:
            tally = _SubmitterTally()
        tally.done += done
        tally.failed += failed
        if error:
            tally.last_error = error[: limits.TEXT_BYTES_MAX]
        self._recent[submitter] = tally
        if len(self._recent) > limits.STATUS_PROGRAMS_MAX:
            del self._recent[next(iter(self._recent))]

    def list_status(self, running: dict[NodeId, int]) -> tuple[CallsStatus, ...]:
        """`running` counts the running batches of each submitter that has a session. Those come first."""
        submitters = list(dict.fromkeys([*running, *reversed(self._recent)]))
        rows = []
        for node in submitters[: limits.STATUS_ROWS_MAX]:
            tally = self._recent.get(node, _SubmitterTally())
            rows.append(CallsStatus(node, running.get(node, 0), tally.done, tally.failed, tally.last_error))
        return tuple(rows)


def _count_calls(ended: BatchEnded) -> tuple[int, int, str]:
    """Return how many calls of a batch are done, how many have failed, and the last error."""
    outcome = ended.outcome
    if ended.expired:
        return 0, 1, "timed out"
    if isinstance(outcome, Finished) and not outcome.interrupted:
        if outcome.last_error:
            return outcome.done, outcome.failed, summarize_traceback(outcome.last_error)
        return outcome.done, outcome.failed, ""
    if isinstance(outcome, Died):
        return 0, 1, f"the worker died: {outcome.how}"
    if isinstance(outcome, NotRun):
        return 0, 1, outcome.why
    return 0, 0, ""  # it was recalled or interrupted


@dataclass(frozen=True, slots=True)
class HostContext:
    """What a session may use of its peer."""

    core: Core
    """Collects the effects of all sessions, so that they stay in one order."""
    driver: HostDriver
    capacity: Capacity
    """The account of slots, memory, GPUs and disk, from which searches and tasks acquire too."""
    data: BulkData
    """Fetches blobs from other nodes, and serves them."""
    availability: HostAvailability
    timers: HostTimers
    copies: OfferedCopies
    results: ResultCache
    tallies: HostTallies
    progress: ProgressTable
