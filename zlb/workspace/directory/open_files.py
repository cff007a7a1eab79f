"""Follows the files of a project that calls leave open, such as the log of `logging.basicConfig(filename=...)`.

After a call, the copy is restored, so the descriptor leads to a file that is gone, and later writes would be lost.

* A descriptor that only appends is redirected to a buffer. When a later call ends, the buffer's news are appended to
  the file in the copy, and so return like any other appended lines.
* Any other descriptor may read or seek, and cannot be redirected. A later call that writes to it fails.

Only Linux lists the descriptors of a process. The methods raise `OSError`.
"""

import gc
import io
import os
import sys
import weakref
from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import Any, BinaryIO, NamedTuple

from zlb.drivers.system.raw_files import COPIED_BYTES
from zlb.drivers.system.whole_files import list_descriptors_for_writing
from zlb.store.versions import sign_copy
from zlb.workspace.directory.running_call import object_to_calls, running
from zlb.workspace.parts import ProjectParts

COMPRESSORS = "GzipFile", "BZ2File", "LZMAFile"
"""These write the end of their stream only when they are closed."""


class OpenFile(NamedTuple):
    """A descriptor for writing that leads into the copy."""

    descriptor: int
    name: str
    path: str
    only_appends: bool


class _Log(NamedTuple):
    """A redirected descriptor."""

    file: OpenFile
    buffer: BinaryIO
    """What the descriptor leads to now. It is read up to the end of what has been returned."""


class _Abandoned(NamedTuple):
    """A file that has left the copy, and is still open."""

    file: OpenFile
    handle: int
    """It only keeps the file's status within reach, and so affects no lock."""
    signature: tuple[int, int]


class OpenFiles:
    """The open files of one worker. `parts` has the paths of its copy, and `folder` takes the buffers."""

    def __init__(self, parts: ProjectParts, folder: str) -> None:
        self._parts = parts
        self._folder = folder
        self._logs: list[_Log] = []
        self._abandoned: list[_Abandoned] = []
        self._writers: weakref.WeakSet[io.IOBase] = weakref.WeakSet()
        """Python's objects for all these descriptors."""
        self._searched: set[OpenFile] = set()
        """Those whose objects are among `_writers`. Finding them takes a pass over all objects."""

    def end_call(self) -> list[OpenFile]:
        """Put all that the call has written into the copy, and return the files that are open there."""
        found = self._list_open()
        if not self._searched.issuperset(found):
            self._find_writers({file.descriptor for file in found})
        self._searched = set(found)
        for writer in list(self._writers):
            if not writer.closed:
                writer.flush()
        self._logs = list(filter(_carry_over, self._logs))
        self._abandoned = list(filter(None, map(_check_unwritten, self._abandoned)))
        for file in found:
            if not file.only_appends:  # whether it was truncated says nothing about what the program means
                running.call.opened.pop(file.path, None)
        return found

    def follow(self, files: Iterable[OpenFile], changed: Collection[str]) -> None:
        """Take a result of `end_call`. The `changed` names are about to leave the copy."""
        for file in files:
            if file.only_appends:
                self.redirect(file)
            elif sys.platform == "linux" and file.name in changed and not _is_in_cache(file.name):
                handle = os.open(f"/proc/self/fd/{file.descriptor}", os.O_PATH)
                self._abandoned.append(_Abandoned(file, handle, sign_copy(os.fstat(handle))))

    def redirect(self, file: OpenFile, kept_from: int | None = None) -> None:
        """With `kept_from`, the next call also returns what the file has from that offset on."""
        path = os.path.join(self._folder, "open-log")
        with running.call.unfollowed(), open(path, "ab") as writer:
            buffer = open(path, "rb", buffering=0)  # noqa: SIM115 - `_carry_over` closes it
            os.unlink(path)
            if kept_from is not None:
                with open(file.path, "rb") as earlier:
                    earlier.seek(kept_from)
                    _copy_rest(earlier, writer)
            os.dup2(writer.fileno(), file.descriptor, os.get_inheritable(file.descriptor))
        self._logs.append(_Log(file, buffer))
        self._searched.discard(file)

    def _list_open(self) -> list[OpenFile]:
        found = []
        abandoned = {one.file.descriptor for one in self._abandoned if _leads_to(one.file, one.handle)}
        for descriptor, path in list_descriptors_for_writing().items():
            name = self._parts.name_of(path)
            if name and descriptor not in abandoned and os.path.isfile(path):
                with suppress(OSError):  # a thread has closed it
                    found.append(OpenFile(descriptor, name, path, _only_appends(descriptor)))
        return found

    def _find_writers(self, descriptors: Collection[int]) -> None:
        for candidate in gc.get_objects():
            if type(candidate).__name__ in COMPRESSORS and _find_descriptor(candidate) in descriptors:
                text = f"the call has left a {type(candidate).__name__} open, so its file is incomplete"
                object_to_calls(f"{text}: close it in each call")
            if type(candidate) in (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom):
                with suppress(OSError, ValueError):  # it is closed, or has no descriptor
                    if candidate.fileno() in descriptors:
                        self._writers.add(candidate)


def _find_descriptor(file: Any) -> int | None:
    try:
        return int(file.fileno())
    except OSError, ValueError, AttributeError:  # it is closed, or has no descriptor
        return None


def _only_appends(descriptor: int) -> bool:
    flags = 0
    if sys.platform != "win32":
        import fcntl

        flags = fcntl.fcntl(descriptor, fcntl.F_GETFL)
    return bool(flags & os.O_APPEND and flags & os.O_WRONLY)


def _copy_rest(source: BinaryIO, target: BinaryIO) -> None:
    """Importing `shutil` for this would delay each worker's start."""
    while piece := source.read(COPIED_BYTES):
        target.write(piece)


def _carry_over(log: _Log) -> bool:
    """Append the news to the file in the copy, as a part of the call. Return whether it is still open."""
    if os.fstat(log.buffer.fileno()).st_size > log.buffer.tell():
        os.makedirs(os.path.dirname(log.file.path), exist_ok=True)
        with open(log.file.path, "ab") as target:
            _copy_rest(log.buffer, target)
    is_open = _leads_to(log.file, log.buffer.fileno())
    if not is_open:
        log.buffer.close()
    return is_open


def _check_unwritten(abandoned: _Abandoned) -> _Abandoned | None:
    """Fail the call if the file has been written to. Return its new state, unless it has been closed."""
    file, handle, former = abandoned
    signature = sign_copy(os.fstat(handle))
    if signature != former:
        text = f"an earlier call has left {file.name} open, so what is written to it now is lost"
        object_to_calls(f"{text}: close it in each call, or open it in append mode")
    if _leads_to(file, handle):
        return abandoned._replace(signature=signature)
    os.close(handle)
    return None


def _leads_to(file: OpenFile, other_descriptor: int) -> bool:
    try:
        return os.path.sameopenfile(file.descriptor, other_descriptor)
    except OSError:  # it is closed
        return False


def _is_in_cache(name: str) -> bool:
    *folders, _ = name.split("/")
    return any(folder.startswith(".") and folder != os.pardir for folder in folders)
