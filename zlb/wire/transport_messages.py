"""Messages that buses exchange among themselves: the bulk lane and relay circuits."""

from typing import Annotated

from msgspec import Meta

from zlb.core.limits import REQUEST_MESSAGE_BYTES_MAX
from zlb.core.message import Count, Message, Name

NO_DATA = memoryview(b"")


class Fragment(Message, frozen=True):
    """Bytes from `offset` of a payload of `size` bytes. With `size` 0 it is a probe, which only asks for an ack."""

    sequence: Count
    kind: Annotated[int, Meta(ge=0, le=255)] = 0
    transfer: Count = 0
    """The `sequence` of the payload's first fragment."""
    size: Annotated[int, Meta(ge=0, le=REQUEST_MESSAGE_BYTES_MAX)] = 0
    offset: Count = 0
    head: bytes = b""
    """In a first fragment, the message whose data frame is the payload. Empty if the payload is the message itself."""
    data: memoryview = NO_DATA


class FragmentAck(Message, frozen=True):
    """All fragments up to `sequence` have left the network. `is_dropped`: that one's payload cannot be completed."""

    sequence: Count
    is_dropped: bool = False


class CircuitOpen(Message, frozen=True):
    """Opens a byte stream to `target`, which is the receiver or one of its neighbours."""

    circuit: Count
    target: Name


class CircuitData(Message, frozen=True):
    """Bytes of a circuit from `offset`. Empty `data` closes the circuit."""

    circuit: Count
    offset: Count = 0
    data: memoryview = NO_DATA


class CircuitAck(Message, frozen=True):
    """The end of a circuit has consumed all bytes before `offset`."""

    circuit: Count
    offset: Count


CircuitMessage = CircuitOpen | CircuitData | CircuitAck


class TransferProgress(Message, frozen=True):
    """Tells a node that a transfer to or from the source is moving. The bus creates it; it is never on the wire."""

    kind: type[Message] | None
    """What is being transferred; None if this release does not know the kind."""
