"""Translates between the program's batches and the scheduler's attempts.

A `Batch` has callbacks and real memory, which a pure core must not touch. So the scheduler gets a numbered
`CallAttempt`, and its events name that number. Every batch that is taken here ends exactly once: with its
`AttemptEnded`, or when the connection ends.
"""

import weakref
from collections import deque
from collections.abc import Callable, Collection
from functools import partial
from itertools import count
from operator import attrgetter

from zlb.calls.packing.call_batch import INTERRUPTED_END, NONE_ELIGIBLE, Batch, NextBatch, OnOutput, Returned
from zlb.calls.packing.volunteer_results import DataResults
from zlb.calls.packing.volunteer_setup import ask_for_data
from zlb.calls.runners.file_naming import FileNamer
from zlb.calls.runners.local_runner import SpareRunner
from zlb.calls.runners.peer_connection import ConnectionWork, NodeAccess
from zlb.calls.runners.peer_options import PeerRunOptions
from zlb.calls.runners.result_buffers import ResultBuffers, UnreceivedResults
from zlb.core import limits
from zlb.core.effects import Effect
from zlb.core.events import Event
from zlb.core.ids import NodeId, may_be_on_machine
from zlb.core.timers import NEVER
from zlb.protocols.calls.attempts import choose_slots_percent
from zlb.protocols.calls.batch_placer import NO_ELIGIBLE_PEER
from zlb.protocols.calls.call_attempt import AttemptOptions, CallAttempt
from zlb.protocols.calls.events import (
    AttemptEnded,
    AttemptMoved,
    AttemptStarted,
    DataReceived,
    ResultsDropped,
)
from zlb.protocols.calls.session import PeerSession
from zlb.protocols.calls.volunteer import FinishedWithData
from zlb.store.blobs import Blob
from zlb.wire.call_batches import PEER_LEFT, Died, Finished, NotRun, RunSetup
from zlb.wire.call_messages import BlobNearby, BlobPiece, CallBatch, CallOutput
from zlb.workspace.undo.arrivals import ArrivalRoom

_get_id = attrgetter("id")


