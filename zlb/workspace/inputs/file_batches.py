"""Small files travel in batches: a blob for each would cost more than its data, and overflow the messages.

If a batch simply ended when it was full, one new file would shift all later ones, and peers would have none of them.
So a batch ends after a file whose name has a low hash, and an edit, a new file or a deletion changes only that batch.

A program may change a small file right after `submit`. So a batch is a copy, in this account's space of the store. Its
digest is remembered under its files' signatures, and a later snapshot pins it without reading them.
"""

import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from hashlib import blake2b
from pathlib import Path
from typing import NamedTuple
from weakref import WeakValueDictionary

from zlb.core import limits
from zlb.store import place, seals, upkeep
from zlb.store.blobs import Blob, create_file_blob, intern
from zlb.store.buffers import BUFFER_BYTES_MIN, Source
from zlb.store.digests import BLAKE3, SHA256, hash_bytes
from zlb.store.file_memory import recall, recall_signed, remember, remember_signed
from zlb.store.signature_trust import SignatureTrust, secure_signature
from zlb.store.space import Space
from zlb.store.versions import sign_file

ROW_BYTES = 1024
"""A file counts as at least this large, which bounds the files of a batch."""

FoundFile = tuple[str, str, os.stat_result]
"""The path on this machine, the name for calls, and the status."""

_batches: WeakValueDictionary[bytes, Blob] = WeakValueDictionary()
_by_signatures: WeakValueDictionary[object, Blob] = WeakValueDictionary()
"""The batches whose signatures only this program can trust."""


class InputBatch(NamedTuple):
    """The contents of some files, one after another."""

    names: list[str]
    sizes: list[int]
    blob: Blob
    trust: list[SignatureTrust]
    """For each file, how long its signature vouches for what was read."""

    def split(self) -> Iterator[memoryview]:
        data = self.blob.read(0, self.blob.size)
        offset = 0
        for size in self.sizes:
            yield data[offset : offset + size]
            offset += size

    def list_digests(self) -> list[bytes]:
        """Return each file's digest for a checkpoint. Those of a stored batch are an entry too. Raise `OSError`."""
        if not self.blob.is_streamed:
            return [hash_bytes(data, SHA256) for data in self.split()]
        key = "digests in a batch", self.blob.digest.hex(), self.sizes
        width = limits.DIGEST_BYTES
        known = recall(key)
        joined = Space().read(known, width * len(self.sizes)) if known else None
        if joined is None:
            joined = b"".join(hash_bytes(data, SHA256) for data in self.split())
            with suppress(OSError):  # then they are computed again next time
                remember(key, Space().add_bytes(joined))
        return [joined[start : start + width] for start in range(0, len(joined), width)]


class _StoredBatch(Blob):
    """A batch in the store. Its seal is an old time, so a cleaner of old files may remove it while it is needed."""

    files: Sequence[FoundFile] = ()
    """What it was made from, if that is known."""

    def read(self, offset: int, size: int) -> memoryview:
        self._restore()
        return super().read(offset, size)

    def to_source(self) -> Source:
        self._restore()
        return super().to_source()

    def _restore(self) -> None:
        if not self.files or os.path.exists(self.path):
            return
        data = b"".join(_read(self.files)[0])
        if hash_bytes(data, BLAKE3) != self.cache_name:
            raise OSError(
                "a cleaner of old files has removed the copy of some inputs, which have changed since"
            )
        draft = Path(f"{self.path}.{os.urandom(4).hex()}")
        draft.write_bytes(data)
        draft.replace(self.path)


def make_batches(files: Sequence[FoundFile]) -> list[InputBatch]:
    """Return the contents that these small files have now. Raise `OSError`."""
    if not files:
        return []
    if _add_sizes(files) <= limits.FILE_BATCH_BYTES:
        return [_read_into_memory(files)]
    batches = []
    for some in cut_batches(files):
        batches.append(_make_batch(some))
        if isinstance(blob := batches[-1].blob, _StoredBatch):
            blob.files = some
    upkeep.trim_if_due()
    return batches


