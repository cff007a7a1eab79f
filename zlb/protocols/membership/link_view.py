"""What the parts of `Links` may read of it. They change nothing there."""

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from zlb.core.config import NeighboursConfig
    from zlb.core.ids import NodeId
    from zlb.protocols.membership.cluster_identity import ClusterIdentity
    from zlb.protocols.membership.permissions import Operation, Role


class LinkView(Protocol):
    """A node and its neighbours. `Links` describes each member."""

    me: NodeId
    incarnation: int
    listen: str
    cluster: ClusterIdentity
    config: NeighboursConfig

    @property
    def count(self) -> int: ...

    @property
    def linked(self) -> list[NodeId]: ...

    @property
    def is_crowded(self) -> bool: ...

    def role_of(self, node: NodeId) -> Role: ...

    def permits(self, node: NodeId, operation: Operation | None) -> bool: ...

    def is_working(self, node: NodeId) -> bool: ...

    def listen_of(self, node: NodeId) -> str: ...

    def cluster_of(self, node: NodeId) -> str: ...
