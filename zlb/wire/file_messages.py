"""Messages between clients, file servers and directory servers (docs/protocol.md, "FILE_REQUEST, FILE_REPLY")."""

from typing import Annotated

from msgspec import Meta

from zlb.core.files import FileResult, Operation
from zlb.core.message import Count, Key, Message, Where

RESTARTED = "RESTARTED"
"""No errno: the mutation was meant for an earlier start of the server, and was not done by this one."""


class FileRequest(Message, frozen=True):
    """Asks for an operation. Repeated unchanged until answered. `boot`: which start of the server it is meant for."""

    client: Key
    sequence: Count
    boot: Count
    operation: Operation
    has_bulk_lane: bool = False
    """Stands in for the capability, because file clients send no HELLO."""


class FileReply(Message, frozen=True):
    """The answer to the request of that sequence: `error` is empty or the name of an errno.

    The server at the endpoint `files` (empty: the sender) serves the handles in the result.
    """

    sequence: Count
    boot: Count
    error: Annotated[str, Meta(max_length=32)]
    result: FileResult | None
    files: Where = ""
