"""The digests of files and blobs. Workers import this too, so each hash is loaded only when it is needed.

Contents are named by BLAKE3, which is several times as fast as SHA-256, and 17 times on a CPU without SHA instructions.
SHA-256 remains wherever a digest belongs to an earlier format: in checkpoints, in a worker's list of changes and names
of spooled output, and in job folders before format 4.

A digest says by its length which function has made it. So whoever checks one needs no setting, and one store holds
entries of both kinds.

| Function | Digest                                       |
|----------|----------------------------------------------|
| BLAKE3   | 33 bytes: its multihash code, then the hash  |
| SHA-256  | 32 bytes                                     |

Checkpoints could not be converted, because their keys are digests of files that may be gone.
"""

import io
import os
import sys
from collections.abc import Iterable, Iterator, Sequence
from enum import StrEnum
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from _hashlib import HASH

BLAKE3_CODE = b"\x1e"
SHA256_BYTES = 32
DIGEST_SIZES = SHA256_BYTES, len(BLAKE3_CODE) + 32
READ_BYTES = 256 * 1024
"""A piece of this size stays in the CPU's cache between reading and hashing."""


class DigestFunction(StrEnum):
    """A function that makes digests. The values occur in the names of files."""

    BLAKE3 = "blake3"
    SHA256 = "sha256"


BLAKE3 = DigestFunction.BLAKE3
SHA256 = DigestFunction.SHA256


class ZlbInstallation:
    """Where zlb's dependencies are, for a worker whose own Python lacks the package blake3. Only workers set it."""

    python = ""
    search_path: Sequence[str] = ()


installation = ZlbInstallation()


class Hasher:
    """The digest of data that comes in pieces. Other threads run while it hashes."""

    def __init__(self, function: DigestFunction) -> None:
        if function is BLAKE3:
            from blake3 import blake3

            self._code = BLAKE3_CODE
            self._hash: blake3 | HASH = blake3()
        else:
            from hashlib import sha256

            self._code = b""
            self._hash = sha256()

    def update(self, data: bytes | memoryview) -> None:
        self._hash.update(data)

    def finish(self) -> bytes:
        return self._code + self._hash.digest()


def find_function(digest: bytes) -> DigestFunction:
    return SHA256 if len(digest) == SHA256_BYTES else BLAKE3


def mark_pin(digest: bytes) -> str:
    """Return the end of the name of a run's pin, by which a worker can verify it."""
    return f"-{find_function(digest)}-{digest.hex()}"


def read_digest(pin: str) -> bytes:
    """Return the digest that `mark_pin` has put in a file's name; empty for another file."""
    start, _, text = os.path.basename(pin).rpartition("-")
    return bytes.fromhex(text) if start.endswith(("-blake3", "-sha256")) else b""


def hash_pieces(pieces: Iterable[bytes | memoryview], function: DigestFunction) -> bytes:
    hasher = Hasher(function)
    for piece in pieces:
        hasher.update(piece)
    return hasher.finish()


def hash_bytes(data: bytes | memoryview, function: DigestFunction) -> bytes:
    return hash_pieces([data], function)


def hash_file(path: str | os.PathLike[str], function: DigestFunction, size: int = sys.maxsize) -> bytes:
    """Return the digest of a file, or of its first `size` bytes. Raise `OSError`."""
    try:
        with open(path, "rb", buffering=0) as file:
            return hash_pieces(read_through(file, size), function)
    except ImportError:
        if not installation.python:
            raise
    return _hash_in_zlb_python(path, size)


def has_digest(path: str | os.PathLike[str], digest: bytes, size: int = sys.maxsize) -> bool:
    """Return whether a file, or its first `size` bytes, has this digest. Raise `OSError`."""
    return hash_file(path, find_function(digest), size) == digest


def read_through(file: io.RawIOBase | io.BufferedIOBase, size: int = sys.maxsize) -> Iterator[memoryview]:
    """Yield the next `size` bytes, or all that are left. Each piece overwrites the one before it."""
    buffer = memoryview(bytearray(min(size, READ_BYTES)))
    while size and (count := file.readinto(buffer[:size])):
        size -= count
        yield buffer[:count]


def _hash_in_zlb_python(path: str | os.PathLike[str], size: int) -> bytes:
    """This is rare: a worker hashes an input only if an item may have written to it."""
    import subprocess

    program = (
        f"import sys; sys.path[:] = {list(installation.search_path)!a}; from zlb.store.digests import *; "
        f"print(hash_pieces(read_through(sys.stdin.buffer, {size}), BLAKE3).hex())"
    )
    with open(path, "rb") as file:
        command = installation.python, "-I", "-c", program
        ended = subprocess.run(command, stdin=file, capture_output=True, check=False)
    if ended.returncode:
        raise OSError(f"{path} cannot be hashed: {ended.stderr.decode(errors='replace')[-200:]}")
    return bytes.fromhex(ended.stdout.decode())
