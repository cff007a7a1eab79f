"""One call of a sent kernel: the adapter between a slice and the life of a call in `calls/client/lifecycle.py`."""

import math
import os
import time
from collections.abc import Callable
from concurrent.futures import CancelledError
from typing import TYPE_CHECKING, Any, NamedTuple

from zlb.calls.client.call_queue import CallQueue
from zlb.calls.client.lifecycle import Call, CallSpec, may_prefetch
from zlb.calls.packing.call_batch import NONE_ELIGIBLE, Batch, BatchEnd, Returned
from zlb.calls.packing.pickled_calls import pack_calls, unpack_results
from zlb.calls.sent_kernel import Operation
from zlb.core.grid_errors import JobFailed, WorkerLost
from zlb.core.work import SearchRange
from zlb.protocols.calls.call_attempt import Eligibility
from zlb.wire.call_batches import PEER_LEFT, Died

if TYPE_CHECKING:
    from zlb.calls.client.answer_comparison import PeerAnswer
    from zlb.sent.slice_machines import SliceMachines

QUORUM_NEEDS_IT = "a quorum needs it"
NONE_MAY_SEARCH = "none that is connected may search their integers"
NO_INTEGERS = SearchRange("", b"", 0, 0, 0)
KILLED_BY = "SIGKILL", "SIGTERM", PEER_LEFT
"""How `Died.how` begins if the kernel has not ended its process itself."""


class NoMachineLeft(JobFailed):
    """The error of a call that all present machines are excluded from."""


class WorkerKilled(WorkerLost):
    """The error of a call whose process was ended from outside, as for want of memory, or whose machine has left."""


class SliceTerms(NamedTuple):
    """How one call is placed."""

    expected_ns: int
    """How long it should take. With 0 it is not prefetched."""
    backlog: int
    """About how many slices are still to come. The scheduler passes a slower peer over only near the end."""
    avoided: frozenset[str]
    """Machines, besides those that the whole search avoids. If there are any, the slice is late, and goes first."""
    follows_failure: bool
    """Whether the slice has failed on a machine. If it fails on all, that is reported instead of waiting for more."""
    is_patient: bool = False
    """Whether it waits without limit for a machine that may search it, whatever has happened to it."""
    request: tuple[Operation, *tuple[object, ...]] | None = None
    """What the call asks of `SentKernel`, if not a search of its slice on the CPU."""
    peer: str = ""
    """If set, only this peer may take it."""


class SliceEnd(NamedTuple):
    """How a call has ended."""

    call: SliceCall
    result: object
    """Its value or its exception. A text is the failure of its kernel."""
    where: str = ""
    busy_ns: int = 0
    voters: tuple[str, ...] = ()
    """If it was verified: all the peers that have returned this result."""


