"""Puts large results and output files into a job's folder, without copying them.

They arrive as the files of a `SplitContainer`, which the folder links. If another machine is to collect them, each is
also hashed and sealed, and so becomes a private pin of this machine's store. The submitter then fetches it by its
digest, as a peer fetches an input.

A *pin* is a hard link that keeps an entry from being evicted. A *seal* is a modification time that marks a file as
verified (`store/seals.py`).
"""

import os
import shutil
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from zlb.drivers.system.private_files import create_file
from zlb.drivers.system.writeback import note_written
from zlb.jobs.stored.formats import KeptPin
from zlb.store.blobs import Blob
from zlb.store.buffers import BUFFER_BYTES_MIN, name_separate
from zlb.store.digests import BLAKE3, hash_file
from zlb.store.seals import seal
from zlb.store.space import Space
from zlb.workspace.outputs.container import read_pieces
from zlb.workspace.outputs.split_container import SplitContainer


class KeptContainer(NamedTuple):
    """The files in which the folder has a container."""

    pins: list[KeptPin]
    embedded: bytes = b""
    """The first file instead, if it is small. It goes into the page, which saves its flush."""


class ResultFiles:
    """The writer of one job's results. `key` is that of a submitter on another machine, or else empty.

    Any thread may use it. Its methods raise `OSError`, and flush nothing.
    """

    def __init__(self, folder: Path, key: bytes) -> None:
        self._folder = folder
        self._key = key

    def add_container(self, name: str, container: Blob, may_embed: bool, may_split: bool) -> KeptContainer:
        """Its large parts get the names of `name_separate`. Earlier formats allow neither of the two."""
        first = container
        separate = []
        if may_split and isinstance(container, SplitContainer):
            assert container.first_file is not None
            first = container.first_file
            separate = list(container.separate.values())
        pins = [self._add_file(name_separate(name, index), path) for index, path in enumerate(separate)]
        size = container.size - sum(pin.size for pin in pins)
        if may_embed and size < BUFFER_BYTES_MIN:
            return KeptContainer(pins, bytes(first.read(0, size)))
        return KeptContainer([self.add_blob(name, first), *pins])

    def add_blob(self, name: str, blob: Blob) -> KeptPin:
        if blob.is_streamed and blob.path:
            return self._add_file(name, blob.path)
        self.write(name, blob)
        return self._pin(name, os.fspath(self._folder / name))

    def write(self, name: str, blob: Blob) -> None:
        """Create a file that is no pin."""
        path = self._folder / name
        try:
            with open(create_file(path, 0o600), "wb") as file:
                file.writelines(read_pieces(blob, slice(0, blob.size)))
        except OSError:
            path.unlink(missing_ok=True)
            raise

    def adopt(self, pin: KeptPin, fetched: str) -> None:
        """Give a file from the job's other copy its name and its entry in the store."""
        found = self._pin(pin.name, fetched)
        if found.size != pin.size or (pin.digest and found.digest != pin.digest):
            raise OSError(f"the result {pin.name} has arrived damaged")
        os.replace(fetched, self._folder / pin.name)

    def _add_file(self, name: str, source: str) -> KeptPin:
        target = self._folder / name
        try:
            os.chmod(source, 0o600)
            os.link(source, target)
        except OSError:  # the folder is on another file system than the store
            _copy_privately(source, target)
        note_written(os.fspath(target), 0, target.stat().st_size)
        return self._pin(name, source)

    def _pin(self, name: str, source: str) -> KeptPin:
        """`source` is the folder's file, or its original on the store's file system."""
        size = os.path.getsize(source)
        if not self._key or size < BUFFER_BYTES_MIN:
            return KeptPin(name, size)
        digest = hash_file(source, BLAKE3)
        with suppress(OSError):  # the collector then says so, and reads the folder's file
            seal(source, is_private=True)
            Space(self._key).add(source, digest)
        return KeptPin(name, size, digest)


def _copy_privately(source: str, target: Path) -> None:
    try:
        os.close(create_file(target, 0o600))
        shutil.copyfile(source, target)
    except OSError:
        target.unlink(missing_ok=True)
        raise
