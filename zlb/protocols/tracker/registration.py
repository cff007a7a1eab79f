"""Registers a peer: it sends heartbeats to one tracker at a time, which answers with the present jobs and peers."""

import random

from zlb.core.effects import Effect
from zlb.core.events import Notice, NoTracker, RosterKnown
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import NEIGHBOURS_TOLD_MAX, PEERS_KNOWN_MAX, SECOND
from zlb.core.node import Core
from zlb.core.timers import NEVER, Backoff
from zlb.core.work import Contacts
from zlb.protocols.tracker.roster_changes import apply_changes
from zlb.wire.tracker_messages import Heartbeat, HeartbeatAck, Roster

HEARTBEAT_NS = 1 * SECOND
"""A quarter of the time after which a silent peer is taken off the roster."""
KEEP_NS_MAX = 600 * SECOND
"""In a large grid other peers are named all the time. They are saved ever less often, down to once in this time."""
WAIT_NS = 3 * SECOND
"""How long after the start a missing tracker is reported."""


class Registration(Core):
    """Sends a heartbeat every `HEARTBEAT_NS`. `roster` is the newest that was received.

    Emits `RosterKnown` with each new roster, and persists whom to dial should no tracker answer at the next start.
    """

    def __init__(self, me: NodeId, incarnation: int, listen: str, slots: int, rng: random.Random) -> None:
        super().__init__()
        self.me, self.incarnation, self.listen, self.slots = me, incarnation, listen, slots
        self.roster: Roster | None = None
        """None until a tracker has sent one."""
        self.declined: tuple[str, ...] = ()
        """See `DeclinedJobs`. The peer sets it."""
        self._roster_source: NodeId | None = None
        self._rng = rng
        self._trackers: list[NodeId] = []
        self._tracker: NodeId | None = None
        """The tracker that gets our heartbeats."""
        self._unanswered = False
        self._beat_at = NEVER
        self._contacts: Contacts | None = None
        self._peers: dict[Endpoint, None] = {}
        """Where registered peers listen, including ourselves, the latest last."""
        self._keep_at, self._keep_backoff = 0, Backoff(HEARTBEAT_NS, KEEP_NS_MAX)

    def deadline(self) -> int:
        """Return the time in ns at which the next heartbeat is due."""
        return self._beat_at

    def on_start(self, now: int, expected: bool) -> list[Effect]:
        """Begin. If trackers are `expected`, say so when none answers."""
        if expected:
            self._beat_at = now + WAIT_NS
        return self.flush()

    def use(self, now: int, trackers: list[NodeId]) -> None:
        """Send heartbeats to one of these trackers, and to another at once if that one is no longer among them."""
        self._trackers = trackers
        if self._tracker not in trackers:
            if trackers:
                self._beat_at = min(self._beat_at, now)
            elif self._tracker is not None:
                self._beat_at = NEVER
            self._tracker = None

    def on_pace(self, now: int) -> None:
        """Send the heartbeat now if it is due soon anyway."""
        if not self._unanswered and self._beat_at - now < HEARTBEAT_NS // 2:
            self._beat_at = now

    def on_tick(self, now: int) -> list[Effect]:
        """Send the next heartbeat, to another tracker if the last one was not acknowledged."""
        if now < self._beat_at:
            return self.flush()
        if self._tracker is None or self._unanswered:
            others = [node for node in self._trackers if node != self._tracker]
            self._tracker = self._rng.choice(others) if others else self._tracker
        self._beat_at = now + HEARTBEAT_NS if self._trackers else NEVER
        if not self._trackers:
            self._emit(NoTracker("no tracker answers yet; still trying"))
        if self._tracker is not None:
            version = 0 if self.roster is None else self.roster.version
            self._send(
                self._tracker, Heartbeat(self.incarnation, self.listen, self.slots, version, self.declined)
            )
            self._unanswered = True
        return self.flush()

    def on_heartbeat_ack(self, now: int, src: NodeId, message: HeartbeatAck) -> list[Effect]:
        """Take in an acknowledgement, with endpoints of other peers, of which the latest are kept."""
        if src == self._tracker:
            self._unanswered = False
        for endpoint in map(Endpoint, message.peers):
            self._peers.pop(endpoint, None)
            self._peers[endpoint] = None
        for endpoint in list(self._peers)[:-PEERS_KNOWN_MAX]:
            del self._peers[endpoint]
        if now >= self._keep_at and self._keep_contacts():
            self._keep_at = now + self._keep_backoff.take()
        return self.flush()

    def on_roster(self, message: Roster, src: NodeId | None = None) -> list[Effect]:
        """Take in a roster, unless it is older than ours, or has changes to one that we do not have."""
        if self.roster is not None and message.version <= self.roster.version:
            return self.flush()
        if message.since:
            if self.roster is None or not self._builds_on(self.roster.version, message, src):
                return self.flush()
            message = apply_changes(self.roster, message)
        self._roster_source = src
        if self.roster is None:
            self._emit(Notice(f"enrolled with {self._tracker}"))
        self.roster = message
        self._keep_contacts()
        self._emit(RosterKnown(message.version))
        return self.flush()

    def _builds_on(self, version: int, changes: Roster, src: NodeId | None) -> bool:
        """Return whether `changes` apply to our `version`. Those since an older one do if the same tracker sent it."""
        if changes.since == version:
            return True
        return changes.since < version and src == self._roster_source

    def on_cluster_left(self) -> None:
        """Forget the roster, because the versions of another cluster cannot be compared with it."""
        self.roster = None

    def _keep_contacts(self) -> bool:
        """Save whom to dial after a restart. Return whether that has changed."""
        jobs = () if self.roster is None else self.roster.jobs
        coordinators = dict.fromkeys(job.listen for job in jobs if job.listen and job.node != self.me)
        contacts = Contacts(
            () if self.roster is None else tuple(map(Endpoint, self.roster.trackers)),
            tuple(map(Endpoint, coordinators))[:NEIGHBOURS_TOLD_MAX],
            tuple(sorted(self._peers)),
        )
        if contacts == self._contacts:
            return False
        self._contacts = contacts
        self._persist(contacts)
        return True
