"""Simulated searches on volunteers behind NAT, which reach the coordinator only through hubs."""

from tests.support.hit_events import split_hits
from zlb.core.events import Notice
from zlb.core.limits import SECOND
from zlb.nodes.peer import Peer
from zlb.sim.scenarios.volunteers import SUBMITTER, Fleet, Topology, Volunteers


class HubGrid(Volunteers):
    """A search of about five seconds. p0 is a hub, and so is p1 unless the layout is "one hub".

    With "nested hubs", the submitter reaches only p0. The volunteers reach only p1.
    """

    def __init__(self, layout, method, cheats, peers=5, seed=1):
        hubs = 1 if layout == "one hub" else 2
        fleet = Fleet(peers, seed, 2_000, 0.3, verify=method, topology=Topology.INVITATION, reachable=hubs)
        size = fleet.estimate_tests(5 / 3600)
        super().__init__(fleet, size, list(range(7, size, size // 300)), cheats=cheats)
        self.events = []
        self.watchers.append(lambda _, event: self.events.append(event))
        if layout == "nested hubs":
            self.world.network.is_cut = lambda *ends: (
                "p0" not in ends if SUBMITTER in ends else "p1" not in ends
            )

    def _make_peer(self, name, incarnation, rng, rates):
        hubs = [endpoint for hub, endpoint in self._listens.items() if hub != name]
        return Peer(name, incarnation, self._listens.get(name, ""), "", hubs, self.peer_config, rng, rates)

    def finish(self, look=lambda grid: None):
        """Return the accused peers, the job's status, and whether each hit was found once."""
        status = self.run(60 * SECOND, look).status
        found = sorted(event.n for event in split_hits(self.events))
        return self.accused, status, found == self.known_hits.hits

    def list_notices(self, text):
        return [event.text for event in self.events if isinstance(event, Notice) and text in event.text]
