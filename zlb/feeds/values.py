"""Converts between the values of a feed and the bytes that travel."""

from __future__ import annotations

import sys
from typing import Any

from zlb.core.events import FeedUpdated
from zlb.core.limits import FEED_VALUE_BYTES_MAX
from zlb.wire import values

VALUE = "value"
"""The one key of a packed update: `zlb.wire.values` packs maps."""


def pack_value(value: object) -> tuple[bytes, bool]:
    """Return a value as it travels, and whether it is packed. Raise `ValueError` if it is too large or not plain."""
    if numpy := sys.modules.get("numpy"):
        value = _replace_scalars(value, numpy.generic, values.DEPTH_MAX)
    packed = not isinstance(value, bytes | str)
    data = value.encode() if isinstance(value, str) else value
    if not isinstance(data, bytes):
        data = values.pack({VALUE: data})
    if len(data) > FEED_VALUE_BYTES_MAX:
        raise ValueError(f"the value exceeds the feed limit of {FEED_VALUE_BYTES_MAX} bytes")
    return data, packed


def read_value(update: FeedUpdated) -> Any:
    """Return the value as the publisher gave it: bytes, or plain values."""
    return values.unpack(update.value)[VALUE] if update.packed else update.value


def _replace_scalars(value: Any, scalar: type[Any], depth: int) -> object:
    """Replace NumPy scalars by the equal Python values. Dates and durations would lose their unit, and stay refused."""
    if isinstance(value, scalar) and value.dtype.kind in "biufSU":
        return value.item()
    if depth and type(value) in (list, tuple):
        return [_replace_scalars(inner, scalar, depth - 1) for inner in value]
    if depth and type(value) is dict:
        return {
            _replace_scalars(key, scalar, 0): _replace_scalars(inner, scalar, depth - 1)
            for key, inner in value.items()
        }
    return value
