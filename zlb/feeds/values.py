"""Converts between the values of a feed and the bytes that travel."""

from typing import Any

from zlb.core.events import FeedUpdated
from zlb.core.limits import FEED_VALUE_BYTES_MAX
from zlb.wire import values

VALUE = "value"
"""The one key of a packed update: `zlb.wire.values` packs maps."""


def check_keeps_type(value: object) -> None:
    """Raise `ValueError` if followers would get something that is not equal to `value`."""
    if isinstance(value, str):
        raise ValueError(
            "followers would get this text as bytes: publish text.encode(), or a list or dict with it"
        )
    if _contains_tuple(value, values.DEPTH_MAX):
        raise ValueError("followers would get a tuple as a list: publish a list")


def _contains_tuple(value: object, depth: int) -> bool:
    """What lies deeper cannot be packed."""
    if isinstance(value, dict):
        value = list(value.values())
    if isinstance(value, list) and depth:
        return any(_contains_tuple(inner, depth - 1) for inner in value)
    return isinstance(value, tuple)


def pack_value(value: object) -> tuple[bytes, bool]:
    """Return a value as it travels, and whether it is packed. Raise `ValueError` if it is too large or not plain."""
    value = values.replace_scalars(value)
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
