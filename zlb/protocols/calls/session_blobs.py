"""Which blobs a submitter's run has on one peer, and by which route each of the others gets there.

Sending every blob to every peer would be simple, but the submitter's uplink is usually the slowest link of a grid. So a
blob is first looked for elsewhere: in the peer's store, on a *sibling* (another peer of its machine), on its *holder*
(the machine that had the file in an earlier run), or on its *maker* (the peer whose result contains it). A route that
fails ends in `BlobWanted`, and the blob is then sent directly.

In each session, a blob is in exactly one `BlobState`:

| State     | Meaning                                       | Leaves it when                  | For                |
|-----------|-----------------------------------------------|---------------------------------|--------------------|
| ABSENT    | The peer has not been told of it.             | a batch needs it                | see `_start`       |
|           |                                               | another peer needs it from here | SOUGHT or SENT     |
| UNNAMED   | A file that is still being hashed.            | it has its digest               | as from ABSENT     |
|           |                                               | no batch needs it               | ABSENT             |
| AWAITED   | It waits for a sibling, its holder or maker.  | a sibling has stored it         | SENT               |
|           |                                               | no such answer is due any more  | as from ABSENT     |
|           |                                               | no batch needs it               | ABSENT             |
| ASKED     | The peer looks in its store, or fetches it.   | `BlobStored`                    | STORED or MISSING  |
|           |                                               | no batch needs it               | UNSHARED           |
| MISSING   | The peer has no room for it yet, or is about  | `BlobStored` with a location    | STORED             |
|           | to send `BlobWanted`.                         | no batch needs it               | UNSHARED           |
| SOUGHT    | The peer looks in its store for another peer. | `BlobStored`                    | STORED or UNSHARED |
| SENT      | It is on its way. A small one stays SENT.     | `BlobStored`                    | STORED or UNSHARED |
|           |                                               | no batch needs its other pieces | SUSPENDED          |
| SUSPENDED | It must be sent directly, from `offset`.      | a batch needs it                | SENT               |
| STORED    | The peer has it at `location`.                | `BlobStored` without a location | UNSHARED           |
| UNSHARED  | The peer has it or will get it by itself, but | `BlobStored` with a location    | STORED             |
|           | other peers cannot count on that.             |                                 |                    |

From ASKED and every state below it, `BlobWanted` leads to SUSPENDED at offset 0, and `release` to ABSENT.
"""

from collections import OrderedDict
from collections.abc import Callable, Collection, Mapping
from enum import Enum, auto
from hashlib import sha256
from typing import NamedTuple, Protocol

from msgspec.structs import replace

from zlb.core import limits
from zlb.core.ids import NodeId, find_machine
from zlb.protocols.calls.channel import ID_BYTES, BlobData, CallChannel
from zlb.wire.call_messages import (
    BlobCached,
    BlobInResult,
    BlobNearby,
    BlobOffered,
    BlobStored,
    FileSizes,
    ReleaseBlobs,
    ReleaseResult,
    RunOpened,
    SmallBlob,
)

SMALL_BLOB_BYTES = 64 * 1024
FETCHED_BYTES_MIN = 256 * 1024
"""A smaller file of a single call is sent directly when it is missing, which takes one round trip less."""
IDS_PER_ITEM = 4096

OfferBlob = Callable[[int, BlobData, bool], bytes]
"""Returns the name under which peers can fetch a blob from each other; empty if it is to be sent directly.
The flag says that it belongs to a function or the set-up, which all peers are likely to need."""


def name_holder(node: NodeId) -> bytes:
    return sha256(find_machine(node).encode()).digest()


def _find_digest(blob: BlobData) -> bytes | None:
    """Return the name by which stores know a blob: empty if it has none, and None until it is known."""
    return None if blob.is_being_named else blob.cache_name


class BlobState(Enum):
    """Where a blob is on its way to one peer. The module's docstring has the meanings and the transitions."""

    ABSENT = auto()
    UNNAMED = auto()
    AWAITED = auto()
    ASKED = auto()
    MISSING = auto()
    SOUGHT = auto()
    SENT = auto()
    SUSPENDED = auto()
    STORED = auto()
    UNSHARED = auto()


