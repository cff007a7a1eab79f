"""Which blobs of one session are on this peer, and how the others are getting here.

A blob is a pickle, a buffer or a file that batches refer to by number. A batch must not take a slot before all its
blobs are here. The submitter chooses each blob's route, so as to relieve its uplink (`../session_blobs.py`):

| It sends                 | The blob comes                                                           | Meanwhile |
|--------------------------|--------------------------------------------------------------------------|-----------|
| `SmallBlob`, `BlobPiece` | in those messages                                                        | ABSENT    |
| `BlobOffered`            | through `BulkData`, mostly from other peers                              | FETCHING  |
| `BlobInResult`           | from a result that this peer has kept                                    | FETCHING  |
| `BlobNearby`             | from the file of another peer on this machine                            | LINKING   |
| `BlobCached`             | from the store, into which `FileFetches` first brings a file if it lacks | LINKING   |

If a route fails, the blob is ABSENT again, and `BlobWanted` asks the submitter to send it directly.

The bytes are with the driver. It obeys orders in sequence, so a blob is PRESENT as soon as the order to store its last
piece is emitted. If storing fails, the driver reports that when a batch needs the blob.
"""

from collections.abc import Iterable
from enum import StrEnum, auto
from functools import partial

from zlb.core.node import Subcore
from zlb.protocols.calls.channel import CallChannel
from zlb.protocols.calls.host.driver import UpdateBlobs
from zlb.protocols.calls.host.shared import HostContext
from zlb.protocols.calls.host.terms import SessionTerms
from zlb.protocols.transfer.file_fetches import FileFetches
from zlb.wire.call_messages import (
    TOKEN_BYTES,
    BlobCached,
    BlobInResult,
    BlobNearby,
    BlobOffered,
    BlobPiece,
    BlobStored,
    BlobWanted,
    ReleaseBlobs,
    SmallBlob,
)


class HostedBlobState(StrEnum):
    """Where a blob is, as its peer sees it."""

    ABSENT = auto()
    """It is unknown or released, or its last piece has not arrived."""
    FETCHING = auto()
    """`BulkData` is fetching it, and `on_fetched` is due."""
    LINKING = auto()
    """The driver is getting its file, and `on_stored` is due."""
    PRESENT = auto()
    """Batches may use it."""


class HostedBlobEvent(StrEnum):
    """What can happen to a blob on a peer."""

    RECEIVED = auto()
    """Its last byte has come directly from the submitter."""
    FETCH_BEGUN = auto()
    FETCHED = auto()
    FETCH_FAILED = auto()
    LINK_BEGUN = auto()
    LINKED = auto()
    LINK_FAILED = auto()
    LOST = auto()
    """The driver has found that it lacks the blob after all."""
    RELEASED = auto()
    """The submitter no longer needs it, or its room on the disk is needed."""


_State = HostedBlobState
_Event = HostedBlobEvent

TRANSITIONS = {
    _State.ABSENT: {
        _Event.RECEIVED: _State.PRESENT,
        _Event.FETCH_BEGUN: _State.FETCHING,
        _Event.LINK_BEGUN: _State.LINKING,
    },
    _State.FETCHING: {
        _Event.FETCHED: _State.PRESENT,
        _Event.FETCH_FAILED: _State.ABSENT,
        _Event.RELEASED: _State.ABSENT,
    },
    _State.LINKING: {
        _Event.LINK_BEGUN: _State.LINKING,
        _Event.LINKED: _State.PRESENT,
        _Event.LINK_FAILED: _State.ABSENT,
        _Event.RELEASED: _State.ABSENT,
    },
    _State.PRESENT: {
        _Event.FETCH_BEGUN: _State.FETCHING,
        _Event.LINK_BEGUN: _State.LINKING,
        _Event.LOST: _State.ABSENT,
        _Event.RELEASED: _State.ABSENT,
    },
}
"""An event that is not listed changes nothing. It is no error: the driver's answer may come after a release, and a
faulty submitter must not crash the peer."""


