"""Messages about Python functions that run on peers, and the format of `params` and `value` of their tasks.

Functions, arguments and results stay pickled here. Only child processes of a peer, and the submitter, unpickle.
"""

from __future__ import annotations

import hashlib
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from zlb.core import limits
from zlb.core.message import Count, Message, Name, Text

KERNEL = "python"
"""The kernel of tasks that call functions."""

PublicKey = Annotated[bytes, Meta(min_length=32, max_length=32)]
"""Ed25519."""
DataName = Annotated[bytes, Meta(min_length=limits.DIGEST_BYTES, max_length=limits.DIGEST_BYTES)]
"""The name of data: the SHA-256 of its manifest, which has the SHA-256 of each piece."""

ANY_PIECE = limits.DATA_PIECES_MAX
"""In a request: any piece that the receiver has not sent to anybody yet. In a reply: the sender has none to give."""


class FunctionsAsk(Message, frozen=True):
    """Asks whether the receiver runs functions that are signed with `key`, for that version of Python."""

    key: PublicKey
    python: Annotated[str, Meta(max_length=16)]


class FunctionsAnswer(Message, frozen=True):
    """Says how many functions the sender runs at once; if 0, why."""

    slots: Annotated[int, Meta(ge=0, le=limits.SLOTS_MAX)]
    why: Text


class DataRequest(Message, frozen=True):
    """Asks for a piece of data, counted from 0."""

    name: DataName
    piece: Count


class DataPiece(Message, frozen=True):
    """A piece of data: 512 KiB, or the rest at its end. Empty if the sender does not have it."""

    name: DataName
    piece: Count
    content: Annotated[bytes, Meta(max_length=limits.FILE_PIECE_BYTES)]


class DataAsk(Message, frozen=True):
    """Asks for the manifest of data, and who else has some of it."""

    name: DataName


class Supplier(Struct, array_like=True, frozen=True, gc=False):
    """A node that has data or is fetching it, and what to dial to reach it: its relay, if it has one, and itself."""

    node: Name
    endpoints: Annotated[tuple[Text, ...], Meta(max_length=2)]


class DataHeld(Message, frozen=True):
    """Says which pieces the sender has. In answer to `DataAsk`, it has the manifest, and who else has asked."""

    name: DataName
    pieces: Annotated[tuple[Count, ...], Meta(max_length=limits.DATA_PIECES_MAX)]
    manifest: Annotated[bytes, Meta(max_length=limits.DATA_PIECES_MAX * limits.DIGEST_BYTES)] = b""
    others: Annotated[tuple[Name, ...], Meta(max_length=limits.DATA_HOLDERS_TOLD_MAX)] = ()
    suppliers: Annotated[tuple[Supplier, ...], Meta(max_length=limits.DATA_HOLDERS_MAX)] = ()


class SignedCalls(Struct, array_like=True, frozen=True, gc=False):
    """The parameters of such a task: packed `PythonCalls`, and who has signed them."""

    key: PublicKey
    signature: Annotated[bytes, Meta(min_length=64, max_length=64)]
    calls: bytes


class PythonCalls(Struct, array_like=True, frozen=True, gc=False):
    """Call a pickled function with each row of pickled arguments.

    The process may use `memory` bytes more than it has (0: any), and is interrupted after `timeout_ns` (0: never).
    Large parts travel by themselves: `data` has their names, first those of `function` and `arguments` if these are
    None, then those of buffers in the arguments. If the function `has_modules` of its own, they come last: a ZIP file
    from which the process can import them.
    """

    function: bytes | None
    arguments: bytes | None
    memory: Count
    timeout_ns: Count
    data: tuple[DataName, ...] = ()
    has_modules: bool = False


class CallsReturned(Struct, array_like=True, frozen=True, gc=False, tag="returned"):
    """All calls have ended, or were interrupted. `results` are as the child process has packed them.

    If they are large, they travel by themselves, and `data` is their name.
    """

    results: bytes
    output: bytes
    interrupted: bool
    expired: bool
    data: bytes = b""


class ProcessDied(Struct, array_like=True, frozen=True, gc=False, tag="died"):
    """The process ended before its calls did. `how`: by a signal, or its exit status."""

    how: str
    output: bytes
    peak_bytes: Count
    memory_bytes: Count
    """The memory of the machine."""
    expired: bool


CallsEnded = CallsReturned | ProcessDied
"""The value of such a task, packed."""

_read_signed = msgspec.msgpack.Decoder(SignedCalls).decode
_read_calls = msgspec.msgpack.Decoder(PythonCalls).decode
_read_ended = msgspec.msgpack.Decoder(CallsEnded).decode


def write_manifest(data: bytes | memoryview) -> bytes:
    """Return the SHA-256 of each piece of `data`, one after the other. The hash of that is the name of the data."""
    view = memoryview(data)
    starts = range(0, len(data), limits.FILE_PIECE_BYTES)
    return b"".join(
        hashlib.sha256(view[start : start + limits.FILE_PIECE_BYTES]).digest() for start in starts
    )


def name_data(manifest: bytes) -> bytes:
    """Return the name of the data with that manifest."""
    return hashlib.sha256(manifest).digest()


def list_data(params: bytes) -> tuple[bytes, ...]:
    """Return the names of the data that such a task needs; none if its parameters are damaged."""
    try:
        return _read_calls(_read_signed(params).calls).data
    except msgspec.MsgspecError:
        return ()


def find_result_data(value: bytes) -> bytes:
    """Return the name of results that travel by themselves; empty if there are none."""
    try:
        return getattr(_read_ended(value), "data", b"")
    except msgspec.MsgspecError:
        return b""
