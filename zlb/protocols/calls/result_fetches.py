"""The files that a submitter fetches from its keeper's store: the results of a detached job.

This is the exchange by which a peer gets its inputs, with the roles reversed. `BlobCached` without a window asks a peer
to pin an entry and serve it under a secret, and `FileFetches` asks for the segments.

```
 start ──BlobCached──► looked up ──BlobStored──► fetched ──last SegmentFetched──► ReleaseBlobs
                           │                        │ the link or the run is lost
                           └── the store lacks it ──┴──► FetchFailed
```

The driver keeps what has arrived, so the next fetch of that file begins at an offset.
"""

import random
from collections.abc import Mapping

from zlb.core import limits
from zlb.core.effects import Effect
from zlb.core.ids import NodeId
from zlb.core.node import Core
from zlb.protocols.calls.channel import ID_BYTES
from zlb.protocols.calls.events import FetchFailed, SegmentFetched
from zlb.protocols.calls.session import PeerSession
from zlb.protocols.transfer.bulk_data import BulkData
from zlb.protocols.transfer.file_fetches import FileFetches, FileMissing
from zlb.wire.call_messages import TOKEN_BYTES, BlobCached, BlobStored, ReleaseBlobs


class ResultFetches(Core):
    """The fetches of a run whose peers are all on one machine. Call `advance` after any of the other methods."""

    def __init__(self, data: BulkData, sessions: Mapping[NodeId, PeerSession], rng: random.Random) -> None:
        super().__init__()
        self._data = data
        self._sessions = sessions
        self._rng = rng
        self.offsets: dict[int, int] = {}
        """The blobs that are under way, each with the offset at which it has begun."""
        self._source: tuple[PeerSession, FileFetches] | None = None
        """The peer that serves all of them. None while there are none."""

    def start(self, blob: int, digest: bytes, size: int, offset: int) -> None:
        """`offset` is a multiple of `FILE_SEGMENT_BYTES`, and below `size`."""
        self._source = self._source or self._choose_source()
        if self._source is None:
            self._emit(FetchFailed(blob, is_missing=False))
            return
        session, files = self._source
        secret = self._rng.randbytes(TOKEN_BYTES)
        session.channel.put(BlobCached(blob, digest, size, secret), len(digest))
        files.add(BlobCached(blob, digest, size, secret, limits.FILE_WINDOW_BYTES_MAX))
        self.offsets[blob] = offset

    def _choose_source(self) -> tuple[PeerSession, FileFetches] | None:
        for session in self._sessions.values():
            if not session.is_detached:
                return session, FileFetches(self._data, session.node, read=lambda blob, offset, size: b"")
        return None

    def on_stored(self, now: int, stored: BlobStored) -> None:
        if self._source is None or stored.blob not in self.offsets:
            return
        if stored.location:
            _, files = self._source
            files.on_missing(now, FileMissing(stored.blob, self.offsets[stored.blob]))
        else:
            self._emit(FetchFailed(stored.blob, is_missing=True))
            self.end(now, stored.blob)

    def on_fetched(self, now: int, name: bytes) -> None:
        if self._source is None:
            return
        _, files = self._source
        fetched = files.on_fetched(name)
        if isinstance(fetched, int):
            self._emit(FetchFailed(fetched, is_missing=False))
            self.end(now, fetched)
            return
        for segment in fetched:
            self._emit(SegmentFetched(segment))
        if fetched and fetched[-1].blob not in files.queued:
            self.end(now, fetched[-1].blob)

    def end(self, now: int, blob: int) -> None:
        """Stop fetching a blob, and let the peer unpin it."""
        if self._source is None or blob not in self.offsets:
            return
        session, files = self._source
        del self.offsets[blob]
        self._out += files.drop(now, [blob])
        session.channel.put(ReleaseBlobs((blob,)), ID_BYTES)
        if not self.offsets:
            self._source = None

    def advance(self, now: int) -> list[Effect]:
        if self._source is not None:
            session, files = self._source
            if not session.is_detached and self._sessions.get(session.node) is session:
                self._out += files.advance(now)
            else:
                for blob in list(self.offsets):
                    self._emit(FetchFailed(blob, is_missing=False))
                    self.end(now, blob)
        return self.flush()
