"""Finds the digests by which peers are asked for input files, without holding up the runner's thread.

In a second run, an item seldom lands where it did in the first. So the machine that last had an item's own file is
remembered too, and supplies it to the new one. That is only a hint: the machine is asked like any other.
"""

import weakref
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial

from zlb.core import limits
from zlb.core.ids import NodeId
from zlb.drivers.step_thread import StepThread
from zlb.protocols.calls.session_blobs import SMALL_BLOB_BYTES, name_holder
from zlb.store.blobs import Blob
from zlb.store.file_memory import recall, remember


class FileNamer:
    """Sets `cache_name` and `holder`. For a large blob, a thread does that later, and then calls `on_named`."""

    def __init__(self, on_named: Callable[[], None]) -> None:
        self._on_named = on_named
        self._thread: StepThread | None = None
        self._is_closed = False
        self._noted: weakref.WeakSet[Blob] = weakref.WeakSet()

    def name(self, blobs: Iterable[Blob], are_common: bool = False) -> None:
        for blob in blobs:
            if blob.holder is not None or blob.is_being_named or blob.size < limits.STORED_FILE_BYTES_MIN:
                continue
            if blob.size < SMALL_BLOB_BYTES or (are_common and blob.cache_name):
                _name(blob, seeks_holder=False)
                continue
            self._name_later(blob, seeks_holder=not are_common)

    def _name_later(self, blob: Blob, seeks_holder: bool) -> None:
        self._thread = self._thread or StepThread("zlb-digests", "an input file could not be hashed")
        blob.is_being_named = True
        self._thread.submit(partial(self._name_if_needed, weakref.ref(blob), seeks_holder))

    def _name_if_needed(self, reference: weakref.ref[Blob], seeks_holder: bool) -> None:
        if blob := reference():
            try:
                if not self._is_closed:
                    _name(blob, seeks_holder)
            finally:
                blob.is_being_named = False
            if not self._is_closed:
                self._on_named()

    def note_holder(self, blobs: Iterable[Blob], node: NodeId) -> None:
        """Remember the first peer that has run a call with these files."""
        for blob in blobs:
            if blob.size >= SMALL_BLOB_BYTES and blob.cache_name and blob not in self._noted:
                self._noted.add(blob)
                blob.holder = name_holder(node)
                remember(("holder", blob.cache_name.hex()), blob.holder)

    def close(self) -> None:
        self._is_closed = True
        if self._thread:
            self._thread.close()


def _name(blob: Blob, seeks_holder: bool) -> None:
    with suppress(OSError):  # the file has changed. Sending it fails too, which is reported.
        blob.cache_name = blob.digest
    holder = recall(("holder", blob.cache_name.hex())) if seeks_holder else None
    blob.holder = holder or b""