def cut_batches(files: Sequence[FoundFile]) -> Iterator[Sequence[FoundFile]]:
    """A file ends its batch with a probability in proportion to its size."""
    start = size = 0
    for end, (_, name, status) in enumerate(files, 1):
        weight = max(status.st_size, ROW_BYTES)
        size += weight
        draw = int.from_bytes(blake2b(os.fsencode(name), digest_size=4).digest()) % limits.FILE_BATCH_BYTES
        if draw < weight or size >= 2 * limits.FILE_BATCH_BYTES or end == len(files):
            yield files[start:end]
            start = end
            size = 0


def store_batch(data: bytes) -> Blob:
    """Return a blob that holds the data in the store, as a directory may not fit the memory. Raise `OSError`."""
    digest = hash_bytes(data, BLAKE3)
    if blob := _pin(digest, len(data)):
        return blob
    blob = create_file_blob(len(data), digest, _StoredBatch)
    try:
        upkeep.make_room(len(data))
        blob.write(0, memoryview(data))
        seals.seal(blob.path)
        Space().add(blob.path, digest)
    except OSError as error:
        raise OSError(
            f"the files to send cannot be stored ({error.strerror}): {place.explain_full()}"
        ) from error
    _batches[digest] = blob
    return blob


def is_stored_batch(blob: Blob) -> bool:
    return isinstance(blob, _StoredBatch)


def _make_batch(files: Sequence[FoundFile]) -> InputBatch:
    size = _add_sizes(files)
    if size < BUFFER_BYTES_MIN:
        return _read_into_memory(files)
    names = [name for _, name, _ in files]
    sizes = [status.st_size for *_, status in files]
    signatures = tuple((path, sign_file(status)) for path, _, status in files)
    if (digest := recall_signed(signatures)) and (blob := _pin(digest, size)):
        return InputBatch(names, sizes, blob, [SignatureTrust.LASTING] * len(files))
    if blob := _by_signatures.get(signatures):
        return InputBatch(names, sizes, blob, [SignatureTrust.THIS_PROGRAM] * len(files))
    contents, trust = _read(files)
    blob = store_batch(b"".join(contents))
    remember_signed(signatures, blob.digest, min(trust))
    if min(trust) is SignatureTrust.THIS_PROGRAM:
        _by_signatures[signatures] = blob
    return InputBatch(names, list(map(len, contents)), blob, trust)


def _pin(digest: bytes, size: int) -> Blob | None:
    if (blob := _batches.get(digest)) is None:
        blob = create_file_blob(size, digest, _StoredBatch)
        if not Space().pin(digest, size, blob.path):
            return None
        _batches[digest] = blob
    return blob


def _read_into_memory(files: Sequence[FoundFile]) -> InputBatch:
    contents, trust = _read(files)
    names = [name for _, name, _ in files]
    return InputBatch(names, list(map(len, contents)), intern(b"".join(contents)), trust)


def _read(files: Sequence[FoundFile]) -> tuple[list[bytes], list[SignatureTrust]]:
    """Return the contents of each file, and the trust in the signature with which it was found."""
    contents = []
    trust = []
    for path, _, status in files:
        with open(path, "rb", buffering=0) as file:
            secured = secure_signature(file.fileno(), status)
            data = file.read()
            is_as_found = (
                sign_file(os.fstat(file.fileno())) == sign_file(status) and len(data) == status.st_size
            )
        contents.append(data)
        trust.append(secured if is_as_found else SignatureTrust.UNSETTLED)
    return contents, trust


def _add_sizes(files: Sequence[FoundFile]) -> int:
    return sum(status.st_size for *_, status in files)


if hasattr(os, "register_at_fork"):  # the pins belong to the parent
    os.register_at_fork(after_in_child=_batches.clear)
    os.register_at_fork(after_in_child=_by_signatures.clear)
