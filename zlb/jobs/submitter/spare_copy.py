"""The submitter's backup of what it has sent to a keeper, from which `moving.py` gives the job to another one.

Names and messages call it a "spare copy". It has nothing to do with the spares of `workspace/moved_in/`.

Keepers are seldom lost, so it must cost a submission next to nothing. It is the folder `spare/` in the job's:

    plan-2, rows-2   as the keeper has them
    blob-N           hard links to the batches of small files that the store has anyway
    data             what was only in memory; the upload reads it from here, and so needs no temporary file of its own
    index            where each blob is; for a large file of the user's, only its paths and its digest

It is flushed once, because one power failure may stop this machine and destroy the keeper.
Each part has a digest, which is checked when it is used.
"""

import logging
import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import suppress
from io import FileIO
from pathlib import Path

from zlb.core.limits import JOB_PIECE_BYTES, READ_FILE_BYTES_MAX
from zlb.drivers.system.batched_flushes import sync_outputs
from zlb.drivers.system.fresh_status import fresh_stat
from zlb.drivers.system.raw_files import pread
from zlb.jobs.folder import JobFolder
from zlb.jobs.stored.blob_layout import JobFiles
from zlb.jobs.stored.file_names import PLANS, ROWS, SPARE
from zlb.jobs.stored.formats import BlobPlace, MapCodec, Record, StoredItem, StoredPlan, decode, encode
from zlb.store.blobs import Blob
from zlb.store.digests import BLAKE3, find_function, has_digest, hash_file
from zlb.workspace.inputs.file_blobs import FileBlob

DATA = "data"
INDEX = "index"

log = logging.getLogger("zlb")


class SpareBlob(Record):
    """One of the job's blob files."""

    size: int
    digest: bytes
    is_pin: bool
    is_pack: bool
    offset: int | None = None
    """Its position in `data`, if it is there."""
    paths: tuple[str, ...] = ()
    """The user's files that had this content. Without these and an offset, it is a link."""


class SpareIndex(Record):
    """What a backup has. It is written last."""

    project_root: str
    """As it was at the submission."""
    blobs: dict[str, SpareBlob]
    digests: dict[str, bytes]
    """Of the plan and the rows."""


class _DataPart(Blob):
    """A blob that is read from an open file."""

    def __init__(self, file: FileIO, offset: int, size: int) -> None:
        super().__init__(b"")
        self._data = None
        self.size = size
        self.is_streamed = True
        self._file = file
        self._offset = offset

    def read(self, offset: int, size: int) -> memoryview:
        return memoryview(pread(self._file.fileno(), min(size, self.size - offset), self._offset + offset))

    def view(self) -> memoryview:
        return self.read(0, self.size)


class SpareWriter:
    """The `JobFiles` that keep a backup of what they pass on to `upload`.

    A disk without room for it fails no submission: the job then cannot be moved, and a warning says so.
    """

    def __init__(self, folder: JobFolder, upload: JobFiles) -> None:
        self.read_sources = upload.read_sources
        self._folder = folder
        self._path = folder.path / SPARE
        self._upload = upload
        self._path.mkdir(0o700)
        self._data = FileIO(self._path / DATA, "w+")
        self._records = {name: (self._path / name).open("wb") for name in (PLANS[2], ROWS[2])}
        self._room = shutil.disk_usage(self._path).free // 2
        self._blobs: dict[str, SpareBlob] = {}
        self._user_files: dict[str, FileBlob] = {}
        """Later items may add places to them."""
        self._failure: OSError | None = None

    def close(self) -> None:
        """Call this after the upload, which reads `data`."""
        self._data.close()
        for file in self._records.values():
            with suppress(OSError):  # only after a failure is anything left to write
                file.close()
        if self._failure:
            self._folder.remove_spare()

    def append(self, name: str, data: bytes) -> None:
        self._upload.append(name, data)
        self._attempt(lambda: self._records[name].write(data))

    def add_blob(self, name: str, blob: Blob, digest: bytes = b"", is_pack: bool = False) -> None:
        self._attempt(lambda: self._keep(name, blob, digest, is_pack))
        kept = self._blobs.get(name)
        travels_by_name = bool(digest) and blob.size > JOB_PIECE_BYTES
        if kept and kept.offset is not None and not travels_by_name:
            blob = _DataPart(self._data, kept.offset, kept.size)
        self._upload.add_blob(name, blob, digest, is_pack)

    def finish(self, project_root: str) -> None:
        self._attempt(lambda: self._write_index(project_root))
        if self._failure:
            text = "%s cannot be moved if its keeper is lost, because %s has no room for a spare copy: %s"
            log.warning(text, self._folder.job, self._folder.state_dir, self._failure)

    def _attempt(self, step: Callable[[], object]) -> None:
        if self._failure:
            return
        try:
            step()
        except OSError as error:
            self._failure = error

    def _keep(self, name: str, blob: Blob, digest: bytes, is_pack: bool) -> None:
        kept = SpareBlob(blob.size, digest or blob.digest, bool(digest), is_pack)
        if isinstance(blob, FileBlob):
            self._user_files[name] = blob
        elif not self._link(name, blob):
            kept.offset = self._copy(blob)
        self._blobs[name] = kept

    def _link(self, name: str, blob: Blob) -> bool:
        if blob.path:
            with suppress(OSError):  # the store is on another file system
                os.link(blob.path, self._path / name)
                return True
        return False

    def _copy(self, blob: Blob) -> int:
        """Return its position in `data`."""
        start = self._data.seek(0, os.SEEK_END)
        if start + blob.size > self._room:
            raise OSError("it would take over half of the free space")
        for offset in range(0, blob.size, JOB_PIECE_BYTES):
            piece = blob.read(offset, JOB_PIECE_BYTES)
            while piece:
                piece = piece[self._data.write(piece) :]
        return start

    def _write_index(self, project_root: str) -> None:
        for name, blob in self._user_files.items():
            self._blobs[name].paths = tuple(map(os.path.abspath, blob.places))
        for file in self._records.values():
            file.close()
        digests = {name: hash_file(self._path / name, BLAKE3) for name in self._records}
        (self._path / INDEX).write_bytes(encode(SpareIndex(project_root, self._blobs, digests)))
        sync_outputs(os.fspath(self._path), os.listdir(self._path))


