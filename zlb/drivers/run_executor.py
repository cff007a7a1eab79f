"""The interface of what performs the runs of a node: each kind has threads or processes of its own."""

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable

from zlb.core.ids import RunId
from zlb.core.work import Outcome, Work


class RunExecutor(ABC):
    """Answers each run once through `take`, also a stopped one."""

    def __init__(self) -> None:
        self._subscribers: list[Callable[[], None]] = []
        self._done: deque[tuple[RunId, Outcome]] = deque()

    def subscribe(self, wake: Callable[[], None]) -> None:
        """Have `wake` called whenever there is something to `take`, from any thread."""
        self._subscribers.append(wake)

    def wake(self) -> None:
        """Tell the subscribers that there is something to take."""
        for wake in self._subscribers:
            wake()

    @abstractmethod
    def run(self, run_id: RunId, work: Work) -> None:
        """Begin `work`."""

    @abstractmethod
    def stop(self, run_id: RunId) -> None:
        """Have a run end soon; do nothing if it has ended."""

    @abstractmethod
    def close(self) -> None:
        """Stop all runs, and wait for their end."""

    def take(self) -> tuple[RunId, Outcome] | None:
        """Return a finished run and its outcome, or None if there is none yet."""
        return self._done.popleft() if self._done else None

    def _end(self, run_id: RunId, outcome: Outcome) -> None:
        """Queue the outcome of a run for `take`. May be called from any thread."""
        self._done.append((run_id, outcome))
        self.wake()
