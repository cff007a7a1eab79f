"""Keeps tasks away from a neighbour that fails those which succeed elsewhere.

Such a neighbour fails fast, so it looks idle and attracts work. But a failure does not say whether the machine or the
task is at fault. So the task is repeated on another machine, and only a success there puts the first one *out* for
that kernel. It then gets one task now and then as a *probe*, and its first success clears it.

As with false results, each node judges its own links, and never a `worker` that a result merely names.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from zlb.core.events import Notice
from zlb.core.humanize import escape_controls
from zlb.core.ids import NodeId
from zlb.core.limits import SECOND
from zlb.core.node import Core, Subcore
from zlb.core.work import UNKNOWN_KERNEL, Checker
from zlb.wire.balancing_messages import SentTask, TaskResult

RUNS_MAX = 4
"""A task that has failed this often is not repeated again."""
PROBE_NS, PROBE_NS_MAX = 5 * SECOND, 600 * SECOND
"""The time between probes doubles from the first to the second."""
RECORDS_MAX = 1024
"""Submitters choose the names of kernels, so the oldest records must give way."""
LOOKUPS_MAX = 8
"""Searches for a missing kernel in each `PROBE_NS`. One reads the metadata of all installed packages."""


class Failure(NamedTuple):
    """One attempt at a task. `is_direct`: the neighbour that returned `result` says that it was the worker."""

    result: TaskResult
    is_direct: bool

    @property
    def is_refusal(self) -> bool:
        return self.is_direct and self.result.error.startswith(UNKNOWN_KERNEL)


@dataclass(slots=True)
class _Record:
    """What one neighbour has done with the tasks of one kernel."""

    has_succeeded: bool = False
    first_error: str = ""
    """Of its failures since its last success."""
    probe_ns: int = 0
    """0 unless it is out."""
    probe_at: int = 0
    is_reported: bool = False


class FailingPeers(Subcore):
    def __init__(self, owner: Core) -> None:
        super().__init__(owner)
        self._records: dict[tuple[str, str], _Record] = {}

    def admits(self, now: int, node: NodeId, kernel: str, failures: Sequence[Failure]) -> bool:
        """Return whether `node` may get a task that has these failures. A probe is a task that has none."""
        if failures and any(failure.result.worker == node for failure in failures):
            return False
        record = self._records.get((node, kernel))
        if record is None or not record.probe_ns:
            return True
        return now >= record.probe_at and not failures

    def has_just_failed(self, node: NodeId, kernel: str) -> bool:
        record = self._records.get((node, kernel))
        return record is not None and bool(record.first_error)

    def is_hopeless(self, kernel: str, failures: Sequence[Failure]) -> bool:
        """Return whether the task is at fault: it has failed often, or again on a machine that runs its kernel well."""
        runs = sum(not failure.is_refusal for failure in failures)
        last = self._records.get((failures[-1].result.worker, kernel))
        is_confirmed = runs > 1 and last is not None and last.has_succeeded and not last.probe_ns
        return is_confirmed or runs >= RUNS_MAX

    def on_given(self, now: int, node: NodeId, kernel: str) -> None:
        record = self._records.get((node, kernel))
        if record is not None and record.probe_ns:
            record.probe_ns = min(2 * record.probe_ns, PROBE_NS_MAX)
            record.probe_at = now + record.probe_ns

    def on_failure(self, now: int, kernel: str, failure: Failure) -> None:
        if failure.is_direct:
            record = self._find_record(failure.result.worker, kernel)
            record.first_error = record.first_error or failure.result.error
            if failure.is_refusal:
                _put_out(now, record)

    def on_success(self, now: int, node: NodeId, kernel: str, failures: Sequence[Failure]) -> None:
        """Clear `node`, and put out the neighbours that have failed this task and done none since."""
        own = self._find_record(node, kernel)
        own.has_succeeded = True
        own.first_error, own.probe_ns = "", 0
        for failure in failures:
            record = self._records.get((failure.result.worker, kernel))
            if failure.is_direct and record is not None and record.first_error:
                _put_out(now, record)
                self._report(failure.result.worker, kernel, record)

    def _report(self, node: str, kernel: str, record: _Record) -> None:
        if not any(other.is_reported for (name, _), other in self._records.items() if name == node):
            record.is_reported = True
            text = f"{node} fails tasks of {kernel} that succeed elsewhere, and gets no more until it works again"
            self._emit(Notice(escape_controls(f"{text}; its first error: {record.first_error}")))

    def _find_record(self, node: str, kernel: str) -> _Record:
        if (node, kernel) not in self._records:
            if len(self._records) >= RECORDS_MAX:
                del self._records[next(iter(self._records))]
            self._records[node, kernel] = _Record()
        return self._records[node, kernel]


def _put_out(now: int, record: _Record) -> None:
    if not record.probe_ns:
        record.probe_ns = PROBE_NS
        record.probe_at = now + PROBE_NS


class MissingKernels:
    """Lets a peer refuse a task at once, instead of failing it when its turn comes."""

    def __init__(self, checker: Checker) -> None:
        self._checker = checker
        self._installed: set[str] = set()
        self._errors: dict[str, str] = {}
        self._forget_at = 0
        """The owner may install a kernel while the peer runs."""

    def explain(self, now: int, sent: SentTask) -> str:
        """Return the error with which to refuse a task; empty if its kernel is installed, or may be."""
        # For a family of kernels, only a worker process can tell.
        if sent.kernel in self._installed or ":" in sent.kernel:
            return ""
        if now >= self._forget_at:
            self._errors.clear()
            self._forget_at = now + PROBE_NS
        if sent.kernel not in self._errors and len(self._errors) < LOOKUPS_MAX:
            found = self._checker(sent.kernel, sent.params, None)
            if not isinstance(found, str):
                self._installed.add(sent.kernel)
            else:
                self._errors[sent.kernel] = found if found.startswith(UNKNOWN_KERNEL) else ""
        return self._errors.get(sent.kernel, "")
