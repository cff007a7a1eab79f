"""Messages between the nodes of a feed: who serves it, polls of a pull tree, and pushed updates."""

from typing import Annotated

from msgspec import Meta, Struct

from zlb.core import limits
from zlb.core.message import Count, Key, Message, Name, Where

Level = Annotated[int, Meta(ge=0, le=limits.FEED_DEPTH_MAX)]


class FeedFind(Message, frozen=True):
    """Asks for the source of a feed."""

    feed: Key


class FeedServer(Message, frozen=True):
    """Names the source of a feed: `node`, which listens at `listen`."""

    feed: Key
    node: Name
    incarnation: Count
    sequence: Count
    listen: Where


Addresses = Annotated[tuple[Where, ...], Meta(max_length=limits.ADDRESSES_TOLD_MAX)]


class FeedOffer(Message, frozen=True):
    """Tells a peer that the sender publishes `feed` at `listen`, or is one of the servers that push it."""

    feed: Key
    listen: Addresses
    is_pushed: bool


class Offered(Struct, array_like=True, frozen=True, gc=False):
    """The `FeedOffer` of a peer's neighbour `node`."""

    node: Name
    listen: Addresses
    is_pushed: bool


class FeedSources(Message, frozen=True):
    """A peer's answer to `FeedFind` and `FeedOffer`."""

    feed: Key
    sources: Annotated[tuple[Offered, ...], Meta(max_length=limits.FEED_SERVERS_MAX)]


class FeedPoll(Message, frozen=True):
    """Asks for a newer update than the sender has, and for a place below the receiver. `size` 0: the sender leaves.

    The subtree of the sender has `size` nodes and `height` levels below it, and `lowest` nodes on the lowest of them.
    The nearest of its free places are `room` levels below, and there are `places`. `place` is the number of the last
    PLACE heard. The answer may wait for news for `wait_ns`. `seen` is the highest incarnation that a node below holds,
    if that is higher than the sender's.
    """

    feed: Key
    incarnation: Count
    version: Count
    every_ns: Count
    size: Count
    height: Level
    lowest: Count
    room: Level
    places: Count
    place: Count
    wait_ns: Count
    seen: Count = 0


class Hop(Struct, array_like=True, frozen=True, gc=False):
    """A node on the path from the source, and where its children can dial it."""

    node: Name
    listen: Where


class TreePlace(Struct, array_like=True, frozen=True, gc=False):
    """The place of the sender in the tree: `path` leads from the source to its parent.

    A leaf deeper than `room` may move to a free place there; one in `odds` should. `odds` is 0 if none should.
    """

    number: Count
    path: Annotated[tuple[Hop, ...], Meta(max_length=limits.FEED_DEPTH_MAX)]
    room: Count = 0
    odds: Count = 0
    is_stale: bool = False
    """Whether the sender lacks a value from a publisher that is still there."""


class FeedValue(Message, frozen=True):
    """The newest update. `value` is as its user gave it, or, if `packed`, plain values as in `zlb.wire.values`.

    `next_ns`: when it is best to poll again. `place` is left out if the receiver knows it.
    """

    feed: Key
    incarnation: Count
    version: Count
    published_ns: Count
    value: Annotated[bytes, Meta(max_length=limits.FEED_VALUE_BYTES_MAX)]
    packed: bool = False
    next_ns: Count = 0
    place: TreePlace | None = None


class FeedUnchanged(Message, frozen=True):
    """Says that the receiver has the newest update."""

    feed: Key
    next_ns: Count = 0
    place: TreePlace | None = None


class FeedReferral(Message, frozen=True):
    """Names nodes to ask instead, the best first. None: the sender is not connected with the source itself."""

    feed: Key
    children: Annotated[tuple[Where, ...], Meta(max_length=limits.FEED_CHILDREN_MAX)]


ServerName = Annotated[str, Meta(max_length=limits.NODE_ID_BYTES_MAX)]
"""Empty: no server."""
Period = Annotated[int, Meta(ge=limits.FEED_PERIOD_NS_MIN)]


class Subscription(Struct, array_like=True, frozen=True, gc=False):
    """`server` pushes to `sink` every `every_ns`, from `epoch` on. Of two for one sink the later epoch is valid."""

    sink: Key
    epoch: Count
    server: ServerName
    every_ns: Period


class FeedSubscribe(Message, frozen=True):
    """Says which version the sender has, and which `server` serves it since `epoch`. `insists`: push all that is newer.

    Without a `server`: push to me, or name a server that has less to do; if I insist, push to me in any case.
    `checksum` is the CRC-32 of the sender's value.
    """

    feed: Key
    every_ns: Period
    incarnation: Count
    version: Count
    epoch: Count
    server: ServerName = ""
    insists: bool = False
    checksum: Count | None = None


class FeedSubscribed(Message, frozen=True):
    """Says that the sender serves the receiver from `epoch` on, and that others listen at `servers`."""

    feed: Key
    epoch: Count
    servers: Annotated[tuple[Where, ...], Meta(max_length=limits.FEED_SERVERS_MAX)]


class FeedPush(Message, frozen=True):
    """An update. The receiver should have got the one of version `previous` before it; 0: none."""

    feed: Key
    epoch: Count
    previous: Count
    incarnation: Count
    version: Count
    published_ns: Count
    value: Annotated[bytes, Meta(max_length=limits.FEED_VALUE_BYTES_MAX)]
    packed: bool = False


class Holding(Struct, array_like=True, frozen=True, gc=False):
    """The update that a node holds, and its CRC-32. `source` is the CRC-32 of its source's value; None if it fails."""

    incarnation: Count
    version: Count
    checksum: Count | None
    source: Count | None = None

    @property
    def stamp(self) -> tuple[int, int]:
        return self.incarnation, self.version


class FeedTable(Message, frozen=True):
    """A server's heartbeat: it has `sinks` sinks, with a `checksum` of their rows. `rows`: changes, or all rows."""

    feed: Key
    sinks: Count
    checksum: Count
    rows: Annotated[tuple[Subscription, ...], Meta(max_length=limits.NEIGHBOURS_MAX)] = ()
    is_complete: bool = False
    wants_rows: bool = False
    holding: Holding | None = None
