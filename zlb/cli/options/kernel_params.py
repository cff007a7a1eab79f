"""`--param NAME=VALUE`: parameters of kernels that have no options of their own, as they are written and shown."""

import json
import math
import re
from collections.abc import Mapping
from typing import NamedTuple

import click

from zlb.cli.options.puzzle_types import BytesType, hex_bytes
from zlb.cli.options.types import TextType

NAME_MAX = 64
SHOWN_MAX = 60
"""Characters of a value that a plan shows to people."""

_INTEGER = re.compile(r"(-?)(?:0[xX]([0-9a-fA-F]+)|([0-9]+))")
_HEX, _JSON = "hex:", "json:"

Value = object
"""A plain value of `wire.values`."""


class Given(NamedTuple):
    """One `--param`."""

    name: str
    value: Value
    text: str


class ParamType(TextType[Given]):
    """`NAME=VALUE`, where VALUE is an integer (100, -1, 0xff), bytes (`hex:00ff` or `@FILE`), JSON (`json:[1, 2]`)
    or else text."""

    name = "name=value"

    def parse(self, text: str) -> Given:
        """The name and its value."""
        name, equals, value = text.partition("=")
        if not equals:
            raise ValueError(f"{name[:NAME_MAX]!a} is not NAME=VALUE")
        if len(name) > NAME_MAX:
            raise ValueError(f"a name has at most {NAME_MAX} characters, not {len(name)}")
        if not name.strip() or not name.isprintable():
            raise ValueError(f"{name!a} is not a valid name: it must be printable")
        return Given(name, _read_value(name, value), value)


def _read_value(name: str, text: str) -> Value:
    if text.startswith("@"):
        return BytesType().parse(text)
    if text.startswith(_HEX):
        try:
            return hex_bytes(text[len(_HEX) :])
        except ValueError as error:
            raise ValueError(f"{name}: {error} ({_HEX} starts hexadecimal)") from None
    if text.startswith(_JSON):
        try:
            return _from_json(text[len(_JSON) :])
        except ValueError as error:
            raise ValueError(f"{name}: {_explain(error)} ({_JSON} starts JSON)") from None
    if integer := _INTEGER.fullmatch(text):
        found = _read_integer(integer)
        if found is None:
            raise ValueError(f"{name}: integers have at most {_count_bits_max()} bits")
        return found
    try:
        text.encode()
    except UnicodeEncodeError:
        raise ValueError(f"{name}: this text is not UTF-8; bytes are written {_HEX}00ff") from None
    return text


def merge_params(
    params: dict[str, object], given: tuple[Given, ...], types: Mapping[str, type | None]
) -> dict[str, object]:
    """Return what other options and `--param` give. Raise `click.UsageError` for a name that was given twice.

    The digits for a parameter whose type is `str` or `bytes` are not a number.
    """
    everything = dict(params)
    for name, value, text in given:
        if name in params:
            raise click.UsageError(f"--param {name}: another option already sets it; give only one of them")
        if name in everything:
            raise click.UsageError(f"--param {name} is given twice")
        if types.get(name) is bytes and text.startswith("0x") and _INTEGER.fullmatch(text):
            remedy = f"write hex:{text[2:]} for these bytes, or json:'\"{text}\"' for this text"
            raise click.UsageError(f"--param {name}: {remedy}")
        everything[name] = text if types.get(name) in (str, bytes) and _INTEGER.fullmatch(text) else value
    return everything


def write_params(params: Mapping[str, object]) -> dict[str, str]:
    """All values as `--param` takes them."""
    return {name: _write_value(value) for name, value in params.items()}


def write_exact_param(name: str, value: object) -> str:
    """Return the `NAME=VALUE` that `--param` reads as this very value. Raise `ValueError` if there is none."""
    text = _write_value(value)
    if isinstance(value, str) and not re.fullmatch(r"[A-Za-z][\w .,/-]*", value):
        text = _JSON + json.dumps(value)
    read = ParamType().parse(f"{name}={text}")
    if (read.name, repr(read.value)) != (name, repr(value)):
        raise ValueError(f"{name} would be read differently")
    return f"{name}={text}"


def show_params(params: Mapping[str, object]) -> list[str]:
    """`NAME=VALUE` for people: a line each, shortened if long, nothing in it that a terminal would obey."""
    lines = []
    for name, value in write_params(params).items():
        text = value if value.isprintable() else ascii(value)
        cut = text if len(text) <= SHOWN_MAX else f"{text[:SHOWN_MAX]}... ({len(text)} characters)"
        lines.append(f"{name}={cut}")
    return lines


def _write_value(value: object) -> str:
    if isinstance(value, bytes):
        return f"{_HEX}{value.hex()}"
    if isinstance(value, str) or type(value) is int:
        return str(value)
    try:
        return _JSON + json.dumps(value)
    except TypeError, ValueError:  # bytes in a list, which only programs can put there
        return str(value)


def _from_json(text: str) -> object:
    """The value, or ValueError if it is none or cannot travel."""
    from zlb.wire import values

    try:
        value = json.loads(
            text, parse_constant=_refuse_constant, parse_int=_read_whole, parse_float=_read_finite
        )
        values.pack({"": value})
    except RecursionError:
        raise ValueError(f"nested deeper than {values.DEPTH_MAX} levels") from None
    except UnicodeEncodeError:
        raise ValueError("it contains a string that is not UTF-8") from None
    return value


def _refuse_constant(name: str) -> object:
    raise ValueError(f"{name} is not valid JSON")


def _read_whole(digits: str) -> int:
    found = _INTEGER.fullmatch(digits)
    value = None if found is None else _read_integer(found)
    if value is None:
        raise ValueError(f"integers have at most {_count_bits_max()} bits")
    return value


def _read_finite(digits: str) -> float:
    value = float(digits)
    if math.isinf(value):
        raise ValueError("a number in it is too large")
    return value


def _explain(error: ValueError) -> str:
    """What is wrong, as one printable line."""
    said = str(error)
    return said if said.isprintable() else ascii(said)


def _count_bits_max() -> int:
    from zlb.wire import values

    return 8 * values.BIG_INTEGER_BYTES_MAX


def _read_integer(found: re.Match[str]) -> int | None:
    """The integer, or None if it cannot travel; Python itself refuses to read very long decimals."""
    sign, as_hex, as_decimal = found.groups()
    digits = (as_hex or as_decimal).lstrip("0") or "0"
    bits_max = _count_bits_max()
    if len(digits) > bits_max // 3:  # a decimal digit is 3.3 bits
        return None
    magnitude = int(digits, 16 if as_hex else 10)
    if magnitude.bit_length() > bits_max:
        return None
    return -magnitude if sign else magnitude
