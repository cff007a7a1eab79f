"""Keeps commands that need the submitter's directory on the machines that have it.

Such a call has a `DirectoryProof` among its arguments. It does not load on other peers, so the scheduler passes it on
as it does with any call that a peer cannot load. What remains is to tell the user, and to run the calls on this machine
if no peer takes them. For both, each peer is asked once, when the first item turns out to need the directory.

An item whose own requirements no peer meets (`requirements.py`) runs on this machine too, but the others stay on peers.
So does one that turns out to have missed a file (`missed_inputs.py`). `CommandRouter` decides.
"""

import logging
import threading
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Protocol, cast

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
from zlb.protocols.calls.command_router import (
    ON_PEERS,
    WAITS_FOR_HOME,
    WAITS_FOR_PEER,
    CommandRouter,
    HomeUse,
)
from zlb.wire.call_batches import DeclineReason, Recalled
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


class _ListsPeers(Protocol):
    """What a runner on peers offers beyond `Runner`."""

    def list_peers(self, needs: Needs | None) -> list[str]: ...


class _OnePeer(Eligibility):
    """The peer to which a probe goes."""

    node = ""

    def admits(self, node: str, is_volunteer: bool) -> bool:
        return node == self.node


class DirectoryRunner(Runner):
    """A `Runner` that passes everything to a remote one, until calls have to run on this machine instead.

    Each of the two is started with its feed. `start_local` is None if calls must not run here. Together, the two run at
    most `limit` batches at once.
    """

    def __init__(
        self,
        feed: NextBatch,
        start_remote: Callable[[NextBatch], Runner],
        start_local: Callable[[NextBatch], Runner] | None,
        limit: int | None,
    ) -> None:
        self._feed = feed
        self._start_local = start_local
        self._limit = limit
        self._local: Runner | None = None
        self._feeding = threading.RLock()
        """Held while the remote runner takes a batch, so that the local one never does so at the same time."""
        self._probes: deque[Batch] = deque()
        self._router = CommandRouter[Batch](HomeUse.NONE_YET if start_local else HomeUse.FORBIDDEN, limit)
        self._routing = threading.Lock()
        """Guards the router, which the threads of both runners use. Nothing else is called under it."""
        self._token: DirectoryToken | None = None
        self.path_tokens = SharingTokens()
        """Those for the outside directories that items name."""
        self._reason = ""
        self._remedies: set[str] = set()
        """Those that were printed."""
        self.remote = start_remote(self._take_remote)  # last, because its thread may use the feed at once
        """It runs on this machine after all if no peer has answered."""
        self.is_remote = self.remote.is_remote
        self.is_engine = self.remote.is_engine
        self.grid_name = self.remote.grid_name

    @property
    def _has_moved(self) -> bool:
        return self._router.home_use is HomeUse.ALL

    @property
    def _active(self) -> Runner:
        return self._local if self._local and self._has_moved else self.remote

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
        self._router.needs_directory = True
        proof = self._token.proof
        if needs_peers:  # those that have it may join later
            return DirectoryAccess(proof)
        if self.is_engine:  # its workers cannot be asked one by one
            return DirectoryAccess(proof)
        self.remote.discover()
        peers = self._list_peers()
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
        with self._routing:
            self._router.home_use = HomeUse.ALL
        self._run_here()
        return DirectoryAccess(None, why)

    def has_sharing_peer(self, queue: CallQueue, needs: Needs, directory: str) -> bool:
        """Return whether a peer that offers these `needs` shows that it shares a directory."""
        if self.is_engine:  # its workers cannot be asked one by one
            return False
        with DirectoryToken(directory) as token:
            self.remote.discover()
            return any(self._ask(queue, self._list_peers(needs), token.proof))

    def _list_peers(self, needs: Needs | None = None) -> list[str]:
        """Not for an engine."""
        return cast(_ListsPeers, self.remote).list_peers(needs)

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

    def _run_here(self) -> None:
        start_local = self._start_local  # another thread may be closing this runner
        with self._feeding:
            if self._local is None and start_local:
                self._local = start_local(self._take_local)
            if self._has_moved:
                self.is_remote = False
                self.grid_name = ""
        if self._local:
            self._local.kick()

    def _take_remote(self, ahead_ns: int) -> Batch | None:
        with self._feeding:
            if self._probes:
                return None if ahead_ns else _pop(self._probes)
            with self._routing:
                takes_new = self._router.peers_take_new()
                batch = None if takes_new or ahead_ns else self._router.take_for_peers()
            if takes_new and (batch := self._feed(ahead_ns)):
                with self._routing:
                    self._router.move(batch, ON_PEERS)
            if batch is not None:
                batch.on_end = partial(self._on_remote_end, batch.on_end)
            return batch

    def _take_local(self, ahead_ns: int) -> Batch | None:
        with self._routing:
            # Until `_run_here` has cleared `is_remote`, the remote runner may still be taking a batch.
            takes_new = not self.is_remote and self._router.home_takes_new(bool(ahead_ns))
            batch = None if ahead_ns else self._router.take_for_home()
        if batch is not None:
            batch.on_end = partial(self._end, batch.on_end)
        return self._feed(ahead_ns) if takes_new else batch

    def _on_remote_end(self, on_end: Callable[[Batch, BatchEnd], None], batch: Batch, end: BatchEnd) -> None:
        batch.on_end = on_end
        decline = _find_decline(batch, end)
        if decline and self._reroute(batch, *decline):
            self._offer_room()
        else:
            self._end(on_end, batch, end)

    def _end(self, on_end: Callable[[Batch, BatchEnd], None], batch: Batch, end: BatchEnd) -> None:
        batch.on_end = on_end
        batch.end(end)
        with self._routing:
            self._router.move(batch, None)
        self._offer_room()

    def _offer_room(self) -> None:
        if self._local and self._start_local:
            self._local.kick()
            if self._limit:
                self.remote.kick()

    def _reroute(self, batch: Batch, reason: DeclineReason, error: str) -> bool:
        """Return whether the batch goes to another machine instead of ending."""
        where = batch.where
        has_untried_peer = reason is DeclineReason.MISSED_INPUT and self._has_untried_peer(batch)
        with self._routing:
            had_moved = self._has_moved
            place = self._router.on_declined(batch, reason, batch.calls, has_untried_peer)
            if place is None:
                return False
            batch.where = ""
            batch.started = False
            batch.data = None
            if place is WAITS_FOR_PEER:
                batch.history += (AttemptRecord(RAISED, where),)  # the scheduler then prefers the others
        if place is WAITS_FOR_PEER:
            self.remote.kick()
        else:
            if reason is not DeclineReason.UNLOADABLE:
                self._announce_unmet(error, where)
            elif self._token and not had_moved:
                access = DirectoryAccess(None, "no peer that has the files and the program is left")
                log.warning(
                    "further commands %s", describe_access(access, self._token.proof.path, self._reason)
                )
            self._run_here()
        if reason is DeclineReason.MISSED_INPUT:
            warn_on_stderr("repeated item", REPEATED_FOR_INPUT)
        return True

    def _has_untried_peer(self, batch: Batch) -> bool:
        tried = list_failed_peers(batch.history)
        if self._start_local or self.is_engine or batch.where in tried:
            return False
        return bool(set(self._list_peers(batch.resources)) - {batch.where, *tried})

    def _announce_unmet(self, error: str, where: str) -> None:
        """Print each remedy once."""
        if len(self._remedies) < limits.OUTSIDE_WARNINGS_MAX:
            _, _, remedy = error.rpartition(BEFORE_REMEDY)
            self._remedies.add(remedy)
            why = name_machine(error, where and f", on {humanize.shorten(where)}")
            warn_on_stderr(remedy, f"some commands run on this machine, because no peer can run them: {why}")

    def stop(self, batch: Batch, running: bool = True) -> None:
        with self._routing:
            place = self._router.locate(batch)
            is_waiting = place in (WAITS_FOR_HOME, WAITS_FOR_PEER)
            if is_waiting:
                self._router.move(batch, None)
        if is_waiting:
            batch.end(Recalled())
        elif place is ON_PEERS or self._local is None:
            self.remote.stop(batch, running)
        else:
            self._local.stop(batch, running)

    def close(self) -> None:
        self._start_local = None
        self.remote.close()
        if self._local:
            self._local.close()
        with self._routing:
            waiting = self._router.list_waiting()
        for batch in waiting:
            self.stop(batch)
        self.path_tokens.remove()
        if self._token:
            self._token.remove()


def _find_decline(batch: Batch, end: BatchEnd) -> tuple[DeclineReason, str] | None:
    """Return why a batch had better run elsewhere, and the text for the user."""
    if not isinstance(end, Returned):
        return None
    if end.load_failed:
        return read_decline_reason(end), summarize_command_failure(end.last_error)
    is_data = batch.data is not None or batch.eligibility is not None  # which must never be unpickled
    if is_data or end.interrupted or batch.stopped:
        return None
    error = explain_missed_input(end.results, batch.where)
    return (DeclineReason.MISSED_INPUT, error) if error else None


def read_decline_reason(end: Returned) -> DeclineReason:
    is_unmet = end.decline_reason == DeclineReason.UNMET_NEED
    return DeclineReason.UNMET_NEED if is_unmet else DeclineReason.UNLOADABLE


def _pop(batches: deque[Batch]) -> Batch | None:
    """Another thread may empty the queue meanwhile."""
    try:
        return batches.popleft()
    except IndexError:
        return None


def _count(peers: list[str]) -> str:
    return humanize.count(len(peers), "peer")
