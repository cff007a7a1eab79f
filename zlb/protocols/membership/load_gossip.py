"""Publishes our load, and keeps the latest load of each other node: that with the greatest (incarnation, sequence)."""

from collections.abc import Sequence
from itertools import islice

from msgspec.structs import replace

from zlb.core.config import GossipConfig
from zlb.core.effects import Effect
from zlb.core.ids import NodeId
from zlb.core.limits import LINKS_RESERVED, NEIGHBOURS_MAX, SECOND
from zlb.core.load import Load
from zlb.core.message import Advert
from zlb.core.node import Core
from zlb.core.timers import NEVER
from zlb.wire.messages import Hearsay, LoadUpdate

AWAKE_NS = 10 * SECOND
"""How long gossip stays at its full rate and size after the last sign of single tasks, which are all that need it."""


class AdvertFilter:
    """Tells new adverts from repeated and old ones, for up to `bound` publishers."""

    def __init__(self, bound: int) -> None:
        self.bound = bound
        self._newest: dict[NodeId, tuple[int, int]] = {}

    def is_new(self, advert: Advert) -> bool:
        """Return whether this advert is newer than the last of its node, and remember it."""
        node, stamp = NodeId(advert.node), (advert.incarnation, advert.sequence)
        if node not in self._newest and len(self._newest) >= self.bound:
            return False
        if stamp <= self._newest.get(node, (-1, -1)):
            return False
        self._newest[node] = stamp
        return True

    def forget(self, node: NodeId) -> None:
        """Forget a node that left. It will return with a higher incarnation."""
        self._newest.pop(node, None)


