"""How long a submitter waits for a peer that is silent, paused or gone, and what it tells the user about that.

A silent or frozen batch is *stalled*. It keeps its place, and its result counts, until a repeat can start at once on
another peer. Even then, moving it throws away all that it has computed, and most outages and pauses are short. So the
longer a batch has run, the longer it waits:

    for a slot that would be idle        half as long as it has run
    for a slot that other calls want     ten times as long, so that moving wastes little

Whatever is still on a silent peer after `RUN_GRACE_NS` is lost, because the peer forgets it then too.

A stalled batch is given up instead of raced against its repeat, because two live copies would write the same files.
"""

from collections.abc import Mapping

from zlb.core import limits
from zlb.core.capacity import Needs
from zlb.core.ids import NodeId
from zlb.core.limits import SECOND
from zlb.core.node import Core, Subcore
from zlb.protocols.calls.call_attempt import CallAttempt
from zlb.protocols.calls.events import CallsNotice
from zlb.protocols.calls.placement import list_suitable
from zlb.protocols.calls.session import PeerSession

SILENT_NS_MIN = 5 * SECOND
"""After a link is lost, no batch moves before this time. It covers one redial."""
FROZEN_NS_MIN = 10 * SECOND
"""The same after a pause has begun. Noticing a lost link takes the difference."""
IDLE_SLOT_FACTOR, WANTED_SLOT_FACTOR = 0.5, 10


def list_movable(now: int, session: PeerSession, overtakes: bool) -> list[CallAttempt]:
    """Return the stalled batches that have waited long enough. With `overtakes`, other calls may want the slot."""
    if (
        now - session.presence.detached_at < SILENT_NS_MIN
        and now - session.presence.frozen_at < FROZEN_NS_MIN
    ):
        return []
    stalled_ns = now - session.presence.stalled_at
    factor = WANTED_SLOT_FACTOR if overtakes else IDLE_SLOT_FACTOR
    return [
        attempt
        for attempt in session.attempts.values()
        if attempt.options.may_move and stalled_ns >= factor * session.measure_run(now, attempt)
    ]


class Absences(Subcore):
    """Remembers the peers that are gone, because calls that suit no other peer wait for them."""

    def __init__(self, owner: Core) -> None:
        super().__init__(owner)
        self._gone: dict[NodeId, tuple[PeerSession, int]] = {}
        """Each with the time at which it left, the latest last."""
        self._missed: dict[NodeId, None] = {}
        """Those whose return is reported."""
        self._unfit_since: dict[Needs, int] = {}
        """Since when calls have waited for a kind of peer that was never there. Any new peer restarts that."""

    def on_silent(self, session: PeerSession) -> None:
        if session.attempts:
            self._missed[session.node] = None

    def on_gone(self, now: int, session: PeerSession, has_work: bool) -> None:
        self._gone[session.node] = session, now
        if len(self._gone) > limits.PEERS_KNOWN_MAX:
            oldest = next(iter(self._gone))
            del self._gone[oldest]
            self._missed.pop(oldest, None)
        if has_work:
            self._missed[session.node] = None
            self._emit(CallsNotice(f"{session.node} has left", is_passing=True))

    def on_opened(self, node: NodeId) -> None:
        self._gone.pop(node, None)
        self._unfit_since.clear()

    def report_returns(self, sessions: Mapping[NodeId, PeerSession]) -> None:
        for node in [node for node in self._missed if node in sessions]:
            if not sessions[node].is_detached:
                del self._missed[node]
                self._emit(CallsNotice(f"{node} is back", is_passing=True))

    def list_awaited(self, now: int, attempt: CallAttempt) -> list[NodeId]:
        """Return the peers that suit a batch, and have been gone for less time than it waits."""
        if attempt.options.needs_trust:  # the submitter can run that itself
            return []
        recent = [
            session for session, left_at in self._gone.values() if now - left_at < attempt.options.wait_ns
        ]
        return [session.node for session in list_suitable(now, recent, attempt)] if recent else []

    def expects_newcomer(self, now: int, attempt: CallAttempt) -> bool:
        """Return whether a batch that fits no peer still waits for one, as it does before a cluster's nodes start."""
        needs = attempt.batch.needs
        if not attempt.options.awaits_newcomer or self.has_fitting(
            needs
        ):  # `list_awaited` has waited for that one
            return False
        return now - self._unfit_since.setdefault(needs, now) < attempt.options.wait_ns

    def has_fitting(self, needs: Needs) -> bool:
        """Return whether a peer that is gone could run a call with these options. For any thread."""
        return any(not session.explain_misfit(needs) for session in self.list_sessions())

    def list_sessions(self) -> list[PeerSession]:
        """Return the last sessions of the peers that are gone. For any thread."""
        return [session for session, _ in list(self._gone.values())]
