"""Decides which of a run's inputs a worker may move out of the store, and gets them back. See `store/moves.py`.

A file is offered once, to the first batch that names it. The offer ends with that batch, or when a second one needs the
file. If the worker has taken it by then, the run has *lost* it. The store gets it back if it is unchanged, and the next
batch that needs it is returned to the submitter while the peer looks it up again.
"""

import sys
from collections.abc import Collection
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from zlb.core import limits
from zlb.store.blobs import Blob, remove_with
from zlb.store.moves import MOVED_SUFFIX, MoveOffer
from zlb.store.peer_store import PeerStore
from zlb.store.space import Space, remove_file
from zlb.wire.call_messages import BlobCached


class _OpenOffer(NamedTuple):
    """An offer to the worker of the batch with this number."""

    batch: int
    offer: MoveOffer
    space: Space


class MovedInputs:
    """The large inputs among one run's `blobs`, by number. Only the reactor's thread uses it."""

    def __init__(self, store: PeerStore, key: bytes, blobs: dict[int, Blob]) -> None:
        self._store = store
        self._key = key
        self._blobs = blobs
        self.questions: dict[int, BlobCached] = {}
        """How each is looked up."""
        self._unused: set[int] = set()
        self._offers: dict[int, _OpenOffer] = {}
        self._lost: dict[int, bool] = {}
        """Each with whether it is being looked up again."""

    def on_arrived(self, wanted: BlobCached) -> None:
        self._lost.pop(wanted.blob, None)
        is_movable = sys.platform == "linux" and wanted.size >= limits.SHARED_FILE_BYTES_MIN
        if is_movable and wanted.blob not in self.questions:
            self.questions[wanted.blob] = wanted
            self._unused.add(wanted.blob)

    def admit(self, batch: int, own: Collection[int], others: Collection[int]) -> list[BlobCached] | None:
        """Return None if a batch with these blobs can start; otherwise the lookups that are now due."""
        needed = self.questions.keys() & {*own, *others}
        for number in needed & self._offers.keys():
            self._end_offer(number, has_ended=False)
        if lost := needed & self._lost.keys():
            due = [self.questions[number] for number in lost if not self._lost[number]]
            self._lost |= dict.fromkeys(lost, True)
            return due
        for number in needed & self._unused:
            self._unused.remove(number)
            if number not in others and len(self._offers) < limits.MOVED_FILES_MAX:
                self._offer(batch, number)
        return None

    def _offer(self, batch: int, number: int) -> None:
        blob = self._blobs[number]
        remove_with(blob, [blob.path + MOVED_SUFFIX])
        with suppress(OSError):  # then the worker copies it
            space = Space(self._key)
            self._offers[number] = _OpenOffer(batch, MoveOffer(blob.path, space.locate(blob.digest)), space)

    def locate(self, number: int) -> str:
        """Return where an offered file can be read for other peers, which verify it; empty for any other."""
        return self._offers[number].offer.path if number in self._offers else ""

    def on_ended(self, batch: int) -> None:
        for number in [number for number, offered in self._offers.items() if offered.batch == batch]:
            self._end_offer(number, has_ended=True)

    def forget(self, number: int) -> None:
        if number in self._offers:
            self._end_offer(number, has_ended=False)
        self.questions.pop(number, None)
        self._unused.discard(number)
        self._lost.pop(number, None)

    def close(self) -> None:
        for number in list(self._offers):
            self.forget(number)

    def _end_offer(self, number: int, has_ended: bool) -> None:
        _, offer, space = self._offers.pop(number)
        if offer.revoke():
            offer.close()
            return
        self._lost[number] = False
        blob = self._blobs.pop(number)
        self._store.add_later(space, blob.size, partial(_recover, space, blob, offer, has_ended))


def _recover(space: Space, blob: Blob, offer: MoveOffer, has_ended: bool) -> None:
    """An item that is still running may yet write to the file, so the store then gets a copy."""
    returned = offer.find_returned() if has_ended else ""
    try:
        space.recover(returned or offer.path, blob.digest, blob.size, may_link=bool(returned))
    finally:
        offer.close()
        if returned:
            remove_file(returned)
