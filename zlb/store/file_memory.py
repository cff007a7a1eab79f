"""Remembers facts about versions of files between runs, such as their digests, so that they need not be read again.

The store is a hash table of fixed size in one sparse file. Each record has its own checksum, so processes share it
without locks: a torn or displaced record is only forgotten. So is everything if the cache directory is unusable.
"""

import logging
import os
from hashlib import sha256

from zlb.drivers.system.directories import cache_directory
from zlb.drivers.system.raw_files import O_BINARY, pread, pwrite
from zlb.store.digests import DIGEST_SIZES
from zlb.store.signature_trust import SignatureTrust

TABLE_NAME = "file-digests-v1"
BUCKETS, RECORDS = 1 << 15, 8
"""A quarter of a million records, in 16 MiB."""
RECORD_BYTES = 64
"""A digest, and as much as fits of a hash of it together with its key."""
SIGNED_MARK = "lasting"
"""Sets these records apart from unmarked ones, which may have missed a write through a memory map."""


def recall_signed(signatures: object) -> bytes | None:
    """Return the digest of files with these paths and signatures."""
    return recall((SIGNED_MARK, signatures))


def remember_signed(signatures: object, digest: bytes, trust: SignatureTrust) -> None:
    """`trust` must have been established before the files were read."""
    if trust is SignatureTrust.LASTING:
        remember((SIGNED_MARK, signatures), digest)


def recall(key: object) -> bytes | None:
    name = _hash(key)
    try:
        with open(cache_directory() / TABLE_NAME, "rb", buffering=0) as table:
            records = _read_bucket(table.fileno(), name)
    except OSError:
        return None
    return next(filter(None, (_read_record(name, record) for record in records)), None)


def remember(key: object, digest: bytes = bytes(32)) -> None:
    """`key` is made of numbers, texts, tuples and lists."""
    name = _hash(key)
    try:
        table = os.open(cache_directory() / TABLE_NAME, os.O_RDWR | os.O_CREAT | O_BINARY, 0o600)
        try:
            records = _read_bucket(table, name)
            is_usable = [not any(record) or bool(_read_record(name, record)) for record in records]
            index = is_usable.index(True) if any(is_usable) else name[-1] % RECORDS
            pwrite(table, _to_record(name, digest), _locate(name) + index * RECORD_BYTES)
        finally:
            os.close(table)
    except OSError as error:
        logging.getLogger("zlb").debug("the digests of files are not remembered: %s", error)


def _hash(key: object) -> bytes:
    return sha256(ascii(key).encode()).digest()


def _to_record(name: bytes, digest: bytes) -> bytes:
    return (digest + sha256(name + digest).digest())[:RECORD_BYTES]


def _read_record(name: bytes, record: bytes) -> bytes:
    """Return its digest; empty if it belongs to another key."""
    if any(record):
        for size in DIGEST_SIZES:
            if record == _to_record(name, record[:size]):
                return record[:size]
    return b""


def _locate(name: bytes) -> int:
    return int.from_bytes(name[:4]) % BUCKETS * RECORDS * RECORD_BYTES


def _read_bucket(table: int, name: bytes) -> list[bytes]:
    bucket = pread(table, RECORDS * RECORD_BYTES, _locate(name))
    return [bucket[index * RECORD_BYTES : (index + 1) * RECORD_BYTES] for index in range(RECORDS)]
