"""The peers of one program: those that it has, those that may still come, and those that have left.

A batch that suits no peer should fail with the reason. But at the start of a program the right peer may not have
answered yet, and later it may be rebooting. So such questions are answered here, with all three kinds in view.
"""

from operator import attrgetter

from zlb.core.capacity import Needs
from zlb.core.ids import NodeId
from zlb.core.limits import SECOND
from zlb.core.node import Core
from zlb.core.timers import NEVER
from zlb.protocols.calls.absences import Absences
from zlb.protocols.calls.quarantine import Quarantine
from zlb.protocols.calls.scheduler_config import SchedulerNode
from zlb.protocols.calls.session import PeerSession
from zlb.protocols.calls.session_opener import SessionOpener

DISCOVERY_NS = 2 * SECOND
"""After the first peer has answered, a batch that suits no known peer waits this long for others to be found."""
DISCOVERY_MORE_NS = 6 * SECOND
"""It waits this much longer for peers that are known to exist."""
MISFITS_NAMED = 3
_get_slots = attrgetter("slots")


class ProgramPeers:
    """What a scheduler knows about peers. Methods "for any thread" only read, from copies of the tables."""

    def __init__(self, owner: Core, opener: SessionOpener, node: SchedulerNode) -> None:
        self.opener = opener
        self.sessions: dict[NodeId, PeerSession] = {}
        """The peers that have accepted, including silent ones. Only `add` and `remove` change it."""
        self.absences = Absences(owner)
        self.quarantine = Quarantine(owner, self.sessions)
        self.volunteers: set[NodeId] = set()
        """The peers whose results are only data. Change it with `CallScheduler.set_volunteer`."""
        self.expelled: dict[str, str] = {}
        """Machines that get no further session, and why. `CallScheduler.expel` adds them."""
        self.alone_ns = 0
        """How long there has been no session. It counts ticks, so a suspended laptop does not use up a wait."""
        self._node = node
        self._discovered_at = NEVER
        """When the wait for unknown peers ends; NEVER before the first session."""
        self._is_discovering = False

    def add(self, now: int, session: PeerSession) -> None:
        if session.node in self.volunteers:
            session.distrust()
        for other in self.sessions.values():
            session.blobs.meet(other.blobs)
        self.sessions[session.node] = session
        self.absences.on_opened(session.node)
        if self._discovered_at == NEVER:
            self._discovered_at = now + DISCOVERY_NS

    def remove(self, node: NodeId) -> PeerSession | None:
        """Forget a peer's handshake or session. The caller ends the attempts of the session that is returned."""
        self.opener.abandon(node)
        session = self.sessions.pop(node, None)
        if session:
            self.quarantine.on_closing(node)
        return session

    def count_tick(self, tick_ns: int) -> None:
        if self.sessions:
            self.alone_ns = 0
        else:
            self.alone_ns += tick_ns

    def restart_grace(self, now: int) -> None:
        """Give the silent peers their whole time to return again, because the outage was probably ours."""
        for session in self.sessions.values():
            if session.is_detached:
                session.presence.detached_at = now

    # -- the peers that are here

    def list_silent(self) -> set[NodeId]:
        """Return the peers that have a session, and no link."""
        return {node for node, session in self.sessions.items() if session.is_detached}

    def list_fitting(self, needs: Needs) -> list[NodeId]:
        """Return the peers that could run a call with these options. For any thread."""
        return [node for node, session in list(self.sessions.items()) if not session.explain_misfit(needs)]

    def has_slots(self) -> bool:
        return any(map(_get_slots, self.sessions.values()))

    def count_attempts(self) -> int:
        return sum(len(session.attempts) for session in self.sessions.values())

    def explain_misfit(self, needs: Needs) -> str:
        """Return why no known peer can ever run a call with these options; empty if one can. For any thread."""
        reasons = []
        for node, session in list(self.sessions.items()):
            why = session.explain_misfit(needs)
            if not why:
                return ""
            reasons.append(f"{node}: {why}")
        if not reasons:
            return ""
        named = reasons[:MISFITS_NAMED]
        if len(reasons) > MISFITS_NAMED:
            named.append(f"and {len(reasons) - MISFITS_NAMED} more")
        return f"it fits no peer: {'; '.join(named)}"

    # -- the peers that may come

    def review_discovery(self) -> None:
        """Call this between steps. Within one, a peer may have left a stage of its handshake and be in no other."""
        self._is_discovering = self._node.awaits_links() or self.opener.is_busy

    def is_discovering(self) -> bool:
        """Return whether more peers were about to answer after the last step. For any thread."""
        return self._is_discovering

    def expects_peers(self, now: int) -> bool:
        """Return whether it is too early to conclude that no peer suits a batch."""
        return now < self._discovered_at or self.expects_known_peers(now)

    def expects_known_peers(self, now: int) -> bool:
        """Return whether peers are about to answer, and are still worth waiting for."""
        return now < self._discovered_at + DISCOVERY_MORE_NS and self.is_discovering()

    def explain_lasting_misfit(self, now: int, needs: Needs) -> str:
        """Like `explain_misfit`, but empty if a suitable peer may still be found, or return. For any thread."""
        # Ask this first, because a peer that leaves meanwhile is then among the absent.
        if not self.explain_misfit(needs):
            return ""
        if self.expects_peers(now) or self.absences.has_fitting(needs):
            return ""
        return self.explain_misfit(needs)  # again, because the awaited peer may have come

    def find_memory_max(self, needs: Needs) -> int:
        """Return the memory of the largest peer that suits the other needs, even an absent one. For any thread."""
        others = needs._replace(memory=0)
        sessions = [*self.sessions.values(), *self.absences.list_sessions()]
        sizes = [session.status.memory for session in sessions if not session.explain_misfit(others)]
        return max(sizes, default=0)
