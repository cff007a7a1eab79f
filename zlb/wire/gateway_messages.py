"""Messages between gateways, and from the agents beside servers to gateways."""

from typing import Annotated

from msgspec import Meta, Struct

from zlb.core.limits import (
    GATEWAY_BACKENDS_MAX,
    GATEWAY_CLASSES_TOLD_MAX,
    GATEWAY_NAME_BYTES_MAX,
    GATEWAY_QUEUE_MAX,
    GATEWAY_TICKETS_MAX,
)
from zlb.core.message import Count, Key, Message

Label = Annotated[str, Meta(min_length=1, max_length=GATEWAY_NAME_BYTES_MAX)]
Share = Annotated[float, Meta(ge=0, le=1)]


class BackendWork(Struct, array_like=True, frozen=True, gc=False):
    """Time that the server needs for the requests it has from the sender, in ns."""

    address: Label
    work_ns: Count


class ClassCost(Struct, array_like=True, frozen=True, gc=False):
    """The cost of a request of that class, in ns."""

    name: Label
    cost_ns: Count


class GatewayLoad(Message, frozen=True):
    """The work that servers have from the sender. Sent to all gateways fifty times a second."""

    sequence: Count
    works: Annotated[tuple[BackendWork, ...], Meta(max_length=GATEWAY_BACKENDS_MAX)]
    costs: Annotated[tuple[ClassCost, ...], Meta(max_length=GATEWAY_CLASSES_TOLD_MAX)] = ()


class ServerLoad(Message, frozen=True):
    """The load of the machine of the server at `address`: shares of its CPU time and memory in use.

    `requests` are those that the server has now, from whomever. `cpu_ns` is the CPU time that all programs have used
    since the machine started. None: the system does not tell.
    """

    sequence: Count
    address: Label
    cpu: Share
    memory: Share
    requests: Count | None
    cpu_ns: Count | None = None


class ArbiterRank(Struct, array_like=True, frozen=True, order=True, gc=False):
    """A gateway's place in the choice of the arbiter. The least wins: one that others can dial, and then the oldest."""

    is_local: bool
    """Whether only its own machine can dial it."""
    started: Count


class ArbiterTerm(Struct, array_like=True, frozen=True, gc=False):
    """An unbroken period in which a gateway is the arbiter. It `began` at that time of the gateway's own clock."""

    gateway: Key
    began: Count


class BackendUse(Struct, array_like=True, frozen=True, gc=False):
    """What the sender has open at a backend."""

    address: Label
    requests: Count
    websockets: Count


class SlotCandidate(Struct, array_like=True, frozen=True, gc=False):
    """A backend that suits some requests. With 0 `slots` it has no limit. Recent `errors` count as load."""

    address: Label
    slots: Count
    weight: Annotated[int, Meta(ge=1)]
    errors: Count


class SlotTicket(Struct, array_like=True, frozen=True, gc=False):
    """A waiting request. It has an age instead of a time, so that clocks need not agree."""

    number: Count
    waited_ns: Count


class SlotDemand(Struct, array_like=True, frozen=True, gc=False):
    """Waiting requests, oldest first, each of which can take a slot of any of the candidates."""

    candidates: Annotated[tuple[SlotCandidate, ...], Meta(max_length=GATEWAY_BACKENDS_MAX)]
    tickets: Annotated[tuple[SlotTicket, ...], Meta(max_length=GATEWAY_TICKETS_MAX)]


class GatewayTotals(Struct, array_like=True, frozen=True, gc=False):
    """What all gateways together have waiting and open."""

    gateways: Count
    waiting: Count
    uses: Annotated[tuple[BackendUse, ...], Meta(max_length=GATEWAY_BACKENDS_MAX)]


class SlotReport(Message, frozen=True):
    """The sender's open and waiting requests, and the arbiter that it follows. Only that one gets the `demands`."""

    sequence: Count
    rank: ArbiterRank
    arbiter: ArbiterTerm | None
    limits_digest: Annotated[bytes, Meta(max_length=8)]
    waiting: Count
    uses: Annotated[tuple[BackendUse, ...], Meta(max_length=GATEWAY_BACKENDS_MAX)]
    demands: Annotated[tuple[SlotDemand, ...], Meta(max_length=GATEWAY_QUEUE_MAX)] = ()
    totals: GatewayTotals | None = None
    """From the arbiter, for status pages."""


class SlotGrants(Message, frozen=True):
    """The backend for each ticket of the receiver that has got a slot."""

    grants: Annotated[tuple[tuple[Count, Label], ...], Meta(max_length=GATEWAY_QUEUE_MAX)]
