"""Which peers a batch may go to. `BatchPlacer` decides when, and takes the least loaded of them."""

from collections.abc import Collection, Iterable
from itertools import takewhile
from operator import attrgetter

from zlb.core.devices import WHOLE_DEVICE
from zlb.core.limits import MS, SECOND
from zlb.protocols.calls.attempts import list_failed_peers
from zlb.protocols.calls.call_attempt import CallAttempt
from zlb.protocols.calls.session import PeerSession

AVOID_NS = 30 * SECOND
"""A retry waits this long for a peer on which it has not failed. The last one waits as long as there is such a peer."""
_get_unloadable = attrgetter("functions.unloadable")


def list_suitable(now: int, sessions: Iterable[PeerSession], attempt: CallAttempt) -> list[PeerSession]:
    """Return the peers that can run a batch, and of those the ones on which it is least likely to fail."""
    batch = attempt.batch
    able = list(sessions)
    if attempt.failures:
        failed = dict(attempt.failures)
        able = [session for session in able if session.node not in failed]
    if eligibility := attempt.options.eligibility:
        able = [session for session in able if eligibility.admits(session.node, session.is_volunteer)]
    if batch.cores or batch.memory or batch.gpus or batch.labels:
        able = [session for session in able if not session.explain_misfit(batch.needs)]
    if any(map(_get_unloadable, able)):
        able = [session for session in able if batch.function_key not in session.functions.unloadable] or able
    if not attempt.history:
        return able
    if attempt.options.is_last or now - attempt.taken_at < AVOID_NS:
        count_failures = list_failed_peers(attempt.history).count
        fewest = min((count_failures(session.node) for session in able if session.slots), default=0)
        return [session for session in able if count_failures(session.node) <= fewest] or able
    return able


def list_with_devices(
    suitable: Collection[PeerSession], attempt: CallAttempt, unplaced: Iterable[CallAttempt]
) -> list[PeerSession]:
    """Return the peers that have free GPUs for a batch.

    It does not wait on a peer, where it would hold up the calls behind it that need none. Instead it keeps the peer
    with the most free GPUs for itself, or smaller requests would take every device as it comes free.
    """
    kept = {earlier.kept_peer for earlier in takewhile(lambda other: other is not attempt, unplaced)}
    open_peers = [session for session in suitable if session.slots and session.node not in kept]
    emptiest = max(open_peers, key=_count_free_gpus, default=None)
    attempt.kept_peer = emptiest.node if emptiest else None
    return [session for session in open_peers if session.load.devices.choose(attempt.batch.gpus)]


def skip_busy(ready: list[PeerSession], suitable: Collection[PeerSession]) -> list[PeerSession]:
    """Return the peers for a batch with alternative labels that was taken back. See `work_stealer.py`.

    A later call may have got the slot that was meant for it. It then waits for the next slot that this program frees.
    """
    if any(session.slots and not session.status.reason for session in suitable):
        return [session for session in ready if not session.status.reason]
    return ready


def _count_free_gpus(session: PeerSession) -> int:
    return sum(WHOLE_DEVICE - used for used in session.load.devices.used.values())


def is_straggler(
    now: int,
    session: PeerSession,
    others: Collection[PeerSession],
    attempt: CallAttempt,
    backlog: int,
    held_ns: int,
) -> bool:
    """Return whether faster peers would finish `backlog` calls, and their own, before this one finishes the batch.

    Programs such as Dask reveal only a few calls at a time, so what looks like the end of the work may go on for ever.
    Therefore a peer is passed over only until calls have been held back, for `held_ns`, twice as long as it needs.
    """
    key = attempt.batch.function_key
    times = session.functions.times[key]
    if now > times.expires_at:
        return False
    own_calls = attempt.calls
    if not session.has_room:
        own_calls += session.load.calls // session.slots
    own_ns = times.median_ns * own_calls
    if held_ns > 2 * own_ns:
        return False
    calls_per_ns = 0.0
    for other in others:
        if not other.slots or other.status.reason:
            continue
        theirs = other.functions.times.get(key)
        if theirs and times.is_slower_than(theirs):
            at_once = other.slots / max(attempt.batch.cores, 1)
            if attempt.batch.gpus:
                at_once = min(at_once, other.status.gpus * WHOLE_DEVICE / attempt.batch.gpus)
            calls_per_ns += at_once / theirs.median_ns
            backlog += other.load.calls
    return backlog < own_ns * calls_per_ns


def rank(session: PeerSession, attempt: CallAttempt) -> tuple[bool, bool, int, float, int]:
    """Return a key that is least for the peer on which a batch starts first, given where its arguments are."""
    load = session.load.slots / session.slots
    held = session.blobs.count_held_bytes(attempt.reused) if attempt.reused else 0
    return (
        bool(session.status.reason),
        not session.can_start(attempt),
        -held,
        load,
        session.rtt_ns // (5 * MS),
    )
