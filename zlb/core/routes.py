"""The table of connections and nodes that `Link` and `HangUp` change. Both the bus and the simulator use it."""

from collections.abc import Hashable

from zlb.core.ids import Address, NodeId


class Routes[Key: Hashable]:
    """The connection of each linked node, and the node of each connection.

    A node may have a second connection for a while, when both sides have dialled: messages may come over either.
    """

    def __init__(self) -> None:
        self.to: dict[Address, Key] = {}
        """The connection that messages to a node take; to be read only."""
        self.nodes: dict[Key, NodeId] = {}
        """The node at the other end of each connection. Read only."""
        self._second: dict[Address, Key] = {}
        self._without_adverts: set[Address] = set()

    def list_audience(self) -> list[Address]:
        """Return the nodes that get what is published over the links."""
        return [node for node in self.to if node not in self._without_adverts]

    def link(self, node: NodeId, connection: Key, gets_adverts: bool = True) -> None:
        """Send messages to `node` over `connection` from now on."""
        self.close(connection)
        if gets_adverts:
            self._without_adverts.discard(node)
        else:
            self._without_adverts.add(node)
        former = self.to.get(node)
        if former is not None:
            if node in self._second:
                del self.nodes[self._second[node]]
            self._second[node] = former
        self.to[node] = connection
        self.nodes[connection] = node

    def replace(self, connection: Key, new: Key) -> None:
        """Let `new` lead to the node of `connection`, if that has one."""
        if node := self.nodes.get(connection):
            self.link(node, new, node not in self._without_adverts)
            self.close(connection)

    def close(self, connection: Key) -> None:
        """Forget `connection`. The node may have another one."""
        node = self.nodes.pop(connection, None)
        if node is None:
            return
        second = self._second.pop(node, None)
        if self.to[node] == connection:
            del self.to[node]
            if second is not None:
                self.to[node] = second

    def forget(self, node: Address) -> list[Key]:
        """Forget `node`. Return the connections that it had."""
        self._without_adverts.discard(node)
        connections = [table.pop(node) for table in (self.to, self._second) if node in table]
        for connection in connections:
            del self.nodes[connection]
        return connections
