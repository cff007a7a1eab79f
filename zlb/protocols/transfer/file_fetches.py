"""The input files that a peer fetches for one run, from the submitter and from the run's other peers.

```
 BlobCached ──► looked up ──FileMissing──► queued ──last FileSegment──► verified ──BlobStored──► served to others
                    │                      ▲    │ no batch waits for it                               ▲
                    │                      parked                                                     │
                    └──────────────────────────────── BlobStored: the store has it ───────────────────┘
```

The driver looks up, writes and verifies. Files are fetched in the order of their batches, a few segments at a time.
Whatever fails is left to `BlobWanted`, after which the submitter sends the file itself.
"""

from collections import OrderedDict
from collections.abc import Callable, Container, Iterable
from functools import partial
from typing import NamedTuple

from zlb.core import limits
from zlb.core.effects import Effect
from zlb.core.ids import NodeId
from zlb.protocols.transfer.bulk_data import BulkData
from zlb.protocols.transfer.shared_files import SharedFile
from zlb.protocols.transfer.source_patience import SourcePatience
from zlb.wire.call_messages import BlobCached


class FileMissing(NamedTuple):
    """The driver's report that the store has only the first `offset` bytes of a blob with a secret."""

    blob: int
    offset: int


class FileSegment(NamedTuple):
    """The next part of such a blob."""

    blob: int
    pieces: list[bytes]


class FileFetches:
    """One run's files. `read` takes a blob, an offset and a length. Call `advance` after any of the other methods."""

    def __init__(self, data: BulkData, source: NodeId, read: Callable[[int, int, int], bytes]) -> None:
        self._data = data
        self._source = source
        self._read = read
        self._files: dict[int, SharedFile] = {}
        self.queued: OrderedDict[int, int] = OrderedDict()
        """The blobs that are not completely written, each with the first segment that has not been asked for."""
        self._parked: set[int] = set()
        """No further segments of these are asked for."""
        self._fetching: dict[bytes, tuple[int, int]] = {}
        """The blob and the number of each segment that is on its way, by name."""
        self._window = 0
        self._patience = SourcePatience(0)
        """It is common to all segments: most wait for their turn on the submitter's link, while others do arrive."""

    def add(self, wanted: BlobCached) -> None:
        file = SharedFile(wanted.secret, wanted.size, partial(self._read, wanted.blob))
        self._files[wanted.blob] = self._data.files[file.secret] = file
        self._window = wanted.window

    def on_stored(self, blob: int) -> None:
        if file := self._files.get(blob):
            file.written = file.segments

    def on_missing(self, now: int, missing: FileMissing) -> None:
        if file := self._files.get(missing.blob):
            if not self._fetching:
                self._patience.renew(now)
            self.queued[missing.blob] = file.written = missing.offset // limits.FILE_SEGMENT_BYTES

    def on_fetched(self, name: bytes) -> list[FileSegment] | int:
        """Return the segments that can be written now, or the blob whose fetch has failed."""
        if name not in self._fetching:
            return []
        blob, segment = self._fetching.pop(name)
        file = self._files[blob]
        if not file.count_held(segment):
            return blob
        ready = []
        while file.written in file.early:
            ready.append(FileSegment(blob, file.early.pop(file.written)))
            file.written += 1
        if file.written == file.segments:
            self.queued.pop(blob, None)
        return ready

    def park_all_but(self, needed: Container[int]) -> None:
        self._parked = {
            blob for blob, file in self._files.items() if file.written < file.segments and blob not in needed
        }

    def resume(self, blobs: Iterable[int]) -> None:
        self._parked.difference_update(blobs)

    @property
    def has_parked(self) -> bool:
        return bool(self._parked)

    def advance(self, now: int) -> list[Effect]:
        """Ask for segments until the window is full. It includes those that wait in memory for an earlier one."""
        effects: list[Effect] = []
        size = count = 0
        for blob, asked in self.queued.items():
            if blob in self._parked:
                continue
            file = self._files[blob]
            for segment in range(file.written, file.segments):
                if count and (size >= self._window or count >= limits.FILE_SEGMENTS_MAX):
                    return effects
                size += file.measure_segment(segment)
                count += 1
                if segment < asked:
                    continue
                if self._fetching and self._data.count_segment_bytes() >= limits.FILE_WINDOW_BYTES_MAX:
                    return effects
                self.queued[blob] = segment + 1
                self._fetching[file.name_segment(segment)] = blob, segment
                effects += self._data.fetch_segment(now, file, segment, self._source, self._patience)
        return effects

    def rewind(self, now: int) -> list[Effect]:
        """The submitter's link was lost. What has not been written is asked for again when it returns."""
        for blob in self.queued:
            self._files[blob].early.clear()
            self.queued[blob] = self._files[blob].written
        return self._cancel(now, list(self._fetching))

    def drop(self, now: int, blobs: Iterable[int]) -> list[Effect]:
        """Neither fetch nor serve these any more."""
        for blob in blobs:
            if file := self._files.pop(blob, None):
                self._data.files.pop(file.secret, None)
                self.queued.pop(blob, None)
                self._parked.discard(blob)
        orphans = [name for name, (blob, _) in self._fetching.items() if blob not in self._files]
        return self._cancel(now, orphans)

    def close(self, now: int) -> list[Effect]:
        return self.drop(now, list(self._files))

    def _cancel(self, now: int, names: list[bytes]) -> list[Effect]:
        for name in names:
            del self._fetching[name]
        return self._data.cancel(now, names) if names else []
