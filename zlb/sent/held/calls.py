"""The slices of a held search: calls that outlast their volunteers, and whose hits a worker of the keeper confirms."""

import threading
from collections.abc import Callable, Sequence
from concurrent.futures import CancelledError, Future
from functools import partial

from zlb.calls.client.call_queue import CallQueue
from zlb.calls.client.lifecycle import CallSpec
from zlb.calls.client.tally import CallTally
from zlb.core.errors import CheckFailed
from zlb.core.events import Event, JobProgress, WorkerAccused
from zlb.core.grid_errors import JobFailed, WorkerLost
from zlb.core.ids import RunId
from zlb.core.timers import Backoff
from zlb.core.work import Oracle, Outcome, Searched, SearchRange, WorkFailed
from zlb.protocols.tracker.commands import Accusation
from zlb.search.direct_search import MAY_VARY
from zlb.sent.kernel_calls import KernelCalls, Slice, describe_failure, read_result
from zlb.sent.slice_call import NO_INTEGERS, SliceCall, SliceEnd, SliceTerms, WorkerKilled
from zlb.sent.slice_machines import REST_S_FIRST, REST_S_MAX, SliceMachines, is_overdue, show_peer


class HitChecker:
    """A queue of calls that test single integers in plain Python, in a worker process of this machine.

    A call whose workers are killed starts again, after a pause that doubles. `on_end` is called in any thread.
    """

    def __init__(self, queue: CallQueue, spec: CallSpec) -> None:
        self.queue = queue
        self.last_kill = ""
        """Why it pauses; empty once a call has ended otherwise."""
        self._spec = spec
        queue.count_slots()  # which starts the runner

    def start(self, work: SearchRange, claimed: tuple[int, ...], on_end: Callable[[SliceEnd], None]) -> None:
        terms = SliceTerms(0, 0, frozenset(), follows_failure=False, request=("confirm", work.stop, claimed))
        pauses = Backoff(REST_S_FIRST, REST_S_MAX)

        def attempt() -> None:
            SliceCall(self.queue, self._spec, work, terms, SliceMachines(), conclude).start()

        def conclude(end: SliceEnd) -> None:
            if not isinstance(end.result, WorkerKilled):
                self.last_kill = ""
                on_end(end)
                return
            self.last_kill = describe_failure(end.result, work)
            timer = threading.Timer(pauses.take(), attempt)
            timer.daemon = True
            timer.start()

        attempt()

    def load(self) -> None:
        """Raise `JobFailed` if the kernel cannot run here. Otherwise only its first hit would show that."""
        ended: Future[SliceEnd] = Future()
        self.start(NO_INTEGERS, (), ended.set_result)
        result = ended.result().result
        if read_result(result, NO_INTEGERS) is None:
            raise _explain_unconfirmed(result)


