"""Brings the files that a keeper's deliveries name into the submitter's copy of the job's folder.

| The keeper                                          | Route                                                    |
|-----------------------------------------------------|----------------------------------------------------------|
| is this machine                                     | a hard link                                              |
| has the file in its store                           | `result_fetches.py`, which resumes after an interruption |
| has a folder before format 4, or a wiped store      | `keeper_disk.read_pieces`, from the start                |
"""

import os
import shutil
import sys
from collections import deque
from collections.abc import Iterator, Sequence
from concurrent.futures import Future
from contextlib import closing, contextmanager
from pathlib import Path

from zlb.core.limits import FILE_SEGMENTS_MAX, FILE_WINDOW_BYTES_MAX
from zlb.drivers.system.durable_files import sync_file, sync_folder
from zlb.jobs.stored.file_names import RESULT_PREFIX
from zlb.jobs.stored.formats import KeptPin, KeptResults
from zlb.jobs.submitter.keeper_link import KeeperDiskError, KeeperLink, LocalCalls
from zlb.store.blobs import Blob
from zlb.store.buffers import name_separate
from zlb.store.digests import has_digest
from zlb.store.incoming import PARTIAL_SUFFIX, IncomingFile
from zlb.store.space import remove_file
from zlb.workspace.outputs.split_container import SplitContainer, open_split, read_table
from zlb.workspace.undo.arrivals import ArrivalRoom, fits_beside_reserve
from zlb.workspace.warned import warn_once


def list_kept_files(kept: KeptResults) -> list[KeptPin]:
    """Return the files that a delivery has on the keeper. Before format 4, it has only their names."""
    if kept.pins:
        return kept.pins
    names = kept.results_file, "" if kept.embedded else kept.files
    return [KeptPin(name) for name in names if name]


class Download:
    """The files of some deliveries, which are taken in that order. Later ones travel while one is delivered.

    Methods raise `OSError` or `ZlbError`. Only the collecting thread uses it, and must `close` it.
    """

    def __init__(
        self,
        link: KeeperLink,
        folder: Path,
        deliveries: Sequence[KeptResults],
        room: ArrivalRoom | None = None,
    ) -> None:
        self._room = room
        self._link = link
        self._folder = folder
        files = [file for kept in deliveries for file in list_kept_files(kept)]
        self._unasked = deque(file for file in files if file.digest)
        self._fetching: dict[str, tuple[IncomingFile, Future[None]]] = {}
        self._read_next = link.read_files([file.name for file in files if not file.digest])

    def close(self) -> None:
        for _, future in self._fetching.values():
            future.cancel()

    def take(self, kept: KeptResults) -> None:
        """Wait for the files of the next delivery."""
        for file in list_kept_files(kept):
            if isinstance(self._link.calls, LocalCalls):
                self._take_local(file)
            elif file.digest:
                self._fetch(file)
            else:
                is_container = file.name == kept.files and not kept.pins
                _write_pieces(self._locate(file.name), next(self._read_next), is_container)

    def keep_results(self, kept: KeptResults) -> str:
        """Make the file of a delivery's values durable, and return its name here."""
        path = self._locate(kept.results_file)
        _flush(path, self._folder)
        return os.path.basename(path)

    @contextmanager
    def open_container(self, kept: KeptResults) -> Iterator[Blob | None]:
        """Yield a delivery's output files, if it has any, and then remove what is left of them."""
        if not kept.files:
            yield None
            return
        is_split = any(file.name == name_separate(kept.files, 0) for file in kept.pins)
        if kept.embedded and not is_split:
            yield Blob(kept.embedded)
            return
        path = self._locate(kept.files)
        if kept.embedded:
            _write_pieces(path, iter([kept.embedded]))
        container = open_split(path)
        try:
            yield container
        finally:
            for part in container.paths:
                remove_file(part)

    def list_digests(self, kept: KeptResults) -> dict[tuple[int, int], bytes]:
        """Return the digests of the fetched files by device and inode, which they keep when they are renamed."""
        statuses = {file.digest: os.stat(self._locate(file.name)) for file in kept.pins if file.digest}
        return {(status.st_dev, status.st_ino): digest for digest, status in statuses.items()}

    def _locate(self, name: str) -> str:
        return _locate_fetched(self._folder, name)

    def _take_local(self, file: KeptPin) -> None:
        """The second link makes the delivery copy it: the keeper needs its own until that delivery is committed."""
        source = self._link.folder / file.name
        path = self._locate(file.name)
        remove_file(path)
        try:
            os.link(source, path)
        except OSError:  # a file system without links
            shutil.copy(source, path)

    # -- from the keeper's store

    def _fetch(self, file: KeptPin) -> None:
        from zlb.calls.runners.fetched_files import NotInStore

        self._ask_ahead()
        incoming, future = self._fetching[file.name]
        self._link.wait_for(future)
        try:
            future.result()
        except NotInStore:
            del self._fetching[file.name]
            self._read_from_folder(file)
            return
        del self._fetching[file.name]
        if not incoming.finish(trusts_source=True):  # a power failure has damaged its beginning
            self._ask(file)
            self._fetch(file)

    def _ask_ahead(self) -> None:
        """Keep the link busy. What has arrived early takes room on the disk, so there is a bound."""
        while self._unasked and len(self._fetching) < FILE_SEGMENTS_MAX:
            later = list(self._fetching.values())[1:]
            if sum(incoming.size for incoming, _ in later) >= FILE_WINDOW_BYTES_MAX:
                return
            needed = self._count_awaited_bytes() + self._unasked[0].size
            if self._fetching and not fits_beside_reserve(self._folder, needed):
                return
            self._ask(self._unasked.popleft())

    def _count_awaited_bytes(self) -> int:
        return sum(incoming.size - incoming.received for incoming, _ in self._fetching.values())

    def _ask(self, file: KeptPin) -> None:
        assert not isinstance(self._link.calls, LocalCalls)
        path = self._locate(file.name)
        remove_file(path)
        incoming = IncomingFile(file.digest, file.size, path, path + PARTIAL_SUFFIX)
        if self._room:
            remaining = self._count_awaited_bytes() + incoming.size - incoming.received
            self._room.make(self._folder, remaining, remaining)
        self._fetching[file.name] = incoming, self._link.calls.fetch(incoming)

    def _read_from_folder(self, file: KeptPin) -> None:
        text = "some results are no longer in the keeper's store, so their download cannot resume if it is interrupted"
        warn_once("results outside the store", text)
        path = self._locate(file.name)
        remove_file(path + PARTIAL_SUFFIX)
        _write_pieces(path, next(self._link.read_files([file.name])))
        if not has_digest(path, file.digest):
            raise KeeperDiskError(
                f"the keeper's copy of a result, {file.name}, is damaged: submit the job again"
            )


