"""Asks the trackers one thing after the other, and waits for each answer."""

import queue
import random
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Final

from zlb.core import humanize
from zlb.core.effects import Effect
from zlb.core.errors import ErrorCode, ExitCode, NobodyAnswers, ZlbError
from zlb.core.events import Answered, Event, NeighbourRefused, NeighbourUp, NoTracker
from zlb.core.grid_errors import JobFailed
from zlb.core.ids import Endpoint, find_machine
from zlb.core.limits import DRAIN_NS_MAX, ENTRY_BYTES_MAX, HITS_PER_JOB_MAX, MS, SECOND
from zlb.drivers.random_names import draw_node_id
from zlb.drivers.reactor import Reactor, ReactorThread
from zlb.drivers.system.directories import default_state_dir
from zlb.green_threads import make_queue
from zlb.membership.connections import expand_trackers, open_bus
from zlb.membership.grid_membership import find_grid
from zlb.membership.own_nodes import identify_grid
from zlb.nodes.client import Client
from zlb.protocols.membership.permissions import Operation, permits
from zlb.protocols.tracker import admin, commands, queries
from zlb.protocols.tracker.client import SILENCE
from zlb.protocols.tracker.commands import CANCELLING, Denied, Status, Steer
from zlb.tracker.known_clusters import ClusterRecorder
from zlb.wire.capabilities import Capability
from zlb.wire.tracker_messages import AskKind, AskOutcome

if TYPE_CHECKING:
    from concurrent.futures import Executor


PATIENCE_NS = 10 * SECOND
"""Twice what any election takes: without an answer by then, the request fails with the reason."""
CONNECT_NS = 3 * SECOND
"""Where no tracker has answered the first call by then, none is waited for any longer, as with peers."""
DELAY_NS = 2 * SECOND
"""Longer than a normal election: a user who has waited this long is told why."""
LOOK_NS = 50 * MS
"""Between two looks whether an answer is still wanted."""
TOO_LARGE = "the job is too large: its ranges and parameters may take 256 KiB at most"
OUTCOMES = {
    AskOutcome.TOO_LARGE: TOO_LARGE,
    AskOutcome.EXPIRED: "our session has expired; try again",
    AskOutcome.STALE: "a later command has superseded this one; try again",
    AskOutcome.MALFORMED: "the trackers do not support this request: upgrade them",
}


class TrackersUnreachable(ZlbError):
    """No tracker has ever answered, so nothing has happened."""


class TrackersRefuse(JobFailed):
    """The trackers answer, and the answer is no."""

    def __init__(self, why: Denied, subject: str) -> None:
        self.is_evicted = why is Denied.EVICTED
        remark = ", or zlb forget has deleted it" if self.is_evicted else ""
        super().__init__(f"{why.value}{remark}: {subject}")
        self.why = Denied.NO_SUCH_JOB if why is Denied.EVICTED else why


