"""Keeps commands that need the submitter's directory on the machines that have it.

Such a call has a `DirectoryProof` among its arguments. It does not load on other peers, so the scheduler passes it on
as it does with any call that a peer cannot load. What remains is to tell the user, and to run the calls on this machine
if no peer takes them. For both, each peer is asked once, when the first item turns out to need the directory.

An item whose own requirements no peer meets (`requirements.py`) runs on this machine too, but the others stay on peers.
So does one that turns out to have missed a file (`missed_inputs.py`).
"""

from __future__ import annotations

import logging
import threading
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from zlb.calls.client.call_queue import CallQueue, Runner
from zlb.calls.packing.call_batch import Batch, BatchEnd, NextBatch, Returned
from zlb.calls.packing.pickled_calls import pack_calls, pack_function
from zlb.calls.packing.volunteer_setup import ask_for_data
from zlb.commands.requirements import BEFORE_REMEDY, name_machine
from zlb.commands.shared_directory import DirectoryProof, DirectoryToken, check_proof
from zlb.commands.submitter.directory_choice import DirectoryAccess, describe_access
from zlb.commands.submitter.missed_inputs import REPEATED_FOR_INPUT, explain_missed_input
from zlb.core import humanize, limits
from zlb.core.call_progress import summarize_command_failure
from zlb.core.errors import ExitCode, ZlbError
from zlb.drivers.system.signals import limit_wait
from zlb.protocols.calls.attempts import RAISED, AttemptRecord, list_failed_peers
from zlb.protocols.calls.call_attempt import Eligibility
from zlb.wire.call_batches import Recalled
from zlb.workspace.sharing_tokens import SharingTokens
from zlb.workspace.warned import warn_on_stderr

if TYPE_CHECKING:
    from zlb.calls.client.referee import Referee
    from zlb.core.capacity import Needs

FIRST_PROOF_S = 15.0
"""How long to wait for a peer that shares the directory, if some are busy or paused and do not answer."""
OTHER_PROOFS_S = 3.0
"""How long to wait for the others then. They still get commands if they turn out to share it."""

log = logging.getLogger("zlb")


class _OnePeer(Eligibility):
    """The peer to which a probe goes."""

    node = ""

    def admits(self, node: str, is_volunteer: bool) -> bool:
        return node == self.node


