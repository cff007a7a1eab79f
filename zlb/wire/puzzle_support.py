"""Tells which searches need `Capability.PUZZLES`.

Older nodes refuse these searches, so they never misread one. But a job fails once several workers or its coordinator
have refused it, so it must not reach them.
"""

from collections.abc import Mapping
from functools import lru_cache

from zlb.core.errors import RemoteProtocolError
from zlb.wire import values

NEEDS_UPGRADE = "this puzzle needs zlb 0.8.0 or newer"

_OLDER_HASHES = ("sha256", "sha256d", "sha1", "md5", "sha512", "sha3_256", "keccak256", "blake2b", "hash160")
_ADDED_HASHES = tuple(f"blake2b-{bits}" for bits in (64, 128, 160, 224, 256, 384))


def is_extended_puzzle(kernel: str, params: Mapping[str, object]) -> bool:
    """Return whether a search needs the capability. Users' kernels and their parameters may have any name."""
    if kernel not in _OLDER_HASHES:
        return kernel in _ADDED_HASHES
    encoding = params.get("encoding")
    if isinstance(encoding, str) and encoding.startswith("mask:"):
        return True
    return "then" in params or "digests" in params or {"at_least", "match"} <= params.keys()


@lru_cache(maxsize=64)
def is_extended_job(kernel: str, packed: bytes) -> bool:
    """The same for packed parameters. Malformed ones need nothing: every release fails their job."""
    try:
        return is_extended_puzzle(kernel, values.unpack(packed))
    except RemoteProtocolError:
        return False