class Trackers:
    """The trackers at `endpoints`. Every method blocks until it is answered.

    Raise `ZlbError` (UNREACHABLE) if nobody answers, and `TrackersRefuse` if the answer is no.
    """

    def __init__(
        self,
        endpoints: tuple[Endpoint, ...],
        patience_ns: int = PATIENCE_NS,
        state_dir: Path | None = None,
        *,
        unwanted: Callable[[], bool] | None = None,
        on_delay: Callable[[str], None] | None = None,
    ) -> None:
        self.endpoints: Final = endpoints
        self.patience_ns: Final = patience_ns
        self.state_dir: Final = state_dir or default_state_dir()
        self._unwanted = unwanted
        """Asked while a method waits: once it returns true, the method gives up, as if no tracker answered."""
        self._on_delay = on_delay
        """Called once per outage, when a request has been waiting for `DELAY_NS`."""
        self._delayed = False
        self._answers: queue.SimpleQueue[Answered] = make_queue()
        self._why = ""
        """Why no tracker does what is asked; empty: none answers."""
        self._strangers: dict[str, None] = {}
        """Nodes that answered but are not trackers, or run an incompatible release."""
        self.linked = False
        """Whether any has ever answered."""
        self._was_denied = False
        """Whether a tracker has denied the current request because of our role."""
        bus = open_bus(draw_node_id("u"), self.state_dir, endpoints)
        self._machine = find_machine(bus.me)
        self._clusters = ClusterRecorder(self.state_dir, identify_grid(self.state_dir))
        self._client = Client(bus.me, time.time_ns(), expand_trackers(bus, endpoints), random.Random())
        self._reactor = Reactor(self._client, bus, self._on_event)
        self._thread = ReactorThread(self._reactor, "trackers")
        # Not sooner: loading the keys can take seconds on a busy machine.
        self._connect_by = time.monotonic_ns() + min(CONNECT_NS, patience_ns)

    def __enter__(self) -> Trackers:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if kind is None or issubclass(kind, ZlbError):
            self.close()

    def close(self) -> None:
        """Leave."""
        self._thread.join()

    def close_later(self, thread: Executor) -> None:
        """Make the requests that wait in `thread` give up, and leave after them."""
        self._unwanted = lambda: True
        thread.submit(self.close)

    @contextmanager
    def giving_up_when(self, unwanted: Callable[[], bool] | None) -> Iterator[None]:
        """Use this condition for the requests of the block. With None, they wait for the whole patience."""
        former = self._unwanted
        self._unwanted = unwanted
        try:
            yield
        finally:
            self._unwanted = former

    @contextmanager
    def reporting_delays(self, on_delay: Callable[[str], None] | None) -> Iterator[None]:
        """Report the delays of the block's requests to this function."""
        former = self._on_delay
        self._on_delay = on_delay
        try:
            yield
        finally:
            self._on_delay = former

    @property
    def is_denied(self) -> bool:
        """Whether the last request was denied for good. Our role decides: a restarted tracker may not know it yet."""
        grid = find_grid(self.state_dir) if self._was_denied else None
        return grid is not None and not permits(grid.role, Operation.WATCH)

    @property
    def machine(self) -> str:
        """This machine, as the trackers know it."""
        return self._machine

    @property
    def cluster_id(self) -> str:
        """The id of the cluster that is asked; empty before one has answered. A restore changes it."""
        return self._client.tracker_client.cluster.id

    @property
    def history(self) -> str:
        """`cluster_id`, behind the ids that the cluster had before it was restored."""
        return self._client.tracker_client.cluster.history

    def list_lacking(self, capability: Capability) -> list[str]:
        """Return the linked trackers that lack it, each with its release. Ask something first."""
        links = self._client.neighbours
        nodes = [node for node in self._client.tracker_client.trackers if links.is_linked(node)]
        lacking = [node for node in nodes if not links.supports(node, capability)]
        return [f"{node} runs {links.software_of(node).release}" for node in lacking]

    @property
    def is_replaced(self) -> bool:
        """Whether another cluster, which knows nothing of ours, now runs at our endpoints."""
        return self._client.tracker_client.is_replaced

    def tell(self, command: commands.Command, once: bool = False) -> object:
        """Put a command into the log, and return its value. `once`: it would do harm if it took effect twice."""
        ok, value = commands.unpack_result(self._ask(AskKind.COMMAND, commands.pack(command), once=once))
        if not ok:
            raise self._explain(value, command)
        return value

    def ask[T](self, query: queries.Query[T]) -> T:
        answer = query.read(self._ask(AskKind.QUERY, commands.pack(query)))
        if isinstance(answer, Denied):
            raise self._explain(answer, query)
        return answer

    def cancel(self, job: str) -> None:
        """Cancel a job, after giving its coordinator time to save the last hits and credit."""
        deadline = time.monotonic_ns() + DRAIN_NS_MAX + 2 * SECOND
        try:
            self.tell(Steer(job, Status.PAUSED, cancelling=True), once=True)
        except TrackersRefuse as refusal:
            if refusal.why is not Denied.ENDED:
                raise
        while time.monotonic_ns() < deadline:
            line = self.ask(queries.WatchJob(job, HITS_PER_JOB_MAX)).line
            if line.detail != CANCELLING or not line.coordinator:
                break
            time.sleep(LOOK_NS / SECOND)
        self.tell(Steer(job, Status.CANCELLED), once=True)

    def list_jobs(self) -> list[queries.JobLine]:
        """Return all jobs, the newest last."""
        return self.ask(queries.ListJobs())

    def list_peers(self) -> list[queries.PeerLine]:
        """Return the peers on the roster."""
        return self.ask(queries.ListPeers())

    def steer(self, asked: admin.AdminRequest) -> bytes:
        """Have the leader do something with the cluster."""
        return self._ask(AskKind.STEERING, commands.pack(asked))

    def state(self) -> admin.TrackerState:
        """How the leader is, or without one some tracker that answers."""
        for _ in range(len(self.endpoints) + 1):  # each time the leader, or who has not been asked yet
            state = admin.unpack_state(self.steer(admin.Tell()))
            if state.leader == state.node:
                break
        return state

    # -- helpers

    def _explain(self, why: Denied, asked: commands.TrackerCall) -> TrackersRefuse:
        """Return the error for a denial. For a missing job, ask whether it was evicted."""
        if why is Denied.NO_SUCH_JOB and not isinstance(asked, queries.ListOwnCredit):  # volunteers may not
            for job in _list_jobs(asked):
                query = queries.DescribeJob(job)
                if query.read(self._ask(AskKind.QUERY, commands.pack(query))) is Denied.EVICTED:
                    return TrackersRefuse(Denied.EVICTED, job)
        return TrackersRefuse(why, name_subject(asked))

    def _ask(self, kind: AskKind, payload: bytes, once: bool = False) -> bytes:
        by = time.monotonic_ns() + self.patience_ns
        delayed_at = time.monotonic_ns() + DELAY_NS
        numbers: queue.SimpleQueue[int] = make_queue()
        self._was_denied = False

        def step(now: int) -> list[Effect]:
            tracker_client = self._client.tracker_client
            numbers.put(tracker_client.once(now, payload) if once else tracker_client.ask(now, kind, payload))
            return []

        self._reactor.call(step)
        try:
            number = numbers.get(timeout=self.patience_ns / SECOND)
        except queue.Empty:
            raise self._failure() from None
        while (now := time.monotonic_ns()) < by and not self._pointless(now):
            progress_at = self._client.tracker_client.progress_at
            by = max(by, progress_at + self.patience_ns)
            delayed_at = max(delayed_at, progress_at + DELAY_NS)
            if now >= delayed_at and self.linked and not self._delayed:
                self._delayed = True
                if self._on_delay is not None:
                    self._on_delay(f"waiting for the trackers: {self._failure()}")
            try:
                answered = self._answers.get(timeout=min(by - now, LOOK_NS) / SECOND)
            except queue.Empty:
                continue
            if answered.number == number:
                self._delayed = False
                self._remember_members()
                return _unwrap(answered)
        self._reactor.call(lambda now: self._client.tracker_client.give_up(number) or [])  # type: ignore[func-returns-value]
        raise self._failure()

    def _remember_members(self) -> None:
        """A tracker that knows no leader may have an outdated list."""
        client = self._client.tracker_client
        if client.leader is not None:
            self._clusters.record(client.cluster.history, client.members)

    def _pointless(self, now: int) -> bool:
        """Return whether no answer will come, or the caller wants none any more."""
        is_unwanted = self._unwanted is not None and self._unwanted()
        if is_unwanted or self._thread.failure is not None or self.is_denied:
            return True
        if self.linked:
            return False
        all_strange = len(self._strangers) >= len(self.endpoints)
        return all_strange or now >= self._connect_by

    def _failure(self) -> BaseException:
        """Why there is no answer."""
        if self._thread.failure is not None:
            return self._thread.failure
        return (
            ZlbError(self._why, ExitCode.UNREACHABLE)
            if self._why
            else NobodyAnswers("tracker", self.endpoints)
        )

    def _on_event(self, event: Event) -> None:
        """In the reactor's thread."""
        match event:
            case Answered():
                self._answers.put(event)
            case NeighbourUp(node) if self._client.neighbours.cluster_of(node):
                self.linked = True
            case NeighbourUp(node):
                self._strangers[node] = None
                self._why = f"{self._client.neighbours.listen_of(node) or node} is a peer, not a tracker"
            case NoTracker(why) if why != SILENCE:
                self._why = why
            case NoTracker() if self.linked:
                self._why = ""
            case NeighbourRefused(where, code, detail):
                self._why = f"{where} refused: {detail}"
                self._was_denied |= code == ErrorCode.DENIED
                if code == ErrorCode.VERSION:
                    self._strangers[where] = None


