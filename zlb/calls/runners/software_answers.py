"""Turns the submitter's software into blobs, as peers ask for it. See `protocols/calls/run_software.py`."""

import logging
import os
import shutil
import tempfile
import weakref
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING

from zlb.calls.runners.upload_progress import UploadProgress
from zlb.core.grid_errors import InstallFailed
from zlb.core.humanize import clip
from zlb.core.ids import NodeId, find_machine
from zlb.core.limits import STORED_FILE_BYTES_MIN
from zlb.core.software import Wanted
from zlb.drivers.step_thread import StepThread
from zlb.store.blobs import Blob, create_file_blob, ensure_file
from zlb.store.buffers import BUFFER_BYTES_MIN
from zlb.store.scratch import scratch_directory
from zlb.wire.call_messages import SoftwareSupplied

if TYPE_CHECKING:
    from zlb.software.supply import Answer, Provider, SoftwareSupplier, SubmitterLink

FindSoftware = Callable[[Wanted], Blob | str]
"""Returns a file, or the reason why that part of the software cannot follow. It may take minutes.

It raises `InstallFailed` or `OSError` if the part could follow, but is not at hand. The peer then runs nothing."""


class PackageGone(InstallFailed):
    """A job has lost a Python package. A machine goes on without it only if no other could take the items."""


class OwnSoftware:
    """The software that is installed on this machine. `find` is a `FindSoftware`, for one thread at a time."""

    def __init__(self, providers: Mapping[str, Provider]) -> None:
        self._providers = providers
        self._answers: dict[Wanted, Blob | str] = {}

    @cached_property
    def _supplier(self) -> SoftwareSupplier:
        from zlb.software.supply import SoftwareSupplier

        folder = tempfile.mkdtemp(prefix="software-", dir=scratch_directory())
        weakref.finalize(self, _remove_folder, os.getpid(), folder)
        return SoftwareSupplier(self._providers, Path(folder))

    @cached_property
    def _progress(self) -> UploadProgress:
        return UploadProgress("your software", self._supplier.count_written, verb="packing")

    def find(self, wanted: Wanted) -> Blob | str:
        if wanted not in self._answers:
            try:
                with self._progress.show_meanwhile():
                    [answer] = self._supplier.provide([wanted])
            except InstallFailed as error:
                raise OSError(str(error)) from None  # this also stops the submission of a job
            self._answers[wanted] = answer if isinstance(answer, str) else _open_blob(answer)
        return self._answers[wanted]


def link_locally(find: FindSoftware) -> SubmitterLink:
    """Return the link for a detached job that runs without peers."""
    from zlb.software.supply import GoneReason, SubmitterLink

    blobs = []  # a blob's file exists only as long as the blob

    def answer(wanted: Wanted) -> Answer:
        try:
            found = find(wanted)
        except PackageGone as error:
            return GoneReason(error)
        if isinstance(found, str):
            return found
        blobs.append(ensure_file(found))
        return Path(blobs[-1].path)

    def fetch(wanted: Sequence[Wanted]) -> list[Answer]:
        return list(map(answer, wanted))

    return SubmitterLink(fetch, lambda names, size: None, logging.getLogger("zlb").warning)


def _open_blob(path: Path) -> Blob:
    """The file may belong to a package manager's cache, so the blob gets a name of its own for it."""
    size = path.stat().st_size
    if size < BUFFER_BYTES_MIN:
        blob = Blob(path.read_bytes())
    else:
        blob = create_file_blob(size)
        blob.is_streamed = True
        try:
            os.link(path.resolve(), blob.path)
        except OSError:  # another file system, or another owner
            shutil.copyfile(path, blob.path)
    if size >= STORED_FILE_BYTES_MIN:
        blob.cache_name = blob.digest
    return blob


def _remove_folder(pid: int, folder: str) -> None:
    if pid == os.getpid():  # not in a forked child
        shutil.rmtree(folder, ignore_errors=True)


class SoftwareAnswers:
    """The thread that answers the requests of a run's peers, in order. It starts with the first, and calls `send`."""

    def __init__(
        self,
        find: FindSoftware,
        send: Callable[[SoftwareSupplied, Blob | None], None],
        list_peers: Callable[[], Sequence[NodeId]],
    ) -> None:
        self._list_peers = list_peers
        self._find = find
        self._send = send
        self._thread: StepThread | None = None
        self._is_closed = False

    def request(self, wanted: Wanted) -> None:
        self._thread = self._thread or StepThread("zlb-software", "cannot send software to a peer")
        self._thread.submit(partial(self._answer, wanted))

    def _answer(self, wanted: Wanted) -> None:
        if self._is_closed:
            return
        try:
            found = self._find(wanted)
        except Exception as error:  # the peer waits for an answer
            if not isinstance(error, InstallFailed | OSError):
                logging.getLogger("zlb").exception("cannot send software to a peer")
            is_gone = isinstance(error, PackageGone) and self._has_one_machine()
            self._send(
                SoftwareSupplied(wanted, reason=clip(str(error)), is_fatal=True, is_gone=is_gone), None
            )
            return
        if isinstance(found, str):
            self._send(SoftwareSupplied(wanted, reason=clip(found)), None)
        else:
            self._send(SoftwareSupplied(wanted, found.id), found)

    def _has_one_machine(self) -> bool:
        return len(set(map(find_machine, self._list_peers()))) == 1

    def close(self) -> None:
        self._is_closed = True
        if self._thread:
            self._thread.close()
