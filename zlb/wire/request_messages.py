"""Messages of requests: calls of users' tasks that go through the balancer (docs/protocol.md).

Confirmations and recalls are those of `balancing_messages`, with an attempt's number in decimal as the task.
"""

from enum import IntEnum
from typing import Annotated

from msgspec import Meta, Struct

from zlb.core import limits
from zlb.core.message import Count, Key, LoadNs, Message, NodeOrNone, Text
from zlb.core.work import Ending
from zlb.wire.status_messages import Labels

Payload = Annotated[bytes, Meta(max_length=limits.REQUEST_BYTES_MAX)]
BatchSize = Annotated[int, Meta(ge=1, le=limits.REQUEST_BATCH_MAX)]


class ServiceState(IntEnum):
    """Whether a peer takes requests."""

    NONE = 0
    """It was started without tasks."""
    IMPORTING = 1
    """No worker is ready yet, or all are being replaced."""
    FAILED = 2
    """No worker is ready, because the last import has failed."""
    READY = 3
    RESTING = 4
    """It rests, drains or stops, and only finishes the requests that have started."""
    CLOSED = 5
    """It exits. The attempts of this session that have no reply have not started, and never will."""


class RequestsAsk(Message, frozen=True):
    """Asks a peer for its offer. `backlog` counts the requests that wait in the client, by task, for dashboards."""

    backlog: Annotated[tuple[tuple[Key, Count], ...], Meta(max_length=limits.SERVED_TASKS_MAX)] = ()


class RequestsOffer(Message, frozen=True):
    """What a peer serves. The offer with the greatest (incarnation, sequence) is valid."""

    incarnation: Count
    sequence: Count
    session: Count
    """It changes whenever the peer has forgotten which attempts of this client it has seen."""
    state: ServiceState
    tasks: Annotated[tuple[Key, ...], Meta(max_length=limits.SERVED_TASKS_MAX)]
    labels: Labels
    workers: Annotated[int, Meta(ge=0, le=limits.SLOTS_MAX)]
    load_ns: LoadNs
    migrates: bool
    """Whether its policy moves waiting requests."""
    failure: Text
    clock_ns: Count = 0
    """The peer's monotonic clock when it sent this."""
    batches: Annotated[tuple[BatchSize, ...], Meta(max_length=limits.SERVED_TASKS_MAX)] = ()
    """For each of `tasks`, how many requests can share a run. Empty means 1 for all."""
    bytes_max: Count = limits.REQUEST_BYTES_MAX
    """The largest `params` that the peer takes. No supported release reads it, but it keeps its place."""
    origins: Annotated[tuple[Text, ...], Meta(max_length=limits.SERVED_TASKS_MAX)] = ()
    """The module and name of each of `tasks`. Empty if unknown: the previous release sends none."""


class SentRequest(Struct, array_like=True, frozen=True, gc=False):
    """One attempt at a request. A client never uses a `number` twice, and its numbers ascend."""

    number: Count
    task: Key
    params: Payload
    """The arguments. Without them, the attempt only asks the policy where to send the request."""
    timeout_ns: Count
    hops: Annotated[int, Meta(ge=0, le=limits.TASK_HOPS_MAX)]
    is_placed: bool
    """Whether it is to wait at the receiver, instead of being routed."""
    others: Annotated[tuple[Key, ...], Meta(max_length=limits.REQUEST_REPLICAS_MAX)]
    """The other peers that the client would send it to."""
    start_by: Count = 0
    """The time on the peer's clock after which it must not start; 0 if there is none."""
    bytes_max: Count = limits.REQUEST_BYTES_MAX
    """The largest result that the client takes. No supported release reads it, but it keeps its place."""
    feeds: Annotated[bytes, Meta(max_length=limits.REQUEST_FEEDS_BYTES_MAX)] = b""
    """The versions that the client's feeds had at `submit`, as a trailer of `drivers.feed_versions`."""


class RequestsSent(Message, frozen=True):
    """Gives attempts to a peer. Repeated until confirmed. The client repeats no number below `floor`."""

    session: Count
    floor: Count
    requests: Annotated[tuple[SentRequest, ...], Meta(min_length=1, max_length=limits.TASKS_PER_MESSAGE_MAX)]


class RequestReply(Struct, array_like=True, frozen=True, gc=False):
    """How an attempt has ended. `Ending` says what `value` holds."""

    number: Count
    ending: Ending
    value: Payload = b""
    busy_ns: LoadNs = 0
    to: NodeOrNone = ""
    """For an attempt that is handed back: the peer that should get the request; empty if the client chooses."""
    is_placed: bool = False
    """For the next attempt, if that goes to `to`."""


class RequestsDone(Message, frozen=True):
    """Replies for the client. Repeated until acknowledged."""

    replies: Annotated[tuple[RequestReply, ...], Meta(min_length=1, max_length=limits.TASKS_PER_MESSAGE_MAX)]
    load_ns: LoadNs


class RequestsWaiting(Message, frozen=True):
    """Tells a peer whether requests that it could serve are waiting at the sender."""

    is_waiting: bool