class Gossip(Core):
    """Publishes this node's load at an interval, and keeps the loads of others for `forget_ns`.

    With its own load it publishes the new reports of some neighbours, so that peers also know of nodes that they have
    no link with. A node that hears something false about itself ignores all hearsay of that neighbour from then on.

    While no single tasks are near, there is no hearsay, and the load is published only when slots become busy or free,
    and as a heartbeat. Trackers get only a heartbeat, always without hearsay: they need loads just to break ties.
    """

    def __init__(self, me: NodeId, incarnation: int, config: GossipConfig) -> None:
        super().__init__()
        self.me, self.incarnation, self.config = me, incarnation, config
        self.sequence = 0
        self._publish_at = NEVER
        self._view: dict[NodeId, LoadUpdate] = {}
        """The latest report of each neighbour."""
        self._heard_at: dict[NodeId, int] = {}
        """When it came."""
        self._untold: dict[NodeId, None] = {}
        """Neighbours whose latest report was not passed on, those that wait longest first."""
        self._distrusted: set[NodeId] = set()
        self._own_tasks_ns = 0
        self._published: tuple[int, ...] = ()
        self._heartbeat_at = 0
        self._tell_trackers_at = 0
        self._awake_until = 0

    def deadline(self) -> int:
        """Return the time in ns at which the next advert is due."""
        return self._publish_at

    def on_start(self, now: int) -> list[Effect]:
        """Publish the first advert at once."""
        self._publish_at = now
        self.wake(now)
        return self.flush()

    def wake(self, now: int) -> None:
        """Gossip in full for a while: somebody has tasks, or may be about to submit some."""
        self._awake_until = now + AWAKE_NS

    def on_pace(self, now: int) -> None:
        """Send the heartbeat now if it is due soon anyway. Full gossip stays out of step, or tasks would herd."""
        if now >= self._awake_until and self._tell_trackers_at - now < self.config.idle_period_ns // 2:
            self._publish_at = self._tell_trackers_at = now

    def on_tick(self, now: int, load: Load, trackers: tuple[NodeId, ...] = ()) -> list[Effect]:
        """Publish `load` if it is time. `trackers` are the neighbours that publications do not reach."""
        if now < self._publish_at:
            return self.flush()
        self._publish_at = now + self.config.period_ns
        if load.tasks_ns:
            self.wake(now)
        is_awake = now < self._awake_until
        state = load.slots, load.busy_slots, load.queue > 0, load.rate > 0
        tells_trackers = bool(trackers) and now >= self._tell_trackers_at
        if is_awake or state != self._published or now >= self._heartbeat_at or tells_trackers:
            self.sequence += 1
            self._own_tasks_ns, self._published = load.tasks_ns, state
            self._heartbeat_at = now + self.config.idle_period_ns
            fields = load.left_ns, load.rate, load.queue, load.slots, load.tasks_ns
            hearsay = self._take_hearsay(now) if is_awake else ()
            report = LoadUpdate(self.me, self.incarnation, self.sequence, *fields, hearsay, load.busy_slots)
            self._publish(report)
            if tells_trackers:
                self._tell_trackers_at = self._heartbeat_at
                self._multicast(trackers, replace(report, hearsay=()))
        return self.flush()

    def on_load_update(self, now: int, message: LoadUpdate) -> Sequence[Hearsay]:
        """Keep it, if it is new. Return the loads that it reports of nodes that are no neighbours."""
        node = NodeId(message.node)
        former = self._view.get(node)
        if former is None:
            if node == self.me or len(self._view) >= NEIGHBOURS_MAX + LINKS_RESERVED:
                return ()
        elif not _is_newer(message, former):
            return ()
        self._view[node], self._heard_at[node] = message, now
        if message.tasks_ns:
            self.wake(now)
        if message.slots:
            self._untold[node] = None
        else:
            self._untold.pop(node, None)
        strangers = self._find_strangers(message.hearsay) if message.hearsay else ()
        if strangers is None:
            self._distrusted.add(node)
        return () if strangers is None or node in self._distrusted else strangers

    def on_lost(self, node: NodeId) -> None:
        """Forget the load of a node that left."""
        self._view.pop(node, None)
        self._heard_at.pop(node, None)
        self._untold.pop(node, None)
        self._distrusted.discard(node)

    def has_report(self, node: NodeId) -> bool:
        """Return whether a neighbour has reported a load, as only peers do."""
        return node in self._view

    def is_working(self, node: NodeId) -> bool:
        """Return whether a neighbour has reported a load, and is not resting."""
        return node in self._view and self._view[node].slots > 0

    def has_idle_neighbour(self) -> bool:
        """Return whether a peer has reported a free slot, or rests."""
        return any(one.busy_slots < one.slots or not one.slots for one in self._view.values())

    def view(self, now: int) -> dict[NodeId, Load]:
        """Return the loads that were heard within `forget_ns`."""
        since = now - self.config.forget_ns
        return {node: one.load for node, one in self._view.items() if self._heard_at[node] >= since}

    def _take_hearsay(self, now: int) -> tuple[Hearsay, ...]:
        """Return loads of neighbours to pass on, each once, as many as an advert holds."""
        taken = []
        for node in list(islice(self._untold, self.config.hearsay)):
            del self._untold[node]
            one, age_ns = self._view[node], now - self._heard_at[node]
            if age_ns <= self.config.period_ns * 2:
                taken.append(Hearsay(node, one.incarnation, one.sequence, one.tasks_ns, age_ns))
        return tuple(taken)

    def _find_strangers(self, hearsay: Sequence[Hearsay]) -> Sequence[Hearsay] | None:
        """Return the reported loads of nodes that are no neighbours.

        None if something is false: we, or a neighbour, have said something else under that stamp.
        """
        strangers = []
        for one in hearsay:
            known = self._view.get(NodeId(one.node))
            if known is not None:
                if (
                    one.tasks_ns != known.tasks_ns
                    and one.sequence == known.sequence
                    and one.incarnation == known.incarnation
                ):
                    return None
            elif one.node != self.me:
                strangers.append(one)
            else:
                stamp, mine = (one.incarnation, one.sequence), (self.incarnation, self.sequence)
                if stamp > mine or (stamp == mine and one.tasks_ns != self._own_tasks_ns):
                    return None
        return strangers


def _is_newer(one: LoadUpdate, other: LoadUpdate) -> bool:
    """Return whether `one` was sent later than the other, by the same node."""
    if one.incarnation != other.incarnation:
        return one.incarnation > other.incarnation
    return one.sequence > other.sequence
