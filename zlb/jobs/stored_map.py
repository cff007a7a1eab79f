"""A map as files, so that another process can run it: the pickles and blobs that its batches would have been made of.

    plan      the function, the program and the options
    rows      a record for each item that has to run, which the runner reads in order
    blobs     the small blobs, one after another
    blob-N    a large one

`plan` and `rows` are pickles of built-in values and of the tuples here. A blob is written once, however many items
use it, and they refer to its place. Neither side holds more than a few items in memory.
"""

from __future__ import annotations

import os
import pickle
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary, WeakValueDictionary

from msgspec.structs import asdict

from zlb.calls.input_files import CallFiles
from zlb.calls.map.input_reader import PackedRow, Row
from zlb.calls.packing.blobs import Blob, RecentBlobs
from zlb.calls.packing.call_batch import Program
from zlb.calls.packing.file_blobs import FileBlob, open_file_blob, spool_bundle
from zlb.calls.packing.pickled_calls import PackedArguments, PackedFunction
from zlb.calls.worker.buffers import open_source
from zlb.core.limits import JOB_PIECE_BYTES, READ_FILE_BYTES_MAX
from zlb.wire.call_messages import RunSetup

PLAN, ROWS, SMALL_BLOBS = "plan", "rows", "blobs"
_SETUP_BLOBS = "modules", "initializer", "files"

Append = Callable[[str, bytes], None]
"""Adds data to the end of the file with that name."""


class BlobPlace(NamedTuple):
    file: str
    offset: int
    size: int
    kind: str
    """What it was in the submitter, which decides how it is held and sent: a "file", a "bundle" of small files, an
    object from "put", or other "data"."""


class StoredItem(NamedTuple):
    number: int
    text: str
    """For the journal."""
    plain: tuple[Any, ...] | None
    """Its arguments, if they are small built-in values. Otherwise the next three have their pickle."""
    head: Sequence[BlobPlace] = ()
    tail: bytes = b""
    buffers: Sequence[BlobPlace] = ()
    files: Sequence[BlobPlace] = ()
    outputs: tuple[str, ...] = ()


class StoredPlan(NamedTuple):
    name: str
    function_key: int
    function: Sequence[BlobPlace]
    setup: dict[str, Any]
    """The fields of `RunSetup`, with places for the ids of blobs."""
    needs: str
    options: dict[str, Any]
    """The fields of `Options` that are plain values."""
    rules: RunRules


class RunRules(NamedTuple):
    """What else the runner needs to know of the submitter's grid and map."""

    endpoints: tuple[str, ...] | None = None
    """None stands for the keeper's grid, and an empty tuple for the keeper's own cores."""
    workers_max: int | None = None
    uses_volunteers: bool = False
    banned: tuple[str, ...] = ()
    copies: int = 1
    spot_share: float = 0.0
    chunksize: int = 1
    halt: tuple[Any, ...] | None = None
    """The fields of a `HaltRule`."""


