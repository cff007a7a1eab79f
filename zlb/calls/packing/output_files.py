"""Takes the files that a call has written out of its results, and puts them into the submitter's directory.

The worker appends them to the container of its results (`worker/buffers.py`), followed by a manifest. So they arrive
exactly if the results do, and an attempt that was given up delivers nothing. The names come from another machine, and
are checked like any other input.
"""

from __future__ import annotations

import hashlib
import json
import logging
import os
import stat
import struct
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from queue import SimpleQueue
from typing import NamedTuple

import msgspec

from zlb.calls.packing.blobs import Blob, concatenate
from zlb.calls.worker.buffers import OUTPUTS_MARK, join_parts, locate_parts
from zlb.calls.worker.file_patterns import matches
from zlb.core.limits import BULK_DATA_BYTES_MAX, OUTPUT_MANIFEST_BYTES_MAX
from zlb.drivers.file_names import check_name, decode_name, encode_name, partial_name
from zlb.drivers.system.durable_files import move_into_place, sync_file, sync_folder
from zlb.drivers.system.private_files import create_file
from zlb.drivers.system.raw_files import O_BINARY, file_type


class _Output(NamedTuple):
    name: str
    mode: int
    mtime_ns: int
    content: slice


def has_outputs(results: bytes | Blob) -> bool:
    return (results[:8] if isinstance(results, bytes) else results.read(0, 8)) == OUTPUTS_MARK


def write_outputs(
    container: bytes | Blob, directory: str, patterns: Sequence[str], is_wanted: Callable[[], bool]
) -> tuple[Blob, list[str]]:
    """Return the results without the files, and the names of these. Raise `OSError` or `ValueError`.

    All files are written under temporary names first, and then renamed if they are still wanted.
    """
    results = Blob(container) if isinstance(container, bytes) else container
    parts, outputs = _read_container(results)
    drafts: dict[Path, Path] = {}
    try:
        for output in outputs:
            target = _prepare_target(directory, output.name, patterns)
            draft = target.with_name(decode_name(partial_name()))
            drafts[draft] = target
            _write_draft(results, output, draft, target)
        for draft, target in drafts.items() if is_wanted() else ():
            move_into_place(draft, target)
    finally:
        for draft in drafts:
            draft.unlink(missing_ok=True)
    return _join(results, parts), [output.name for output in outputs]


def digest_outputs(container: bytes | Blob) -> tuple[Blob, dict[str, bytes]]:
    """Return the results without the files, and a digest of each of these. Raise `OSError` or `ValueError`."""
    results = Blob(container) if isinstance(container, bytes) else container
    parts, outputs = _read_container(results)
    digests = {}
    for output in outputs:
        digest = hashlib.sha256(b"x" if output.mode & stat.S_IXUSR else b"-")
        for piece in _read_pieces(results, output.content):
            digest.update(piece)
        digests[output.name] = digest.digest()
    if len(digests) < len(outputs):
        raise ValueError("it lists a file twice")
    return _join(results, parts), digests


def _join(results: Blob, parts: list[slice]) -> Blob:
    return concatenate(join_parts([_read(results, part) for part in parts]))


def _read_pieces(results: Blob, part: slice) -> Iterator[memoryview]:
    for offset in range(part.start, part.stop, BULK_DATA_BYTES_MAX):
        yield results.read(offset, min(BULK_DATA_BYTES_MAX, part.stop - offset))


def _read(results: Blob, part: slice) -> memoryview:
    return results.read(part.start, part.stop - part.start)


def _read_container(results: Blob) -> tuple[list[slice], list[_Output]]:
    try:
        (count,) = struct.unpack_from("<Q", results.read(0, 16), 8)
        *parts, manifest = locate_parts(results.read(0, min(16 + 8 * count, OUTPUT_MANIFEST_BYTES_MAX)))
        if manifest.stop > min(results.size, manifest.start + OUTPUT_MANIFEST_BYTES_MAX):
            raise ValueError("its size is wrong")
        # Only `json` reads the escapes that stand for bytes of a name which are not UTF-8.
        rows = msgspec.convert(json.loads(bytes(_read(results, manifest))), list[tuple[str, int, int]])
        if not 0 < len(rows) < len(parts):
            raise ValueError("it does not match the contents")
    except (struct.error, ValueError, RecursionError, msgspec.MsgspecError) as error:
        raise ValueError(f"the list of files is invalid: {error}") from None
    return parts[: -len(rows)], [
        _Output(*row, part) for row, part in zip(rows, parts[-len(rows) :], strict=True)
    ]


def _prepare_target(directory: str, name: str, patterns: Sequence[str]) -> Path:
    """Create the directories for a file, and return its path, which is certain to be inside `directory`."""
    *folders, last = parts = name.split("/")
    for part in parts:
        check_name(encode_name(part))
    if not matches(name, patterns):
        raise ValueError(f"{name!r} is not among the declared outputs")
    root = path = Path(directory).resolve()
    for folder in folders:
        path /= folder
        with suppress(FileExistsError):
            path.mkdir()
        if not (path := path.resolve()).is_relative_to(root):
            raise ValueError(f"{name!r} leads out of the working directory through the link {folder!r}")
    return path / last


def _write_draft(results: Blob, output: _Output, draft: Path, target: Path) -> None:
    mode = output.mode & 0o777 | stat.S_IRUSR
    with suppress(FileNotFoundError):  # like a file that is overwritten, it never becomes more accessible
        if file_type(existing := target.lstat()) == stat.S_IFREG:
            mode &= existing.st_mode | stat.S_IRWXU
    with open(create_file(draft, mode), "wb") as file:
        file.writelines(_read_pieces(results, output.content))
    with suppress(OverflowError):  # a time that cannot be
        os.utime(draft, ns=(output.mtime_ns, output.mtime_ns))


def sync_outputs(directory: str, names: Iterable[str]) -> None:
    """Make files and their names survive a power failure. Raise `OSError`."""
    folders: set[Path] = set()
    for name in names:
        with suppress(FileNotFoundError):  # the program has moved it already
            path = Path(directory, name)
            descriptor = os.open(path, (os.O_RDWR if os.name == "nt" else os.O_RDONLY) | O_BINARY)
            try:
                sync_file(descriptor)
            finally:
                os.close(descriptor)
            folders.update(path.parents[: name.count("/") + 1])
    for folder in folders:
        sync_folder(folder)


class OutputWriter:
    """The thread that writes a grid's output files, and decodes large data. The runner's would miss its heartbeats."""

    def __init__(self) -> None:
        self._jobs: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self.submit = self._jobs.put
        threading.Thread(target=self._run, name="zlb-outputs", daemon=True).start()

    def close(self) -> None:
        self._jobs.put(None)

    def _run(self) -> None:
        while job := self._jobs.get():
            try:
                job()
            except BaseException:
                logging.getLogger("zlb").exception("delivering the output files of a call failed")
            del job  # with the call's results
