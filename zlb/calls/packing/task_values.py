"""Encodes the arguments and results of named calls, so that they keep their types as those of requests do.

A job's parameters and hits are `wire.values`, which lack tuples, sets and arrays. What they hold exactly travels as
itself: that is shorter, and every release reads it. Anything else travels as bytes in the encoding of requests.
"""

from typing import Any

from zlb.calls.exchange.plain_data import ALLOWED, DataWriter
from zlb.wire import values

DATA = "data"
"""The key of encoded arguments among a job's parameters, and of an encoded result."""
UNREADABLE = "upgrade zlb to read this"
"""The error beside an encoded result. A release that does not know `DATA` would take the result for None."""


def is_exact(value: object, depth: int = values.DEPTH_MAX) -> bool:
    """Return whether `wire.values` would return it with the same types."""
    if depth < 0:
        return False
    if type(value) is list:
        return all(is_exact(inner, depth - 1) for inner in value)
    if type(value) is dict:
        return all(type(key) is str and is_exact(inner, depth - 1) for key, inner in value.items())
    return type(value) in values.PLAIN


def encode(value: object) -> bytes:
    """Raise `ValueError` if it is not plain data. Equal sets give equal bytes, which a quorum compares."""
    writer = DataWriter(sorts_sets=True)
    try:
        writer.add(value)
    except TypeError as error:
        raise ValueError(f"it contains a {error}, but named tasks carry only {ALLOWED}") from None
    return bytes(writer.document)


def decode(document: object) -> Any:
    """Raise `ValueError` unless it is a result of `encode`."""
    from zlb.calls.packing.volunteer_results import decode_value  # a task's module need not load it

    try:
        if not isinstance(document, bytes):
            raise TypeError("it is not bytes")
        return decode_value(document)
    except Exception as error:  # noqa: BLE001 - struct, NumPy and the built-in types each have their own
        raise ValueError(f"malformed data: {type(error).__name__}") from None


def pack_result(result: object) -> bytes:
    """Raise `ValueError` if it is not plain data."""
    if is_exact({"value": result}):
        return values.pack({"value": result})
    return values.pack({DATA: encode(result), "error": UNREADABLE})


def read_result(packed: bytes) -> tuple[Any, str]:
    """Return the result of a call, and what it has raised, or an empty text."""
    result = values.unpack(packed)
    if DATA not in result:
        return result.get("value"), str(result.get("error", ""))
    try:
        return decode(result[DATA]), ""
    except ValueError as error:
        return None, f"ValueError: {error}"
