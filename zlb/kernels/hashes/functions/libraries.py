"""Finds other people's implementations of the hashes, for all hashing that is not compiled.

hashlib has Keccak-256 only from OpenSSL 3.2 on, and RIPEMD-160 only with some builds. PyCryptodome has both, but is
installed only where it has a wheel. Without either, callers use `HashFunction.digest`.
"""

import hashlib
import logging
from collections.abc import Callable
from functools import cache, partial
from typing import Any

from zlb.kernels.hashes.functions.registry import FUNCTIONS, SHORT_BLAKE2B

OPENSSL_NAMES = {"keccak256": "keccak-256"}

Constructor = Callable[[bytes], Any]
"""Takes a message, and returns an object with the method `digest`."""


@cache
def find_in_hashlib(name: str) -> Constructor | None:
    if name in SHORT_BLAKE2B:
        return partial(hashlib.blake2b, digest_size=FUNCTIONS[name].digest_bits // 8)
    if hasattr(hashlib, name):
        return getattr(hashlib, name)
    new = partial(hashlib.new, OPENSSL_NAMES.get(name, name))
    try:
        new()
    except ValueError:
        return None
    return new


@cache
def find_in_cryptodome(name: str) -> Constructor | None:
    """The import is slow, and a hash takes ten times as long as in hashlib. Its Keccak has no `copy`."""
    try:
        if name == "keccak256":
            from Cryptodome.Hash import keccak

            return lambda message: keccak.new(data=message, digest_bits=256)
        if name == "ripemd160":
            from Cryptodome.Hash import RIPEMD160

            return RIPEMD160.new
    except (ImportError, OSError) as error:  # the latter if its compiled part cannot be loaded
        logging.getLogger(__name__).warning(
            "hits of %s are confirmed in pure Python, which is slow: install pycryptodomex (%s)", name, error
        )
    return None
