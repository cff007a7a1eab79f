"""What a core asks its driver to do: nine effects, performed in the order in which they were returned.

The law of the list: nothing after a `Persist` happens before that record is durable. Messages may be lost, late,
doubled or reordered. Each `Run` is answered by exactly one `on_done`, also when a `Stop` cut it short. An `Emit` stays
inside the process. See docs/internals/architecture.md.
"""

from collections.abc import Sequence
from typing import NamedTuple

from zlb.core.events import Event
from zlb.core.ids import Address, NodeId, RunId
from zlb.core.message import Advert, Message
from zlb.core.work import Record, Work


class Send(NamedTuple):
    """Send `message` to a linked node, or to an endpoint, which is dialled if needed."""

    to: Address
    message: Message


class Multicast(NamedTuple):
    """Send one message to several linked nodes, in that order. Cheaper than a `Send` for each."""

    to: Sequence[NodeId]
    message: Message


class Link(NamedTuple):
    """From now on, `connection` leads to `node`: messages to it go there, and messages from there are its.

    `connection` is an endpoint that we dialled, or where a HELLO came from. Subscribe to what `node` publishes at the
    endpoint `publish`, unless that is empty.
    """

    node: NodeId
    connection: Address
    publish: str
    gets_adverts: bool = True
    """Whether what we publish over our links goes to `node`, too."""


class HangUp(NamedTuple):
    """Close the connection with a dialled endpoint, or all connections with a node."""

    who: Address


class Publish(NamedTuple):
    """Send `message` to every subscriber. Its type is its topic."""

    message: Advert


class Persist(NamedTuple):
    """Make `record` durable before anything after it in the list is done."""

    record: Record


class Run(NamedTuple):
    """Start `work` on a slot. `on_done(now, run_id, outcome)` is called exactly once for it."""

    run_id: RunId
    work: Work


class Stop(NamedTuple):
    """End a run soon (within `limits.STOP_NS_MAX`). `on_done` is called for it all the same."""

    run_id: RunId


class Emit(NamedTuple):
    """Give an event to the owner of this core, in the same process."""

    event: Event


Effect = Send | Multicast | Link | HangUp | Publish | Persist | Run | Stop | Emit