class BatchTracker(ConnectionWork):
    """The batches that the scheduler has. `kick`, `stop` and `close` are for any thread, the rest for the node's."""

    def __init__(
        self,
        access: NodeAccess,
        feed: NextBatch,
        on_output: OnOutput,
        options: PeerRunOptions,
        room: ArrivalRoom | None = None,
    ) -> None:
        self._access = access
        self._feed = feed
        self._on_output = on_output
        self._uses_volunteers = options.uses_volunteers
        self.awaits_peers = False
        """Whether every call that fits no peer waits for one."""
        splits_files = True
        spare_software = None  # the submitter has its software installed, but a keeper has not
        if options.delegation:
            self.awaits_peers = options.delegation.is_resumed
            splits_files = options.delegation.splits_files
            spare_software = options.find_software
        self._spare = SpareRunner(spare_software)
        self._inputs = _InputBlobs(access, self.kick)
        self._results = ResultBuffers(access, splits_files, room)
        self._batches: dict[int, Batch] = {}
        """By number, from `take` until they end."""
        self._numbers = count(1)
        self._is_kicked = False
        """Whether a `_dispatch` is on its way, so that many calls of `kick` wake the thread once."""

    def kick(self) -> None:
        """Have the program's new batches taken."""
        if failure := self._access.failure:
            while batch := self._feed(0):
                batch.end(NotRun(failure))
        elif not self._is_kicked:
            self._is_kicked = True
            self._access.call(self._dispatch)

    def stop(self, batch: Batch, running: bool) -> None:
        scheduler = self._access.node.calls

        def step(now: int) -> list[Effect]:
            if batch.is_postponed and not running:
                scheduler.postpone(batch.number)
            else:
                scheduler.withdraw(batch.number, running)
            self._spare.stop(batch, running)
            self.kick()
            return []

        self._access.call(step)

    def close(self) -> None:
        self._spare.close()

    def on_disconnected(self, has_had_peers: bool) -> None:
        self._inputs.namer.close()
        while self._batches:
            _, batch = self._batches.popitem()
            batch.end(Died(f"{PEER_LEFT} ({self._access.failure})"))
        if has_had_peers:  # else the program may still run its calls elsewhere
            self.kick()

    # -- sending

    def _dispatch(self, now: int) -> list[Effect]:
        self._is_kicked = False
        self._inputs.release_collected()
        return self._access.node.dispatch(now)

    def take(self, ahead_ns: int) -> CallAttempt | None:
        batch = self._feed(ahead_ns)
        if batch is None:
            return None
        batch.number = next(self._numbers)
        self._batches[batch.number] = batch
        if batch.measures_memory:  # it belongs to a journal, so its start will be reported
            batch.is_queued = True
        if self._uses_volunteers:
            batch.program = ask_for_data(batch.program, for_volunteers=True)
        head, _, buffers = batch.arguments
        blobs = batch.function.blobs + head + buffers + batch.files
        self._inputs.watch(batch, blobs)
        reused: Collection[Blob] = ()
        if buffers:
            reused = [blob for blob in buffers if blob.origin]
        return CallAttempt(
            _make_message(batch),
            blobs,
            batch.program.setup,
            batch.program.blobs.values(),
            self._make_options(batch),
            batch.calls,
            batch.backlog,
            batch.history,
            batch.name,
            reused,
            batch.program.variables,
        )

    def _make_options(self, batch: Batch) -> AttemptOptions:
        wait_ns = limits.NO_PEER_NS_MAX
        awaits_newcomer = self.awaits_peers
        if batch.wait_s is not None:
            wait_ns = int(min(batch.wait_s * limits.SECOND, NEVER))
            if batch.gpus or batch.labels:
                awaits_newcomer = True
        is_last = not batch.retries_left
        return AttemptOptions(
            is_last, batch.may_move, batch.may_hold, wait_ns, awaits_newcomer, batch.eligibility
        )

    # -- receiving

    def link_results(self, node: NodeId, results: BlobNearby) -> bool:
        return self._results.link(node, results)

    def on_event(self, event: Event) -> bool:
        match event:
            case AttemptEnded():
                self._on_ended(event)
            case AttemptStarted():
                batch = self._batches[event.number]
                batch.where = event.node
                batch.started = True
            case AttemptMoved(number, node):
                batch = self._batches[number]
                batch.where = node
                batch.started = bool(node)
                batch.is_queued = not node
            case DataReceived(node, BlobPiece() as piece):
                self._results.store(node, piece)
            case DataReceived(_, CallOutput() as output):
                self._on_printed(output)
            case ResultsDropped(node, blob):
                self._results.drop(node, blob)
            case _:
                return False
        return True

    def _on_printed(self, output: CallOutput) -> None:
        batch = self._batches.get(output.number)
        if not output.data:  # a command's output travels with its result, and this only shows the end of it
            if batch:
                batch.keep_tail(output.stream, output.tail)
            return
        if batch:
            batch.keep_output(output.data)
            if batch.is_silent:
                return
        self._on_output(output.stream, output.data)

    def _on_ended(self, event: AttemptEnded) -> None:
        node = event.node
        ended = event.ended
        outcome = ended.outcome
        batch = self._batches.pop(ended.number)
        batch.where = node
        if batch.is_queued:
            batch.started = isinstance(outcome, Finished | Died)
            batch.is_queued = False
        batch.expired = ended.expired
        batch.started_at = event.started_at
        batch.ran_ns = event.ran_ns
        batch.devices = ended.devices
        batch.blames_peer = event.blames_peer

        scheduler = self._access.node.calls
        session = scheduler.sessions.get(node)
        if session and session.has_advanced:
            self._mark_started(session)

        if isinstance(outcome, Finished):
            self._on_finished(batch, node, outcome)
        elif outcome is NO_ELIGIBLE_PEER:
            if batch.eligibility and batch.eligibility.needs_trust:
                self._spare.run(batch)
            else:
                batch.end(NONE_ELIGIBLE)
        elif node and isinstance(outcome, NotRun):
            batch.where = scheduler.software_notices.find_first(node, outcome.why)
            batch.end(NotRun(f"{batch.where}: {outcome.why}"))
        else:
            batch.end(outcome)

    def _mark_started(self, session: PeerSession) -> None:
        """Note the prefetched batches that have moved up into free slots, once for all the ends in a message."""
        if not session.attempts:
            return
        session.has_advanced = False
        for attempt in session.list_running():
            batch = self._batches[attempt.batch.number]
            batch.where = session.node
            batch.started = True

    def _on_finished(self, batch: Batch, node: NodeId, outcome: Finished) -> None:
        if batch.files:
            self._inputs.namer.note_holder(batch.files, node)
        # With volunteers all peers return data, so that no result depends on its peer.
        is_data = self._uses_volunteers or type(outcome) is FinishedWithData
        results: bytes | Blob
        if isinstance(outcome.results, bytes):
            results = outcome.results
        else:
            received = self._results.get(node, outcome.results)
            if isinstance(received, UnreceivedResults):
                batch.dropped_bytes = received.size
                batch.disk_error = received.disk_error
                batch.end(INTERRUPTED_END)  # this prevents a retry, and the two fields above choose the error
                return
            results = received
            if received.is_streamed:
                batch.may_use_own_disk = self._may_use_own_disk(batch)
            if not is_data and not batch.eligibility:
                self._results.keep_on_peer(node, outcome.results, received)
        if is_data:
            batch.data = DataResults(results)
            results = b""  # nothing of it may be unpickled
        batch.end(Returned.from_message(outcome, results))

    def _may_use_own_disk(self, batch: Batch) -> bool:
        """Small input files are packed into the store, and a peer on this machine runs its items there."""
        from zlb.workspace.inputs.file_batches import is_stored_batch

        if any(map(is_stored_batch, batch.files)):
            return True
        return may_be_on_machine(self._access.node.calls.sessions, self._access.grid_name)


