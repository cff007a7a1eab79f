"""Base64, base32 and UTF-16, in the Python that the compiler translates. zlb never calls these functions.

An intrinsic of `codings.py` translates each that has no body. A function that Python builds on another one calls that
by its name, so that a program's substitute is noticed.
"""

import base64
import binascii
import sys
from typing import Any

from zlb.kernels.functions.compiler.library import unsupported
from zlb.kernels.functions.compiler.registry import translates
from zlb.kernels.functions.compiler.text.library import read_bytearray

CAPITALS = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ"
BASE32, BASE64 = CAPITALS + b"234567", CAPITALS + CAPITALS.lower() + b"0123456789+/"
"""The alphabets of RFC 4648."""
VALUES = bytes(range(64))
IS_BIG = sys.byteorder == "big"


def regroup(data: Any, old: Any, new: Any) -> Any:
    """Read the low `old` bits of each byte, the highest first. Return `new` of them in each byte, filled with zeros."""


def substitute(data: Any, old: Any, new: Any) -> Any:
    """Return `data.translate(bytes.maketrans(old, new))`. Both are constants, and `old` has distinct bytes of ASCII."""


def spread(data: Any) -> Any:
    """Return each byte, followed by a zero."""


# Base64 and base32


@translates("binascii.b2a_base64")
def spell_base64(data: Any, /, *, newline: Any = True) -> Any:
    if type(newline) is not bool:
        unsupported("b2a_base64() with this `newline`")
    whole = b"" + read_bytearray(data)
    letters = substitute(regroup(whole, 8, 6), VALUES, BASE64)
    padded = letters.ljust((len(whole) + 2) // 3 * 4, b"=")
    return padded + b"\n" if newline else padded


@translates("base64.b64encode")
def encode_base64(s: Any, altchars: Any = None) -> Any:
    letters = binascii.b2a_base64(s, newline=False)
    return letters if altchars is None else substitute(letters, b"+/", altchars)


@translates("base64.standard_b64encode")
def encode_standard(s: Any) -> Any:
    return base64.b64encode(s)


@translates("base64.urlsafe_b64encode")
def encode_for_urls(s: Any) -> Any:
    return base64.b64encode(s, b"-_")


@translates("base64.b32encode")
def encode_base32(s: Any) -> Any:
    whole = b"" + read_bytearray(s)
    letters = substitute(regroup(whole, 8, 5), VALUES[:32], BASE32)
    return letters.ljust((len(whole) + 4) // 5 * 8, b"=")


@translates("base64.b16encode")
def encode_base16(s: Any) -> Any:
    return binascii.hexlify(s).upper()


@translates("binascii.a2b_base64")
def parse_base64(data: Any, /) -> Any:
    """Python has rules for other characters and for wrong padding, which differ between its versions."""
    text = read_ascii(data)
    letters = text[: len(text) - text.endswith(b"=") - text.endswith(b"==")]
    if len(text) % 4 or not (substitute(letters, b"+/", b"AA") + b"A").isalnum():
        unsupported("base64 with other characters or wrong padding")
    return regroup(substitute(letters, BASE64, VALUES), 6, 8)[: len(letters) * 3 // 4]


@translates("base64.b64decode")
def decode_base64(s: Any) -> Any:
    return binascii.a2b_base64(s)


@translates("base64.standard_b64decode")
def decode_standard(s: Any) -> Any:
    return base64.b64decode(s)


@translates("base64.urlsafe_b64decode")
def decode_from_urls(s: Any) -> Any:
    return base64.b64decode(substitute(read_ascii(s), b"-_+/", b"+/!!"))


def read_ascii(text: Any) -> Any:
    return text.encode("ascii") if type(text) is str else b"" + read_bytearray(text)


# UTF-16


def encode_utf16(text: Any, is_big: Any) -> Any:
    """Return the units of characters below 256, without a byte order mark."""
    units = spread(text.encode("latin-1"))
    return (b"\0" + units)[:-1] if is_big else units


def decode_utf16(data: Any, is_big: Any) -> Any:
    low, high = (data[1::2], data[::2]) if is_big else (data[::2], data[1::2])
    if high != bytes(len(low)):
        unsupported("UTF-16 beyond 255")
    return low.decode("latin-1")


def decode_marked_utf16(data: Any, mark: Any) -> Any:
    """The other byte order's mark is beyond 255."""
    return decode_utf16(data.removeprefix(mark), IS_BIG)