class MapWriter:
    def __init__(self, append: Append) -> None:
        self._append = append
        self._places: WeakKeyDictionary[Blob, BlobPlace] = WeakKeyDictionary()
        self._recent = RecentBlobs()
        """Keeps equal data of consecutive items the same blob."""
        self._small_bytes = self._large_count = 0
        append(ROWS, b"")

    def add_plain(self, number: int, text: str, row: tuple[Any, ...]) -> None:
        self._append(ROWS, pickle.dumps(tuple(StoredItem(number, text, row)), 5))

    def add_packed(
        self,
        number: int,
        text: str,
        arguments: PackedArguments,
        files: Sequence[Blob],
        outputs: tuple[str, ...],
    ) -> None:
        """Raise `OSError` if one of the user's files has changed meanwhile."""
        head, buffers = self._add_blobs(arguments.head), self._add_blobs(arguments.buffers)
        row = StoredItem(number, text, None, head, arguments.tail, buffers, self._add_blobs(files), outputs)
        self._append(ROWS, pickle.dumps(tuple(row), 5))

    def finish(
        self, name: str, function: PackedFunction, program: Program, options: dict[str, Any], rules: RunRules
    ) -> None:
        setup = asdict(program.setup)
        setup["settings"] = self._add_blobs([program.blobs[program.setup.settings]])
        for field in _SETUP_BLOBS:
            setup[field] = self._add_blobs([program.blobs[number] for number in setup[field]])
        code = self._add_blobs(function.blobs)
        self._append(
            PLAN, pickle.dumps(StoredPlan(name, function.key, code, setup, program.needs, options, rules), 5)
        )

    def _add_blobs(self, blobs: Sequence[Blob]) -> list[BlobPlace]:
        if not blobs:  # the usual case for each part of a small item
            return []
        self._recent.keep_files(blobs)
        for blob in blobs:
            if blob not in self._places:
                self._places[blob] = self._write_blob(blob)
        return [self._places[blob] for blob in blobs]

    def _write_blob(self, blob: Blob) -> BlobPlace:
        is_file = isinstance(blob, FileBlob)
        kind = "file" if is_file else "bundle" if blob.is_streamed else "put" if blob.is_lent else "data"
        if is_file or blob.size > READ_FILE_BYTES_MAX:
            self._large_count += 1
            place = BlobPlace(f"blob-{self._large_count}", 0, blob.size, kind)
        else:
            place = BlobPlace(SMALL_BLOBS, self._small_bytes, blob.size, kind)
            self._small_bytes += blob.size
        for offset in range(0, max(blob.size, 1), JOB_PIECE_BYTES):
            self._append(place.file, bytes(blob.read(offset, min(JOB_PIECE_BYTES, blob.size - offset))))
            if isinstance(blob, FileBlob) and blob.is_damaged:
                raise OSError(f"{blob.original} has changed while it was being sent")
        return place


class PackedFiles(CallFiles):
    """The files of a call as the submitter has packed them, for its own directory."""

    packed: tuple[Blob, ...] = ()

    def pack(self, directory: str, keeps_failed: bool = False) -> tuple[Blob, ...]:
        return self.packed

    @property
    def blobs(self) -> list[Blob]:
        return list(self.packed)


class MapReader:
    """Raises `OSError`."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self.plan: StoredPlan = pickle.loads((folder / PLAN).read_bytes())
        self._blobs: WeakValueDictionary[BlobPlace, Blob] = WeakValueDictionary()
        self._lent: list[Blob] = []
        """Objects from `put` stay on the peers for the whole run."""

    def read_function(self) -> PackedFunction:
        return PackedFunction(self.plan.function_key, self._open_blobs(self.plan.function))

    def read_program(self) -> Program:
        fields = dict(self.plan.setup)
        blobs: dict[int, Blob] = {}
        for field in ("settings", *_SETUP_BLOBS):
            opened = self._open_blobs(fields[field])
            fields[field] = tuple(blob.id for blob in opened)
            blobs.update(zip(fields[field], opened, strict=True))
        (fields["settings"],) = fields["settings"]
        return Program(RunSetup(**fields), blobs, self.plan.needs)

    def list_rows(self) -> Iterator[StoredItem]:
        with (self._folder / ROWS).open("rb") as file:
            while file.peek(1):
                yield StoredItem(*pickle.load(file))

    def open_row(self, stored: StoredItem) -> Row:
        if stored.plain is not None:
            return stored.plain
        files = None
        if stored.files:
            files = PackedFiles((), stored.outputs)
            files.packed = self._open_blobs(stored.files)
        arguments = PackedArguments(
            self._open_blobs(stored.head), stored.tail, self._open_blobs(stored.buffers)
        )
        return PackedRow.restore(arguments, files)

    def _open_blobs(self, places: Iterable[BlobPlace]) -> tuple[Blob, ...]:
        return tuple(self._blobs.get(place) or self._open_blob(place) for place in places)

    def _open_blob(self, place: BlobPlace) -> Blob:
        path = os.fspath(self._folder / place.file)
        if place.kind == "file":
            blob: Blob = open_file_blob(path)
        elif place.file != SMALL_BLOBS and place.kind != "bundle":
            blob = Blob(open_source(path))
        else:
            with open(path, "rb") as file:
                file.seek(place.offset)
                data = file.read(place.size)
            blob = spool_bundle(data) if place.kind == "bundle" else Blob(data)
        if blob.size != place.size:
            raise OSError(f"{path} is damaged: it has another size than when it was stored")
        if place.kind == "put":
            blob.is_lent = True
            self._lent.append(blob)
        self._blobs[place] = blob
        return blob