class DirectoryRunner(Runner):
    """A `Runner` that passes everything to a remote one, until calls have to run on this machine instead.

    `start_local` is None if they must not. Together, the two run at most `limit` batches at once.
    """

    def __init__(
        self, feed: NextBatch, start_local: Callable[[NextBatch], Runner] | None, limit: int | None
    ) -> None:
        self.remote: Any = None
        """Set by `attach`."""
        self._feed = feed
        self._start_local = start_local
        self._limit = limit
        self._local: Runner | None = None
        self._has_moved = False
        """Whether all further calls run here. Until then, the local runner gets only `_returned`."""
        self._feeding = threading.RLock()
        """Held while the remote runner takes a batch, so that the local one never does so at the same time."""
        self._probes: deque[Batch] = deque()
        self._returned: deque[Batch] = deque()
        """Batches that no peer could load."""
        self._repeated: deque[Batch] = deque()
        """Batches that have missed a file on one peer, and wait for another because they cannot run here."""
        self._remote_batches: set[Batch] = set()
        self._local_batches: set[Batch] = set()
        self._counting = threading.Lock()
        """Held while a batch passes from `_remote_batches` to `_returned`, or on to `_local_batches`."""
        self._token: DirectoryToken | None = None
        self.path_tokens = SharingTokens()
        """Those for the outside directories that items name."""
        self._reason = ""
        self._remedies: set[str] = set()
        """Those that were printed."""

    def attach(self, remote: Runner) -> None:
        """Use this runner, which was started with the feed `take_remote`."""
        self.remote = remote
        self.is_remote = remote.is_remote
        self.is_engine = remote.is_engine
        self.grid_name = remote.grid_name

    @property
    def _active(self) -> Runner:
        runner: Runner = self._local if self._local and self._has_moved else self.remote
        return runner

    @property
    def slots(self) -> int:
        return self._active.slots

    @property
    def referee(self) -> Referee | None:
        return self._active.referee

    def discover(self) -> None:
        self._active.discover()

    def add_subject(self, subject: str) -> None:
        self.remote.add_subject(subject)

    def holds_back(self, needs: Needs) -> bool:
        return self._active.holds_back(needs)

    def explain_wait(self) -> str:
        return self._active.explain_wait()

    def explain_misfit(self, needs: Needs) -> str:
        return self._active.explain_misfit(needs)

    def kick(self) -> None:
        self._active.kick()

    def fill_slots(self) -> None:
        self._active.fill_slots()

    def require_directory(
        self, queue: CallQueue, needs_peers: bool, directory: str, reason: str
    ) -> DirectoryAccess:
        """See `RequireDirectory`. With `needs_peers`, this machine lacks what the calls ask for, such as a label."""
        self._reason = reason
        self._token = DirectoryToken(directory)
        proof = self._token.proof
        if needs_peers:  # those that have it may join later
            return DirectoryAccess(proof)
        if self.is_engine:  # its workers cannot be asked one by one
            return DirectoryAccess(proof)
        self.remote.discover()
        peers = self.remote.list_peers()
        answers = self._ask(queue, peers, proof)
        if answers and all(answers):
            return DirectoryAccess(proof)
        if any(answers):
            return DirectoryAccess(proof, f"that leaves out {answers.count(False)} of {_count(peers)}")
        self._token.remove()
        why = f"no peer has shown that it shares {directory}, which leaves out {_count(peers)}"
        if self._start_local is None:
            raise ZlbError(
                f"{reason}, but {why}. With --verify, name the files in --send and --return", ExitCode.USAGE
            )
        self._run_here(self._start_local, moves_all=True)
        return DirectoryAccess(None, why)

    def has_sharing_peer(self, queue: CallQueue, needs: Needs, directory: str) -> bool:
        """Return whether a peer that offers these `needs` shows that it shares a directory."""
        if self.is_engine:  # its workers cannot be asked one by one
            return False
        with DirectoryToken(directory) as token:
            self.remote.discover()
            return any(self._ask(queue, self.remote.list_peers(needs), token.proof))

    def _ask(self, queue: CallQueue, peers: list[str], proof: DirectoryProof) -> list[bool]:
        """Return, for each peer that has answered in time, whether it shares the directory."""
        function = pack_function(check_proof)
        arguments, _ = pack_calls([tuple(proof)], {}, "check_proof")
        program = ask_for_data(queue.capture(function, arguments))  # some of the peers may be volunteers
        answers: list[bool] = []
        answered = threading.Condition()

        def on_end(_: Batch, end: BatchEnd) -> None:
            with answered:
                answers.append(isinstance(end, Returned) and end.done > 0)
                answered.notify()

        probes = [Batch(program, function, arguments, on_end) for _ in peers]
        for probe, node in zip(probes, peers, strict=True):
            probe.eligibility = only = _OnePeer(frozenset())
            only.node = node
        self._probes += probes
        self.remote.kick()
        deadline = time.monotonic() + FIRST_PROOF_S
        with answered:
            while len(answers) < len(peers) and (left_s := deadline - time.monotonic()) > 0:
                answered.wait(limit_wait(left_s))
                if any(answers):
                    deadline = min(deadline, time.monotonic() + OTHER_PROOFS_S)
            in_time = list(answers)
        self._probes.clear()
        if len(in_time) < len(peers):
            for probe in probes:
                self.remote.stop(probe)
        return in_time

    def _run_here(self, start_local: Callable[[NextBatch], Runner], moves_all: bool) -> None:
        with self._feeding:
            if self._local is None:
                self._local = start_local(self._take_local)
            if moves_all:
                self._has_moved = True
                self.is_remote = False
                self.grid_name = ""
        self._local.kick()

    def _is_full(self, counts_waiting: bool = False) -> bool:
        """A single runner keeps the limit by itself."""
        if not (self._limit and self._local):
            return False
        with self._counting:
            waiting = len(self._returned) if counts_waiting else 0
            return len(self._remote_batches) + len(self._local_batches) + waiting >= self._limit

    def take_remote(self, ahead_ns: int) -> Batch | None:
        with self._feeding:
            if self._probes:
                return None if ahead_ns else _pop(self._probes)
            if self._has_moved or self._is_full(counts_waiting=True):
                return None
            if not self._repeated:
                batch = self._feed(ahead_ns)
            elif ahead_ns:
                return None
            else:
                batch = _pop(self._repeated)
            if batch is not None:
                self._remote_batches.add(batch)
                batch.on_end = partial(self._on_remote_end, batch.on_end)
            return batch

    def _on_remote_end(self, on_end: Callable[[Batch, BatchEnd], None], batch: Batch, end: BatchEnd) -> None:
        batch.on_end = on_end
        if not self._run_again(batch, end):
            batch.end(end)
            self._remote_batches.discard(batch)
        if self._local:
            self._local.kick()
            if self._limit and self._start_local:
                self.remote.kick()

    def _run_again(self, batch: Batch, end: BatchEnd) -> bool:
        """Return whether the batch goes to another machine instead of ending."""
        if not isinstance(end, Returned):
            return False
        if end.load_failed:
            return self._take_back(batch, end)
        is_data = batch.data is not None or batch.eligibility is not None  # which must never be unpickled
        if is_data or end.interrupted or batch.stopped:
            return False
        error = explain_missed_input(end.results, batch.where)
        if not error or not self._move_to_input(batch, error):
            return False
        warn_on_stderr("repeated item", REPEATED_FOR_INPUT)
        return True

    def _move_to_input(self, batch: Batch, error: str) -> bool:
        """This machine is sure to have the file. Peers are tried only if it cannot run the item, and each once."""
        start_local = self._start_local
        if start_local is not None:
            _, _, remedy = error.partition(BEFORE_REMEDY)
            self._announce_unmet(error, remedy, batch.where)
            self._queue_again(batch, self._returned)
            self._run_here(start_local, moves_all=False)
            return True
        tried = list_failed_peers(batch.history)
        untried = set(self.remote.list_peers(batch.resources)) - {batch.where, *tried}
        if batch.where in tried or not untried:
            return False
        batch.history += (AttemptRecord(RAISED, batch.where),)  # the scheduler then prefers the others
        self._queue_again(batch, self._repeated)
        self.remote.kick()
        return True

    def _queue_again(self, batch: Batch, queue: deque[Batch]) -> None:
        batch.where = ""
        batch.started = False
        batch.data = None
        with self._counting:
            self._remote_batches.discard(batch)
            queue.append(batch)

    def _take_back(self, batch: Batch, end: Returned) -> bool:
        """Run a batch here that no peer has taken, and say why. Return False if that would not help."""
        start_local = self._start_local  # another thread may be closing this runner
        error = summarize_command_failure(end.last_error)
        _, is_unmet, remedy = error.partition(BEFORE_REMEDY)
        if start_local is None or not (is_unmet or self._token):
            return False
        if is_unmet and batch.calls > 1:  # they are separated, and peers may take some of them
            return False
        if is_unmet:
            self._announce_unmet(error, remedy, batch.where)
        elif self._token and not self._has_moved:
            access = DirectoryAccess(None, "no peer that has the files and the program is left")
            log.warning("further commands %s", describe_access(access, self._token.proof.path, self._reason))
        self._queue_again(batch, self._returned)
        self._run_here(start_local, moves_all=not is_unmet)
        return True

    def _announce_unmet(self, error: str, remedy: str, where: str) -> None:
        if len(self._remedies) < limits.OUTSIDE_WARNINGS_MAX:
            self._remedies.add(remedy)
            why = name_machine(error, where and f", on {humanize.shorten(where)}")
            warn_on_stderr(remedy, f"some commands run on this machine, because no peer can run them: {why}")

    def _take_local(self, ahead_ns: int) -> Batch | None:
        if self._has_moved and not (self._remote_batches or self._returned):
            return self._feed(ahead_ns)
        if ahead_ns or self._is_full():
            return None
        if self._returned:
            return self._take_returned()
        return self._feed(0) if self._has_moved and not self._limit else None

    def _take_returned(self) -> Batch | None:
        with self._counting:
            batch = _pop(self._returned)
            if batch is not None:
                self._local_batches.add(batch)
                batch.on_end = partial(self._on_local_end, batch.on_end)
        return batch

    def _on_local_end(self, on_end: Callable[[Batch, BatchEnd], None], batch: Batch, end: BatchEnd) -> None:
        batch.on_end = on_end
        batch.end(end)
        self._local_batches.discard(batch)
        if self._limit and self._local and self._start_local:
            self.remote.kick()
            self._local.kick()

    def stop(self, batch: Batch, running: bool = True) -> None:
        waiting = self._repeated if batch in list(self._repeated) else self._returned
        try:
            waiting.remove(batch)
        except ValueError:
            is_remote = self._local is None or batch in self._remote_batches
            (self.remote if is_remote else self._local).stop(batch, running)  # type: ignore[union-attr]
        else:
            batch.end(Recalled())

    def close(self) -> None:
        self._start_local = None
        self.remote.close()
        if self._local:
            self._local.close()
        while batch := _pop(self._returned) or _pop(self._repeated):
            batch.end(Recalled())
        self.path_tokens.remove()
        if self._token:
            self._token.remove()


def _pop(batches: deque[Batch]) -> Batch | None:
    """Another thread may empty the queue meanwhile."""
    try:
        return batches.popleft()
    except IndexError:
        return None


def _count(peers: list[str]) -> str:
    return humanize.count(len(peers), "peer")
