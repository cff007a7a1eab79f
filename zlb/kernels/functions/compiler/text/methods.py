"""The functions and methods of text that compiled code has, each with its translation. See `intrinsics.py`."""

from __future__ import annotations

import binascii
import hashlib
import hmac
import struct
from collections.abc import Callable
from functools import partial
from typing import Any

import numpy as np

from zlb.kernels.functions.compiler import library as general
from zlb.kernels.functions.compiler.flow import Flow
from zlb.kernels.functions.compiler.routines import FUNCTIONS as HASHES
from zlb.kernels.functions.compiler.text import (
    binary,
    formats,
    hashing,
    letters,
    library,
    replacing,
    scans,
    strings,
    words,
)
from zlb.kernels.functions.compiler.text.scans import LOWER, UPPER
from zlb.kernels.functions.compiler.values import ANY_BYTE, NONE, Known, Letters, Value, make_int, make_text

SIZED = ("center", "expandtabs", "ljust", "rjust", "zfill")
"""Methods that are not folded with a large argument, since the result would be as large."""
CLASSES = ("isalnum", "isalpha", "isdigit", "isspace")


def _name_hash(flow: Flow, choice: Value, /) -> Value:
    given = choice.constant if isinstance(choice.type, Known) else strings.read_plain(choice)
    for name in HASHES:
        if given is getattr(hashlib, name) or (type(given) is str and given in (name, name.upper())):
            return make_text(name)
    return flow.give_up("this hash")


def _mask_key(flow: Flow, key: Value, byte: Value, /) -> Value:
    key = strings.open_text(flow, key, bytes)
    row = [words.compute(flow, "xor", word, byte.bounds.lo * words.EACH) for word in strings.read_row(key)]
    return strings.build(flow, bytes, strings.measure(flow, key), row, ANY_BYTE)


def _may_contain(flow: Flow, text: Value, wanted: Value, /) -> Value:
    shared = strings.open_text(flow, text).text.codes & strings.open_text(flow, wanted).text.codes
    return make_int(shared != 0, bool)


def _read_letters(flow: Flow, items: Value, /) -> Value:
    return Value(items.type.text, items.parts) if isinstance(items.type, Letters) else NONE


def _has_kind(kinds: tuple[type, ...], flow: Flow, value: Value, /) -> Value:
    return make_int(value.type.kind in kinds, bool)


FUNCTIONS: dict[Any, Callable[..., Any]] = {
    ascii: partial(formats.convert, "a"),
    bin: partial(formats.spell_with_prefix, "b"),
    bytes: library.make_bytes,
    chr: partial(scans.make_letter, str),
    format: formats.format_value,
    hex: partial(formats.spell_with_prefix, "x"),
    oct: partial(formats.spell_with_prefix, "o"),
    ord: scans.read_code,
    repr: partial(formats.convert, "r"),
    set: library.make_set,
    str: formats.make_string,
    binascii.hexlify: library.hexlify,
    binascii.unhexlify: library.unhexlify,
    hashlib.md5: library.new_md5,
    hashlib.new: library.new_hash,
    hashlib.sha1: library.new_sha1,
    hashlib.sha256: library.new_sha256,
    hashlib.sha512: library.new_sha512,
    hmac.compare_digest: library.compare_digests,
    hmac.digest: library.compute_hmac,
    hmac.new: library.new_hmac,
    struct.pack: binary.pack,
    struct.unpack: binary.unpack,
    general.sort_letters: letters.sort_letters,
    library.add_member: letters.add_member,
    library.compute_digest: hashing.compute_digest,
    library.fit_room: strings.fit_room,
    library.is_buffer: partial(_has_kind, (np.ndarray, np.memmap)),
    library.is_set: partial(_has_kind, (set, frozenset)),
    library.list_spaces: scans.list_spaces,
    library.make_byte: partial(scans.make_letter, bytes),
    library.make_empty_set: letters.make_empty_set,
    library.mask_key: _mask_key,
    library.may_contain: _may_contain,
    library.name_hash: _name_hash,
    library.open_set: letters.open_set,
    library.read_letters: _read_letters,
}
CONSUMERS = (library.join, library.make_bytes, library.make_set)
FOLDED = (chr, ord, struct.pack)
"""Python computes these for constants, which their translations may not cover."""
CLASS_METHODS: dict[tuple[type, str], Callable[..., Any]] = {
    (bytes, "fromhex"): binary.parse_hex,
    (int, "from_bytes"): binary.from_bytes,
}
_SHARED: dict[str, Callable[..., Any]] = {
    **{name: partial(scans.test_class, name) for name in CLASSES},
    "capitalize": library.capitalize,
    "count": scans.count,
    "endswith": partial(scans.has_affix, False),
    "find": partial(scans.find, True),
    "index": partial(scans.find_present, True),
    "islower": partial(scans.test_case, LOWER, UPPER),
    "isupper": partial(scans.test_case, UPPER, LOWER),
    "join": library.join,
    "ljust": partial(strings.pad, "<"),
    "lower": partial(scans.change_case, UPPER),
    "lstrip": library.strip_left,
    "removeprefix": library.remove_prefix,
    "removesuffix": library.remove_suffix,
    "replace": replacing.replace,
    "rfind": partial(scans.find, False),
    "rindex": partial(scans.find_present, False),
    "rjust": partial(strings.pad, ">"),
    "rstrip": library.strip_right,
    "split": library.split,
    "startswith": partial(scans.has_affix, True),
    "strip": library.strip,
    "swapcase": partial(scans.change_case, LOWER | UPPER),
    "upper": partial(scans.change_case, LOWER),
    "zfill": library.fill_with_zeros,
}
METHODS: dict[tuple[Any, str], Callable[..., Any]] = {
    **{(kind, name): translation for kind in (str, bytes) for name, translation in _SHARED.items()},
    **{(str, name): partial(scans.test_class, name) for name in ("isdecimal", "isnumeric")},
    **{(kind, "to_bytes"): binary.to_bytes for kind in (int, bool)},
    **{(kind, "isdisjoint"): library.is_disjoint for kind in (set, frozenset)},
    **{(kind, "issubset"): library.is_subset for kind in (set, frozenset)},
    **{(kind, "issuperset"): library.is_superset for kind in (set, frozenset)},
    (bytes, "decode"): binary.decode,
    (bytes, "hex"): binary.spell_hex,
    (str, "encode"): binary.encode,
    (str, "format"): formats.fill_template,
}