# Tuples, because an `Enum` is hashed in Python, and these are searched for each blob of each batch.
_NEW = BlobState.ABSENT, BlobState.UNNAMED
"""No route has been chosen."""
_TO_START = *_NEW, BlobState.SUSPENDED
"""A batch that needs the blob must set it in motion."""
_UNTOLD = *_NEW, BlobState.AWAITED
"""The peer has not been told of the blob, so whatever it reports about it is ignored."""
_UNANSWERED = BlobState.SENT, BlobState.ASKED, BlobState.SOUGHT
"""`BlobStored` is due, if the blob is large."""
_EXPECTED = *_UNANSWERED, BlobState.STORED
"""Siblings wait for this copy instead of getting their own."""


class _Entry(NamedTuple):
    """The state of one blob, with what that state needs."""

    state: BlobState
    data: BlobData | None = None
    """Only in UNNAMED, AWAITED, ASKED and MISSING. A blob is released when nothing refers to its data any more."""
    is_common: bool = False
    """In UNNAMED: whether it belongs to a function or the set-up."""
    offset: int = 0
    """In SUSPENDED: how many bytes the peer has."""
    location: str = ""
    """In STORED: where siblings find it."""


_ABSENT = _Entry(BlobState.ABSENT)
_SENT = _Entry(BlobState.SENT)
_WANTED = _Entry(BlobState.SUSPENDED, offset=0)


class BlobSession(Protocol):
    """What this module uses of a `PeerSession`."""

    node: NodeId
    channel: CallChannel
    blobs: SessionBlobs

    @property
    def is_detached(self) -> bool: ...


class BlobSources(NamedTuple):
    """How the sessions of a run let their peers get blobs from each other."""

    sessions: Mapping[NodeId, BlobSession]
    offer: OfferBlob
    share_file: Callable[[BlobData], bytes]
    """Returns `BlobCached.secret`."""
    expects_others: Callable[[int], bool]
    """Returns whether further peers are about to open the run."""


_NO_SOURCES = BlobSources({}, lambda now, blob, is_common: b"", lambda blob: b"", lambda now: False)