class SpareReader:
    """An open backup, of a job whose project is now at `project_root`. Its methods raise `OSError`."""

    def __init__(self, folder: JobFolder, project_root: str) -> None:
        self._path = folder.path / SPARE
        self._index = decode((self._path / INDEX).read_bytes(), SpareIndex)
        self.blobs = self._index.blobs
        self._project_root = project_root
        for name, digest in self._index.digests.items():
            if not has_digest(os.fspath(self._path / name), digest):
                raise self._explain_damage()
        self._data = FileIO(self._path / DATA)

    def close(self) -> None:
        self._data.close()

    def read_plan(self) -> StoredPlan:
        return MapCodec().decode_plan((self._path / PLANS[2]).read_bytes())

    def list_rows(self) -> Iterator[StoredItem]:
        with (self._path / ROWS[2]).open("rb") as file:
            yield from MapCodec().read_items(file)

    def list_paths(self, name: str) -> list[str]:
        """Return where the user's files with a blob's content should be now."""
        root = self._index.project_root
        paths = []
        for path in map(Path, self.blobs[name].paths):
            if root and path.is_relative_to(root):
                path = self._project_root / path.relative_to(root)
            paths.append(os.fspath(path))
        return paths

    def open_blob(self, name: str) -> Blob | None:
        """Return None if it was a large file of the user's, and that has changed or is gone."""
        kept = self.blobs[name]
        if kept.paths:
            found = (_open_if_equal(path, kept) for path in self.list_paths(name))
            return next(filter(None, found), None)
        blob: Blob | None
        if kept.offset is None:
            blob = _open_if_equal(os.fspath(self._path / name), kept)
        else:
            blob = _DataPart(self._data, kept.offset, kept.size)
        if blob is None or not _has_content(blob, kept):
            raise self._explain_damage()
        return blob

    def open_place(self, place: BlobPlace) -> Blob:
        """Return an input that is not a file of the user's, ready to be sent to peers."""
        blob = self.open_blob(place.file)
        if blob is None:
            raise self._explain_damage()
        if place.size <= READ_FILE_BYTES_MAX:
            blob = Blob(bytes(blob.read(place.offset, place.size)))
        if not self.blobs[place.file].is_pack:
            blob.cache_name = self.blobs[place.file].digest
        return blob

    def _explain_damage(self) -> OSError:
        return OSError(f"its spare copy {self._path} is damaged")


def _open_if_equal(path: str, kept: SpareBlob) -> FileBlob | None:
    if not os.path.isfile(path):
        return None
    blob = FileBlob(path, fresh_stat(path))
    return blob if _has_content(blob, kept) else None


def _has_content(blob: Blob, kept: SpareBlob) -> bool:
    return blob.size == kept.size and blob.find_digest(find_function(kept.digest)) == kept.digest