class HeldCalls(KernelCalls):
    """Like `KernelCalls`, for a search that nobody is present to start again.

    A slice fails the search only if the kernel has failed on a trusted machine too. Until then it waits for one. A
    killed worker is no such failure: its machine rests, and then gets slices again. Any other failure is the keeper's:
    `take` raises it as `JobFailed`, and the search stays open.

    The coordinator has no kernel. So a result waits for `checker`, and the `oracle` only remembers the false hits.
    """

    def __init__(
        self,
        queue: CallQueue,
        spec: CallSpec,
        tally: CallTally,
        checker: HitChecker,
        accused: Sequence[Accusation],
    ) -> None:
        super().__init__(queue, queue.hold(), spec, tally)
        for accusation in accused:
            if not accusation.is_browser:
                self._machines.avoid(accusation.node)
        referee = queue.find_referee()
        assert referee is not None, "a held search runs only on peers"
        self.referee = referee
        self.oracle = Oracle(_refuse_single_check, confirm=self._are_true)
        self._checker = checker
        self._unconfirmed: dict[RunId, SearchRange] = {}
        """The runs whose hits `checker` has. Its thread removes them, and sets the next two."""
        self._false_hits: set[tuple[int, bytes]] = set()
        self._failure: JobFailed | None = None
        self._failed_when_trusted: set[RunId] = set()
        self._may_vary = False
        """Whether a trusted machine has reported a false hit. Others may well do the same."""
        self._last_kill = ""
        self._overdue_peer = ""
        """These two are for `explain_wait`."""

    def explain_wait(self) -> str:
        """Return why no slice ends, if that is known. For any thread."""
        retry = f"zlb retry {self._tally.search}"
        if self._checker.last_kill:
            return (
                f"its keeper's worker was killed, and starts again after a pause: {self._checker.last_kill}"
            )
        for work in self._unconfirmed.copy().values():
            span = f"{work.start} to {work.stop - 1}"
            return f"its keeper is confirming hits from {span} in plain Python. If that hangs: {retry}"
        if self._machines.resting:
            return f"a peer's workers were killed, and it gets slices again after a pause: {self._last_kill}"
        if self._overdue_peer:
            late = f"{show_peer(self._overdue_peer)} has not returned a slice in time"
            return f"{late}, and no other peer has repeated it. If it hangs: {retry}"
        reason = self._queue.explain_wait()
        if not reason:
            return ""
        for owner in self._slices.copy().values():
            for peer, failure in owner.failures.copy().items():
                remedy = f"{retry} uses it again"
                return f"calls are waiting for {reason}. One has failed on {show_peer(peer)} ({remedy}): {failure}"
        return f"calls are waiting for {reason}. Start another peer"

    def on_event(self, event: Event) -> None:
        if isinstance(event, WorkerAccused) and not self.referee.is_volunteer(event.node):
            self._may_vary = True
        super().on_event(event)
        if isinstance(event, JobProgress):
            self._use_rested_machines()
            running = (call for call, owner in self._slices.items() if call.peer and not owner.is_answered)
            late = (call.peer for call in running if is_overdue(call.find_start(), self._expected_ns))
            self._overdue_peer = next(late, "")

    def _use_rested_machines(self) -> None:
        """A call keeps the terms with which it was queued. The worker starts the integers of a cancelled one again."""
        rested = self._machines.wake()
        for call in list(self._slices):
            if call.is_waiting_without(rested):
                call.cancel(running=False)

    def take(self) -> tuple[RunId, Outcome] | None:
        if self._failure is not None:
            raise self._failure
        return super().take()

    def _is_patient(self, owner: Slice) -> bool:
        return not (self._may_vary or owner.run_id in self._failed_when_trusted)

    def _handle_end(self, end: SliceEnd) -> None:
        check = self._spec.options.check
        is_uncheckable = (
            check is not None and not check.is_deterministic and isinstance(end.result, JobFailed)
        )
        has_crashed = isinstance(end.result, WorkerLost) and not isinstance(end.result, WorkerKilled)
        is_kernels_fault = is_uncheckable or has_crashed or isinstance(end.result, str)
        if is_kernels_fault and end.where and not self.referee.is_volunteer(end.where):
            self._failed_when_trusted.add(self._slices[end.call].run_id)
        super()._handle_end(end)

    def _note_failure(self, owner: Slice, end: SliceEnd, reason: str) -> None:
        if not isinstance(end.result, WorkerKilled):
            super()._note_failure(owner, end, reason)
            return
        self._last_kill = reason
        self._machines.rest(end.where)

    def _answer(self, owner: Slice, outcome: Outcome) -> None:
        if isinstance(outcome, WorkFailed) and self._is_patient(owner):
            raise JobFailed(outcome.detail)
        if isinstance(outcome, WorkFailed) and self._may_vary:
            outcome = WorkFailed(f"{outcome.detail}, after false hits. {MAY_VARY}")
        if not (isinstance(outcome, Searched) and outcome.hits):
            super()._answer(owner, outcome)
            return
        owner.is_answered = True
        self._unconfirmed[owner.run_id] = owner.work
        claimed = tuple({n: None for n, _ in outcome.hits})
        self._checker.start(owner.work, claimed, partial(self._on_checked, owner.run_id, outcome))

    def _on_checked(self, run_id: RunId, searched: Searched, end: SliceEnd) -> None:
        """Runs in the thread of `checker`."""
        work = self._unconfirmed.pop(run_id)
        if confirmed := read_result(end.result, work):
            # All of them, because a report may have only a part of the slice.
            self._false_hits.update(set(searched.hits).difference(confirmed[1]))
            self._end(run_id, searched)
        elif isinstance(end.result, str):
            self._end(run_id, WorkFailed(f"{describe_failure(end.result, work)} while a hit was confirmed"))
        elif not isinstance(end.result, CancelledError):
            self._failure = _explain_unconfirmed(end.result)
            self.wake()

    def _are_true(self, numbers: Sequence[int], digests: list[bytes]) -> bool:
        return self._false_hits.isdisjoint(zip(numbers, digests, strict=True))


def _refuse_single_check(n: int) -> bytes | None:
    raise CheckFailed(f"{n} cannot be checked outside its slice")


def _explain_unconfirmed(failure: object) -> JobFailed:
    return JobFailed(f"it cannot run the kernel to confirm hits: {describe_failure(failure, NO_INTEGERS)}")