class SessionBlobs:
    """The blobs of one session. It puts its orders into that session's channel."""

    def __init__(self, session: BlobSession, opened: RunOpened, sources: BlobSources) -> None:
        self._session = session
        self._sources = sources
        self._holder_name = name_holder(session.node)
        self._caches_files = opened.caches_files
        self._has_store = opened.has_store
        self.keeps_results = opened.keeps_results
        self.machine = opened.machine
        self.siblings: list[SessionBlobs] = []
        """Those of the other peers on the same machine. A large blob travels to only one of them."""
        self._entries: dict[int, _Entry] = {}
        """All blobs but the ABSENT ones."""
        # Indexes of the entries that have data, so that no step visits all blobs. Only `_enter` changes them.
        self.unnamed: OrderedDict[int, BlobData] = OrderedDict()
        self.awaited: dict[int, BlobData] = {}
        self._asked: dict[int, BlobData] = {}
        self._indexes = {
            BlobState.UNNAMED: self.unnamed,
            BlobState.AWAITED: self.awaited,
            BlobState.ASKED: self._asked,
            BlobState.MISSING: self._asked,
        }

    def _enter(self, blob: int, entry: _Entry) -> None:
        """Make a transition. A blob that stays in its state keeps its place in the index."""
        former = self._entries.pop(blob, _ABSENT)
        if former.data is not None and former.state is not entry.state:
            del self._indexes[former.state][blob]
        if entry.data is not None:
            self._indexes[entry.state][blob] = entry.data
        if entry is not _ABSENT:
            self._entries[blob] = entry

    def _find(self, blob: int) -> _Entry:
        return self._entries.get(blob, _ABSENT)

    # -- the session's life

    def distrust(self) -> None:
        """The peer is a volunteer. It gets all blobs directly from us, and supplies none to another peer."""
        self._sources = _NO_SOURCES
        self.machine = b""
        self.keeps_results = False
        self._has_store = False

    def meet(self, other: SessionBlobs) -> None:
        """Become siblings if the two peers can share files."""
        if self.machine and other.machine == self.machine:
            self.siblings.append(other)
            other.siblings.append(self)

    def close(self) -> None:
        for sibling in self.siblings:
            sibling.siblings.remove(self)
        for blob in list(self._entries):
            self._enter(blob, _ABSENT)

    # -- questions

    @property
    def is_incomplete(self) -> bool:
        """Whether the peer still waits for a blob."""
        return bool(self._session.channel.is_sending_blobs or self.awaited or self.unnamed or self._asked)

    def has(self, blob: int) -> bool:
        """Return whether the blob has a route to the peer, or has arrived."""
        return self._find(blob).state not in _NEW

    def can_supply(self, blob: int) -> bool:
        """Return whether other peers may be sent here for a file."""
        return self._has_store and self._find(blob).state is BlobState.STORED

    def count_held_bytes(self, blobs: Collection[BlobData]) -> int:
        """Return how much of these is on this peer's machine, as blobs or in results."""
        return sum(
            blob.size
            for blob in blobs
            if any(
                peer.has(blob.id) or (blob.origin and blob.origin.node == peer._session.node)
                for peer in (self, *self.siblings)
            )
        )

    @property
    def _is_attached(self) -> bool:
        return not self._session.is_detached

    # -- sending

    def send_sizes(self, blobs: Collection[BlobData], files: tuple[int, ...]) -> None:
        """Let the peer reserve room for the new files among these. Small blobs stay in its memory."""
        if not self._has_store:
            return
        new = {blob for blob in files if self._entries.get(blob, _ABSENT).state in _NEW}
        sizes = tuple(
            (blob.id, blob.size) for blob in blobs if blob.size >= SMALL_BLOB_BYTES and blob.id in new
        )
        for start in range(0, len(sizes), IDS_PER_ITEM):
            item = FileSizes(sizes[start : start + IDS_PER_ITEM])
            self._session.channel.put(item, (2 * ID_BYTES + 1) * len(item.sizes))

    def send(self, now: int, blobs: Collection[BlobData], common: Collection[int] = ()) -> int:
        """Set in motion those that the peer lacks, and return their size. `common` is explained at `OfferBlob`."""
        size = 0
        for blob in blobs:
            entry = self._entries.get(blob.id, _ABSENT)
            if entry is _SENT or entry.state not in _TO_START:
                continue
            size += blob.size
            if entry.state in _NEW:
                self._enter(blob.id, self._start(now, blob, blob.id in common))
            else:
                self._enter(blob.id, self._send_directly(blob, entry.offset))
        return size

    def _start(self, now: int, blob: BlobData, is_common: bool) -> _Entry:
        """Take the first route that suits a new blob, and return the state to which that leads."""
        is_small = blob.size < SMALL_BLOB_BYTES
        digest = _find_digest(blob) if self._would_keep(blob) else b""
        if digest is None:
            return _Entry(BlobState.UNNAMED, blob, is_common)
        if not is_small and (self._list_supplying_siblings(blob.id) or self._awaits_holder(now, blob)):
            return _Entry(BlobState.AWAITED, blob)
        if digest:
            self._ask_store(blob, digest, is_common)
            return _Entry(BlobState.ASKED, blob)
        if is_small:
            return self._send_directly(blob, 0)
        maker = self._ask_maker(now, blob)
        if maker is self:
            return _SENT
        if maker is not None:
            return _Entry(BlobState.AWAITED, blob)
        if name := self._sources.offer(now, blob, is_common):
            self._session.channel.put(BlobOffered(blob.id, name))
            return _SENT
        return self._send_directly(blob, 0)

    def _send_directly(self, blob: BlobData, offset: int) -> _Entry:
        if blob.size < SMALL_BLOB_BYTES:
            self._session.channel.put(SmallBlob(blob.id, blob.to_bytes()), blob.size)
        else:
            self._session.channel.put_blob(blob, offset)
        return _SENT

    def _would_keep(self, blob: BlobData) -> bool:
        return self._has_store or (self._caches_files and blob.size >= limits.CACHED_FILE_BYTES_MIN)

    def _ask_store(self, blob: BlobData, digest: bytes, is_common: bool) -> None:
        question = BlobCached(blob.id, digest, blob.size)
        fetched_bytes_min = SMALL_BLOB_BYTES if is_common or blob.holder else FETCHED_BYTES_MIN
        if self._has_store and blob.size >= fetched_bytes_min:
            window = limits.FILE_WINDOWS_BYTES_MAX // len(self._sources.sessions)
            question = replace(question, secret=self._sources.share_file(blob), window=window)
        self._session.channel.put(question, len(question.digest))

    def send_named(self, now: int) -> None:
        """Start the UNNAMED files that have their digest by now, in the order in which batches have needed them."""
        while self.unnamed:
            blob = next(iter(self.unnamed.values()))
            if blob.is_being_named:
                return
            self._enter(blob.id, self._start(now, blob, self._find(blob.id).is_common))

    # -- waiting for other peers

    def _list_supplying_siblings(self, blob: int) -> list[SessionBlobs]:
        """Return the attached siblings that have the blob or are receiving it."""
        return [
            other for other in self.siblings if other._is_attached and other._find(blob).state in _EXPECTED
        ]

    def _awaits_holder(self, now: int, blob: BlobData) -> bool:
        """Have the machine that had a file earlier serve it. Return True until that has answered."""
        if not (blob.holder and self._has_store) or blob.holder == self._holder_name:
            return False
        peers = (session.blobs for session in self._sources.sessions.values())
        holder = next((other for other in peers if other._holder_name == blob.holder), None)
        if holder is None:
            return self._sources.expects_others(now)
        if not holder._is_attached:
            return False
        if holder._has_store and not holder.has(blob.id):
            digest = _find_digest(blob)
            if not digest:
                return digest is None
            question = BlobCached(blob.id, digest, blob.size, self._sources.share_file(blob))
            holder._session.channel.put(question, len(question.digest))
            holder._enter(blob.id, _Entry(BlobState.SOUGHT))
        return holder._find(blob.id).state is BlobState.SOUGHT

    def _ask_maker(self, now: int, blob: BlobData) -> SessionBlobs | None:
        """Have a blob's origin take it from its result. Return that peer until it has answered.

        Other peers are offered the blob only then, or they might ask for it too early.
        """
        part = blob.origin
        if part is None or part.node not in self._sources.sessions:
            return None
        maker = self._sources.sessions[part.node].blobs
        if not (maker.keeps_results and maker._is_attached):
            return None
        if not maker.has(blob.id) and (name := self._sources.offer(now, blob, False)):
            maker._session.channel.put(BlobInResult(blob.id, name, part.result, part.offset, blob.size))
            maker._enter(blob.id, _SENT)
        return maker if maker._find(blob.id).state in _UNANSWERED else None

    def resolve_awaited(self, now: int) -> None:
        """Point the peer to the blobs that a sibling has stored, and send those that nobody else is about to store."""
        for blob in list(self.awaited.values()):
            siblings = self._list_supplying_siblings(blob.id)
            if location := max((sibling._find(blob.id).location for sibling in siblings), default=""):
                self._session.channel.put(BlobNearby(blob.id, location), len(location))
                self._enter(blob.id, _SENT)
            elif not (siblings or self._awaits_holder(now, blob) or self._ask_maker(now, blob)):
                self._enter(blob.id, _ABSENT)
                self.send(now, [blob])

    # -- the peer's answers

    def on_stored(self, stored: BlobStored) -> None:
        entry = self._find(stored.blob)
        if entry.state in _UNTOLD or entry.state is BlobState.SUSPENDED:
            return
        if stored.location:
            self._enter(stored.blob, _Entry(BlobState.STORED, location=stored.location))
        elif stored.blob in self._asked:
            self._enter(stored.blob, _Entry(BlobState.MISSING, entry.data))
        else:
            self._enter(stored.blob, _Entry(BlobState.UNSHARED))

    def on_wanted(self, now: int, blob: int) -> bool:
        """Send a blob directly. Return True if its data is not at hand, so that it waits for the next `send`."""
        entry = self._find(blob)
        if entry.state in _UNTOLD:
            return False
        self._enter(blob, _WANTED)
        if entry.data is None:
            return True
        self.send(now, [entry.data])
        return False

    # -- blobs that are no longer needed

    def suspend_all_but(self, needed: Collection[int]) -> None:
        """Stop moving the blobs of batches that have left this peer."""
        for blob, offset in self._session.channel.suspend_blobs(needed).items():
            self._enter(blob, _Entry(BlobState.SUSPENDED, offset=offset))
        for blob in (*self.unnamed, *self.awaited):
            if blob not in needed:
                self._enter(blob, _ABSENT)
        for blob in list(self._asked):
            if blob not in needed:  # the peer stops fetching it, so no sibling may wait
                self._enter(blob, _Entry(BlobState.UNSHARED))

    def release(self, blobs: Collection[int]) -> None:
        """Forget blobs that no batch will use again, and let the peer free what it has of them."""
        held = []
        for blob in blobs:
            if entry := self._entries.get(blob):
                if entry != _WANTED:
                    held.append(blob)
                self._enter(blob, _ABSENT)
        for start in range(0, len(held), IDS_PER_ITEM):
            item = ReleaseBlobs(tuple(held[start : start + IDS_PER_ITEM]))
            self._session.channel.put(item, ID_BYTES * len(item.blobs))

    def release_result(self, result: int) -> None:
        if self.keeps_results:
            self._session.channel.put(ReleaseResult(result))
