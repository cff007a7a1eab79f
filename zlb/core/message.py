"""The base of all messages: a frozen struct that is encoded as an array. `wire.messages` and others define them."""

from typing import Annotated

from msgspec import Meta, Struct

from zlb.core.limits import ENDPOINT_BYTES_MAX, LOAD_NS_MAX, NODE_ID_BYTES_MAX, TEXT_BYTES_MAX

Count = Annotated[int, Meta(ge=0)]
"""0 .. 2**64 - 1: MessagePack holds no larger integer."""

LoadNs = Annotated[int, Meta(ge=0, le=LOAD_NS_MAX)]
"""A duration of work in ns. A node with more work reports the greatest value."""

Name = Annotated[str, Meta(min_length=1, max_length=NODE_ID_BYTES_MAX, pattern=r"^(?!.*://)[!-~]+\Z")]
"""A node, job or kernel name: printable ASCII without blanks, and no endpoint."""

Key = Annotated[str, Meta(min_length=1, max_length=NODE_ID_BYTES_MAX)]
"""A name that only matches if it was taken in as a `Name` before; a pattern costs a microsecond a message."""

Text = Annotated[str, Meta(max_length=TEXT_BYTES_MAX)]
Where = Annotated[str, Meta(max_length=ENDPOINT_BYTES_MAX)]
NodeOrNone = Annotated[str, Meta(max_length=NODE_ID_BYTES_MAX)]
Word = Annotated[int, Meta(ge=0, lt=1 << 32)]


AlwaysTrue = bool
"""A field that is true of every supported release. Fields are encoded by position, so it keeps its place."""


class Message(Struct, array_like=True, frozen=True, gc=False):
    """Base of all messages. Encoded as one MessagePack array of the fields in order."""


class Advert(Message, frozen=True):
    """Base of published messages. Of a node's adverts the one with the greatest (incarnation, sequence) is valid."""

    node: Key
    incarnation: Count
    sequence: Count