def find_peers(endpoints: tuple[Endpoint, ...], state_dir: Path) -> tuple[Endpoint, ...]:
    """Return where the peers on the roster of these trackers listen. Raises `ZlbError` as `Trackers` does."""
    with Trackers(endpoints, state_dir=state_dir) as trackers:
        return tuple(Endpoint(line.endpoint) for line in trackers.list_peers() if line.endpoint)


def require_fit(command: commands.Command) -> None:
    """Raise `ZlbError` (FAILED) for what no log takes, and perhaps not even a message."""
    size = len(commands.pack(command))
    if size > ENTRY_BYTES_MAX:
        raise ZlbError(f"{TOO_LARGE}, not {humanize.number(size / 1024)} KiB", ExitCode.FAILED)


def name_subject(asked: commands.TrackerCall) -> str:
    """Return which job or jobs a question is about."""
    return " or ".join(_list_jobs(asked))


def _list_jobs(asked: commands.TrackerCall) -> tuple[str, ...]:
    return (job,) if (job := getattr(asked, "job", "")) else getattr(asked, "jobs", ())


def _unwrap(answered: Answered) -> bytes:
    outcome = AskOutcome(answered.outcome)
    if outcome is AskOutcome.DONE:
        return answered.payload
    why = OUTCOMES.get(outcome) or answered.payload.decode(errors="replace")
    raise ZlbError(why, ExitCode.FAILED)