class _InputBlobs:
    """The functions, arguments and files that peers may have. They keep each until it is garbage collected here."""

    def __init__(self, access: NodeAccess, kick: Callable[[], None]) -> None:
        self._access = access
        self._kick = kick
        self.namer = FileNamer(kick)
        self._watched: dict[int, weakref.ref[Blob]] = {}
        self._watched_setup: RunSetup | None = None
        """The latest one, whose blobs are watched and named. A directory may have thousands."""
        self._collected: deque[int] = deque()
        """Any thread appends to it, and the node's thread empties it."""

    def watch(self, batch: Batch, blobs: tuple[Blob, ...]) -> None:
        """Watch the blobs of a batch and of its set-up, and have their files named."""
        program = batch.program
        if program.setup is not self._watched_setup:
            self._watched_setup = program.setup
            self.namer.name([program.blobs[blob] for blob in program.setup.files], are_common=True)
            blobs += tuple(program.blobs.values())
        if batch.files:
            self.namer.name(batch.files)
        for blob in blobs:
            if blob.id not in self._watched:
                self._watched[blob.id] = weakref.ref(blob, partial(self._on_collected, blob.id))

    def release_collected(self) -> None:
        if self._collected:
            blobs = [self._collected.popleft() for _ in range(len(self._collected))]
            self._access.node.release(blobs)

    def _on_collected(self, blob: int, _reference: object) -> None:
        del self._watched[blob]
        if not self._access.failure:
            self._collected.append(blob)
            self._kick()


def _make_message(batch: Batch) -> CallBatch:
    key, code = batch.function
    head, tail, buffers = batch.arguments
    slots_percent = 0
    if batch.history:
        slots_percent = choose_slots_percent(batch.history, is_last=not batch.retries_left)
    return CallBatch(
        batch.number,
        key,
        _list_ids(code),
        _list_ids(head),
        tail,
        _list_ids(buffers),
        batch.memory,
        batch.timeout_ns,
        batch.cost_ns,
        batch.cores,
        slots_percent,
        _list_ids(batch.files),
        batch.gpus,
        batch.labels,
        batch.measures_memory,
    )


def _list_ids(blobs: tuple[Blob, ...]) -> tuple[int, ...]:
    if not blobs:  # the usual case
        return ()
    return tuple(map(_get_id, blobs))