def _locate_fetched(folder: Path, name: str) -> str:
    return os.path.join(folder, f"collected-{os.path.basename(name)}")


def remove_fetched_results(folder: Path) -> None:
    """Delete what unfinished calls of `fetch_files` have left."""
    for path in folder.glob(f"collected-{RESULT_PREFIX}*"):
        path.unlink(missing_ok=True)


def fetch_files(link: KeeperLink, folder: Path, files: list[KeptPin]) -> dict[str, str]:
    """Copy files as they are, for a standby. Return the path of each by its name. Nothing is flushed."""
    together = KeptResults([], pins=files)
    with closing(Download(link, folder, [together])) as download:
        download.take(together)
    return {file.name: _locate_fetched(folder, file.name) for file in files}


def copy_file(link: KeeperLink, name: str, folder: Path) -> Path:
    """Return a durable copy of a file that is no result."""
    path = folder / f"collected-{name}"
    _write_pieces(os.fspath(path), next(link.read_files([name])))
    _flush(os.fspath(path), folder)
    return path


def _write_pieces(path: str, pieces: Iterator[bytes], is_container: bool = False) -> None:
    """A container is split on the way, so that its large files can be renamed into place."""
    data = memoryview(next(pieces))
    remove_file(path)
    if is_container:  # an earlier try may have split it, and this one may not
        remove_file(name_separate(path, 0))
    Path(path).touch(0o600)
    copy = SplitContainer(path, sys.maxsize, read_table(data) if is_container else [])
    copy.write(0, data)
    offset = len(data)
    for piece in pieces:
        copy.write(offset, memoryview(piece))
        offset += len(piece)


def _flush(path: str, folder: Path) -> None:
    with open(path, "r+b") as file:
        sync_file(file.fileno())
    sync_folder(folder)