class SliceCall(Call):
    """The call that searches one slice, and its entry in the queue. `on_end` is called once, in any thread."""

    def __init__(
        self,
        queue: CallQueue,
        spec: CallSpec,
        work: SearchRange,
        terms: SliceTerms,
        machines: SliceMachines,
        on_end: Callable[[SliceEnd], None],
    ) -> None:
        patterns = tuple(map(tuple, work.patterns))
        row = terms.request or (work.start, work.stop, work.hits_max, patterns, *(work.bar or ()))
        super().__init__(queue, spec, *pack_calls([row], {}, spec.name))
        self.options = spec.options
        self._seen: tuple[Batch | None, str] = None, ""
        self._seen_at = 0.0
        """Its attempt and its peer at the latest `find_start`, and since when they have been the same."""
        self._work = work
        self._terms = terms
        self._machines = machines
        self._report = on_end
        if spec.files:
            self.add_files(spec.files, os.getcwd())

    @property
    def peer(self) -> str:
        """Where it is running; empty if it is not known to have started."""
        batch = self._batch
        return batch.where if batch is not None else ""

    def find_start(self) -> float:
        """Return since when it has been seen on its present peer. Time in a queue must not count against that peer."""
        present = self._batch, self.peer
        if present != self._seen:
            self._seen, self._seen_at = present, time.monotonic()
        return self._seen_at

    def is_waiting_without(self, machines: frozenset[str]) -> bool:
        """Return whether it waits for a peer, and excludes one of these machines."""
        batch = self._batch
        if batch is None or batch.where or batch.eligibility is None:
            return False
        return not machines.isdisjoint(batch.eligibility.avoided)

    @property
    def votes(self) -> int:
        """How many machines have returned a result that is not confirmed yet."""
        return len(self._poll.answers) if self._poll else 0

    @property
    def may_be_prefetched(self) -> bool:
        batch = self._batch
        return batch is not None and batch.cost_ns > 0 and not batch.started

    def can_wait(self, ahead_ns: int) -> bool:
        return 0 < self._terms.expected_ns <= ahead_ns and not self.history and may_prefetch(self.options)

    def take(self) -> Batch | None:
        batch = self.make_batch(self._terms.expected_ns)
        if batch is None:
            return None
        batch.backlog = self._terms.backlog
        avoided = self._terms.avoided | self._machines.avoided | self._machines.resting
        if avoided or batch.eligibility or self._terms.is_patient or self._terms.peer:
            given = batch.eligibility or Eligibility(frozenset())
            batch.eligibility = given._replace(
                avoided=given.avoided | avoided, awaited=self._explain_awaited(), only=self._terms.peer
            )
        return batch

    def finish_input(self, wait: bool) -> None:
        pass

    def _explain_awaited(self) -> str:
        """See `Eligibility.awaited`."""
        check = self.options.check
        if self.votes and check is not None and check.trusted_suffice:
            return ""  # this machine can confirm it
        if self._awaits_voter():
            return QUORUM_NEEDS_IT
        return NONE_MAY_SEARCH if self._terms.is_patient else ""

    def _awaits_voter(self) -> bool:
        """Return whether it waits for a further machine of its quorum, as a search by name does."""
        check = self.options.check
        if check is None or check.share or check.trusted_suffice or self.options.wait not in (None, math.inf):
            return False
        if self.votes >= check.copies:  # they differ
            return False
        return self.votes > 0 or not self._terms.follows_failure

    def _enqueue(self, is_retry: bool) -> None:
        self._queue.offer(self, first=is_retry or bool(self._terms.avoided))

    def _describe(self) -> str:
        if self._work is NO_INTEGERS:
            return f"a call of {self._spec.name}"
        return f"the search of {self._work.start} to {self._work.stop - 1} with {self._spec.name}"

    def _explain(self, batch: Batch, end: BatchEnd) -> BaseException:
        error = super()._explain(batch, end)
        if isinstance(error, WorkerLost) and isinstance(end, Died) and end.how.startswith(KILLED_BY):
            return WorkerKilled(str(error))
        return error

    def _explain_last(self, batch: Batch, end: BatchEnd) -> BaseException:
        if end == NONE_ELIGIBLE and not self.votes:
            return NoMachineLeft(f"no machine is left for {self._describe()}")
        return super()._explain_last(batch, end)

    def _weigh(self, batch: Batch, answer: PeerAnswer) -> None:
        """A peer's failure is no vote. It counts against that machine in this search, and gets nobody banned."""
        result = _choose_result(answer.values, answer.errors)
        has_failed = isinstance(result, str | BaseException)
        if answer.where and has_failed and self._move("fail"):
            self._release()
            self._report(SliceEnd(self, result, answer.where))
            return
        if answer.where and not has_failed:
            self._machines.note_started(answer.where)
        super()._weigh(batch, answer)

    def _on_returned(self, batch: Batch, returned: Returned) -> None:
        try:
            values, errors = unpack_results(returned.results, batch.where)
        except BaseException as error:  # noqa: BLE001 - unpickling imports modules, which may even exit
            values, errors = [], {0: error}
        self._report(SliceEnd(self, _choose_result(values, errors), batch.where, returned.busy_ns))

    def _on_answered(self, answer: PeerAnswer, is_unchecked: bool) -> None:
        result = _choose_result(answer.values, answer.errors)
        self._report(SliceEnd(self, result, answer.where, answer.busy_ns, self._list_voters(answer)))

    def _list_voters(self, verdict: PeerAnswer) -> tuple[str, ...]:
        if self._poll is None:
            return ()
        from zlb.calls.client.answer_comparison import agree

        return tuple(one.where for one in self._poll.answers if one.where and agree(one, verdict))

    def _on_failed(self, error: BaseException) -> None:
        self._report(SliceEnd(self, error, self.where))

    def _on_cancelled(self) -> None:
        self._report(SliceEnd(self, CancelledError()))


def _choose_result(values: list[Any], errors: dict[int, BaseException]) -> object:
    return next(iter(errors.values() or values), None)
