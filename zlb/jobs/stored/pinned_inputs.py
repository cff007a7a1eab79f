"""The input files in a job's folder. Each is a private pin of the machine's store, and has its digest in its name.

A pin is a hard link, or a copy if the store is on another file system. So clearing the cache takes nothing from a job,
and the cache still has the file for the next job when this one has released it.
"""

import os
from collections.abc import Iterable
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Self

from zlb.drivers.system.batched_flushes import sync_outputs
from zlb.drivers.system.private_files import create_file
from zlb.drivers.system.whole_files import clone_file
from zlb.jobs.stored.file_names import PIN_FILE, name_pin
from zlb.store.digests import find_function, has_digest, hash_bytes, hash_file
from zlb.store.place import SPACE_LINK
from zlb.store.seals import is_sealed, seal
from zlb.store.space import Space
from zlb.workspace.directory.running_call import running
from zlb.workspace.inputs.file_blobs import FileBlob


class DamagedInput(OSError):
    """The error raised when a job's folder no longer has a file as it was submitted."""

    def __str__(self) -> str:
        return f"the keeper's copy of an input, {self.args[0]}, is damaged or missing: submit the job again"


class PinWriter:
    """Adds pins to the folder of a new job, whose submitter has this `key`. Its methods raise `OSError`.

    Each may be repeated. The pins are durable after the `with` block.
    """

    def __init__(self, folder: Path, key: bytes) -> None:
        self._folder = folder
        self._key = key
        self._added: list[str] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        sync_outputs(os.fspath(self._folder), map(os.path.basename, self._added))

    @cached_property
    def _space(self) -> Space | None:
        # A worker may have other variables than its peer, which therefore shows it the space.
        link = os.path.join(os.path.dirname(running.work_path), SPACE_LINK)
        directory = os.path.realpath(link) if running.work_path and os.path.islink(link) else ""
        with suppress(OSError):  # the job needs no cache, and the peer warns of a store that it cannot use
            return Space(self._key, directory=directory)
        return None

    def take_cached(self, name: str, digest: bytes, size: int) -> bool:
        """Return False if the store lacks the content."""
        path = self._clear(name, digest)
        if not (self._space and self._space.pin(digest, size, path, is_private=True)):
            return False
        self._added.append(path)
        return True

    def add(self, name: str, digest: bytes, data: bytes) -> None:
        _require_equal(hash_bytes(data, find_function(digest)), digest)
        self.add_verified(name, digest, [data])

    def add_verified(self, name: str, digest: bytes, pieces: Iterable[bytes | memoryview]) -> None:
        path = self._clear(name, digest)
        with open(create_file(Path(path), 0o600), "wb") as file:
            file.writelines(pieces)
        self._share(path, digest)

    def clone(self, name: str, digest: bytes, blob: FileBlob) -> bool:
        """Return False if the file system cannot share the blocks of the user's file, or if that has changed."""
        path = self._clear(name, digest)
        current = blob.find_current()
        if not (current and clone_file(current[0], path) and blob.find_current() == current):
            return False
        self._share(path, digest)
        return True

    def adopt(self, name: str, digest: bytes) -> None:
        """Make a pin of the file `name`, which was written in pieces."""
        path = self._locate(name, digest)
        with suppress(FileNotFoundError):  # this call is a repeat
            os.replace(self._folder / name, path)
        _require_equal(hash_file(path, find_function(digest)), digest)
        self._share(path, digest)

    def evict(self, pin: Path, digest: bytes) -> None:
        """Remove a pin's entry, unless that is an equal file of another holder's."""
        if self._space:
            entry = self._space.locate(digest)
            with suppress(FileNotFoundError):
                if os.path.samefile(pin, entry) or pin.stat().st_dev != os.stat(entry).st_dev:
                    os.unlink(entry)

    def _share(self, path: str, digest: bytes) -> None:
        seal(path, is_private=True)
        self._added.append(path)
        if self._space:
            with suppress(OSError):  # the store's disk is full, so the next job sends the file again
                self._space.add(path, digest)

    def _clear(self, name: str, digest: bytes) -> str:
        path = self._locate(name, digest)
        with suppress(FileNotFoundError):
            os.unlink(path)
        return path

    def _locate(self, name: str, digest: bytes) -> str:
        pin = name_pin(name, digest)
        if not PIN_FILE.fullmatch(pin):
            raise ValueError(f"{name!r} is not one of a job's files")
        return os.path.join(self._folder, pin)


def _require_equal(found: bytes, digest: bytes) -> None:
    if found != digest:
        raise OSError("an input file has arrived with another digest")


def list_pins(folder: Path) -> dict[str, bytes]:
    """Return the digests of a job's pins, by the names that its records use. Raise `OSError`."""
    with os.scandir(folder) as entries:
        matches = (PIN_FILE.fullmatch(entry.name) for entry in entries)
        return {match[1]: bytes.fromhex(match[2]) for match in matches if match}


def verify_pin(path: str, digest: bytes) -> int:
    """Raise `OSError` unless it is intact. Return how many bytes were hashed, which is 0 until the next reboot."""
    status = os.stat(path)
    if is_sealed(status):
        return 0
    if not has_digest(path, digest):
        raise DamagedInput(path)
    seal(path, is_private=True)
    return status.st_size
