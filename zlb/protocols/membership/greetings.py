"""What a node says about itself and its neighbours in HELLO and WELCOME, and from whom it hides that."""

import random
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import NEIGHBOURS_TOLD_MAX, REPLICAS_MAX
from zlb.protocols.membership.link_quota import SMALL_GRID_LINKS, is_backbone
from zlb.wire.capabilities import CURRENT
from zlb.wire.messages import Hello, Welcome

if TYPE_CHECKING:
    from zlb.protocols.membership.link_view import LinkView


class Greetings:
    """The part of `links` that writes its handshakes."""

    def __init__(self, links: LinkView, publish: str, accepts_circuits: bool, rng: random.Random) -> None:
        self._links = links
        self._rng = rng
        self._publish = publish
        """Where we can be subscribed to; empty if nowhere."""
        self.accepts_circuits: Final = accepts_circuits
        """Whether others may reach us through our neighbours."""
        self._contacts: set[Endpoint] = set()
        """Peers that a node of another kind dials. Neither end learns where the other listens, or whom it knows:
        each would take the other for one of its own kind."""
        self._hidden_from: set[Endpoint] = set()
        """Further nodes that are not told where we listen."""
        self._is_service = False
        """Whether those who know our id may reach us through the contacts."""
        self._dialable: list[str] | None = None
        """Where others can dial our neighbours; None if that has to be computed again."""

    def add_contacts(self, peers: Iterable[Endpoint], as_service: bool = False) -> None:
        """Greet these peers as a node of another kind. With `as_service`, others may reach us through them."""
        self._contacts.update(peers)
        self._is_service |= as_service

    def hide_from(self, endpoints: Iterable[Endpoint]) -> None:
        self._hidden_from.update(endpoints)

    def is_contact(self, endpoint: Endpoint) -> bool:
        return endpoint in self._contacts

    def is_hidden_from(self, endpoint: Endpoint) -> bool:
        return endpoint in self._contacts or endpoint in self._hidden_from

    def make_bare_hello(self, endpoint: Endpoint) -> Hello:
        """Return the HELLO for an endpoint that we are hidden from."""
        links = self._links
        return Hello(
            links.me, links.incarnation, endpoint, "", "", software=CURRENT, is_service=self._is_service
        )

    def make_hello(self, endpoint: Endpoint, wants_relays: bool, is_surplus: bool) -> Hello:
        links = self._links
        mine = links.me, links.incarnation, endpoint, links.listen, self._publish
        return Hello(*mine, *links.cluster, CURRENT, (), self.accepts_circuits, wants_relays, is_surplus)

    def make_welcome(self, hello: Hello, mentions: tuple[str, ...], full_at: int = 0) -> Welcome:
        links = self._links
        mine = links.me, links.incarnation, hello.dialled, links.listen, self._publish
        trackers = self._list_trackers(hello)
        return Welcome(
            *mine, mentions, *links.cluster, CURRENT, (), (), full_at, self.accepts_circuits, trackers
        )

    def _list_trackers(self, hello: Hello) -> tuple[str, ...]:
        """Among the mentions of a large grid, a new member would find them only by chance. Volunteers need none."""
        links = self._links
        is_between_peers = self.accepts_circuits and hello.accepts_circuits
        if not is_between_peers or not is_backbone(links.role_of(NodeId(hello.node))):
            return ()
        listens = map(links.listen_of, filter(links.cluster_of, links.linked))
        return tuple(filter(None, listens))[:REPLICAS_MAX]

    def on_neighbours_changed(self) -> None:
        """Called when a neighbour comes, goes, or listens elsewhere."""
        self._dialable = None

    def choose_mentions(self, asker: str) -> tuple[str, ...]:
        """Return some neighbours that others can dial, without the one that asks; different ones each time."""
        if self._dialable is None:
            self._dialable = self._list_dialable()
        count = min(len(self._dialable), NEIGHBOURS_TOLD_MAX + 1)
        chosen = [listen for listen in self._rng.sample(self._dialable, count) if listen != asker]
        return tuple(chosen[:NEIGHBOURS_TOLD_MAX])

    def _list_dialable(self) -> list[str]:
        links = self._links
        nodes = [node for node in links.linked if links.listen_of(node).startswith(("tcp://", "ipc://"))]
        names_trackers = bool(links.cluster.name) or links.count <= SMALL_GRID_LINKS
        if not names_trackers:
            nodes = [node for node in nodes if not links.cluster_of(node)]
        if links.is_crowded:  # a few reachable members would be lost among hundreds of volunteers
            nodes = [node for node in nodes if is_backbone(links.role_of(node))] or nodes
        return [links.listen_of(node) for node in nodes]