class HostedBlobs(Subcore):
    """The blobs of one session. It gives orders to the driver, and answers through the session's channel."""

    def __init__(self, host: HostContext, session: int, terms: SessionTerms, channel: CallChannel) -> None:
        super().__init__(host.core)
        self._host = host
        self._session = session
        self._terms = terms
        self._channel = channel
        # A blob is in the set of its state, or in none if it is ABSENT. Only `_apply` changes the sets.
        self.present: set[int] = set()
        self.linking: set[int] = set()
        self._fetching: set[int] = set()
        self._by_state = {
            _State.PRESENT: self.present,
            _State.LINKING: self.linking,
            _State.FETCHING: self._fetching,
        }
        self.names: dict[int, bytes] = {}
        """The name in `BulkData` of each blob that was offered. It holds its copy there until it is released."""
        self.files = FileFetches(host.data, terms.submitter, partial(host.driver.read_file, session))
        """Fetches the LINKING files that the store lacks, and serves files to other peers."""

    def find_state(self, blob: int) -> HostedBlobState:
        for state, members in self._by_state.items():
            if blob in members:
                return state
        return _State.ABSENT

    def _apply(self, blob: int, event: HostedBlobEvent) -> bool:
        """Make a transition. Return False if the blob's state has none for this event."""
        old = self.find_state(blob)
        new = TRANSITIONS[old].get(event)
        if new is None:
            return False
        if old in self._by_state:
            self._by_state[old].remove(blob)
        if new in self._by_state:
            self._by_state[new].add(blob)
        return True

    def _is_trusted(self) -> bool:
        """This is no term of the session, because a key may be revoked while that is open."""
        return not self._host.driver.is_confined(self._terms.key)

    # -- directly from the submitter

    def receive(self, part: SmallBlob | BlobPiece) -> None:
        self._emit(UpdateBlobs(self._session, part))
        if isinstance(part, SmallBlob) or part.is_last:
            self._apply(part.blob, _Event.RECEIVED)

    # -- through `BulkData`

    def fetch(self, now: int, offer: BlobOffered) -> None:
        if not self._apply(offer.blob, _Event.FETCH_BEGUN):
            return
        self._host.copies.hold(offer.name)
        if earlier := self.names.get(offer.blob):
            self._host.copies.release(earlier, is_fetching=False)
        self.names[offer.blob] = offer.name
        # A stranger must not choose the addresses that we dial.
        spares_source = self._is_trusted()
        self._out += self._host.data.fetch(now, offer.name, self._terms.submitter, spares_source)
        if self._host.data.find(now, offer.name):
            self._end_fetch(now, offer.blob)

    def take_from_result(self, now: int, wanted: BlobInResult) -> None:
        """Give a part of a kept result to `BulkData`, where this peer finds it at once, and others can fetch it."""
        found = self._host.results.read(now, self._session, wanted)
        if found is None:
            self._channel.put(BlobWanted(wanted.blob))
            return
        manifest, content = found
        self._host.data.keep(now, manifest, content)
        self.fetch(now, BlobOffered(wanted.blob, wanted.name))

    def on_fetched(self, now: int, name: bytes) -> None:
        """Handle the success or failure of a fetch. It may be of a file's segment, of a blob, or of neither."""
        fetched = self.files.on_fetched(name)
        if isinstance(fetched, int):  # the blob whose segment could not be fetched
            self.on_stored(now, BlobStored(fetched, ""))
        else:
            for segment in fetched:
                self._emit(UpdateBlobs(self._session, segment))
        for blob in sorted(self._fetching):
            if self.names[blob] == name:
                self._end_fetch(now, blob)

    def _end_fetch(self, now: int, blob: int) -> None:
        if data := self._host.data.find(now, self.names[blob]):
            self._apply(blob, _Event.FETCHED)
            whole = BlobPiece(self._terms.token, 0, blob, size=len(data), offset=0, data=memoryview(data))
            self._emit(UpdateBlobs(self._session, whole))
        else:
            self._apply(blob, _Event.FETCH_FAILED)
            self._channel.put(BlobWanted(blob))

    # -- from this machine's disk

    def link_nearby(self, nearby: BlobNearby) -> None:
        if self._apply(nearby.blob, _Event.LINK_BEGUN):
            self._emit(UpdateBlobs(self._session, nearby))

    def look_up(self, question: BlobCached) -> None:
        """Have the driver look in the store. Only a file with a secret is fetched if it is not there."""
        if not self._apply(question.blob, _Event.LINK_BEGUN):
            return
        self._emit(UpdateBlobs(self._session, question))
        if len(question.secret) == TOKEN_BYTES and self._is_trusted():
            self.files.add(question)

    def on_stored(self, now: int, stored: BlobStored) -> bool:
        """Handle the driver's report, which has no location after a failure. Return True if it makes a blob PRESENT."""
        self._channel.put(
            stored, len(stored.location)
        )  # whatever the route, other peers may wait for this copy
        if stored.location:
            if self._apply(stored.blob, _Event.LINKED):
                self.files.on_stored(stored.blob)
                return True
        elif self._apply(stored.blob, _Event.LINK_FAILED):
            self._out += self.files.drop(now, [stored.blob])
            self._channel.put(BlobWanted(stored.blob))
        return False

    # -- blobs that leave

    def on_lost(self, remedy: BlobCached | BlobWanted) -> None:
        """Get a blob again, by the route that the driver names. Several batches may have missed the same one."""
        if not self._apply(remedy.blob, _Event.LOST):
            return
        if isinstance(remedy, BlobCached):
            self.look_up(remedy)
        else:
            self._channel.put(remedy)

    def release(self, now: int, release: ReleaseBlobs) -> None:
        self._emit(UpdateBlobs(self._session, release))
        self._forget(release.blobs)
        self._out += self.files.drop(now, release.blobs)

    def close(self, now: int) -> None:
        """Stop fetching and serving. The driver deletes the blobs with their session."""
        self._out += self.files.close(now)
        self._forget(list(self.names))

    def _forget(self, blobs: Iterable[int]) -> None:
        for blob in blobs:
            if name := self.names.pop(blob, None):
                self._host.copies.release(name, is_fetching=blob in self._fetching)
            self._apply(blob, _Event.RELEASED)

    def validate_state(self) -> None:
        assert self.present.isdisjoint(self.linking), "a blob is PRESENT and LINKING"
        for blob in sorted(self._fetching):
            assert self.find_state(blob) is _State.FETCHING, f"blob {blob} has two states"
            assert blob in self.names, f"blob {blob} is fetched without a name"
        for blob in self.files.queued:
            assert self.find_state(blob) is not _State.ABSENT, f"the ABSENT file {blob} is being fetched"
        for name in self.names.values():
            assert name in self._host.copies.holders, "the copy of an offered blob was dropped"
