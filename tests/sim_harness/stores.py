"""Calls with input files on real nodes. Each peer's store is modelled, and survives its crashes."""

import random
from collections import Counter, defaultdict

from tests.sim_harness.calls import SLOTS, Call, CallsScenario, Data
from zlb.core import limits
from zlb.core.limits import SECOND
from zlb.protocols.transfer.file_fetches import FileMissing, FileSegment
from zlb.wire.call_batches import Finished
from zlb.wire.call_messages import BlobCached, BlobPiece, BlobStored
from zlb.wire.function_messages import DataPiece


class FileData(Data):
    """Its content depends on its size and `version`, and differs from piece to piece."""

    is_streamed = True

    def __init__(self, number, size, version=0):
        super().__init__(number, size)
        rng = random.Random(size + version)
        self.cache_name = rng.randbytes(32)
        self._content = (rng.randbytes(1009) * (size // 1009 + 1))[:size]

    def to_bytes(self):
        return self._content

    def read(self, offset, size):
        return memoryview(self._content)[offset : offset + size]


class StoresScenario(CallsScenario):
    """`sent` counts the bytes of large data by sender, and `sent_directly` those that no peer has fetched."""

    def __init__(self, peers, seed=1, **options):
        super().__init__(seed, [], peers=peers, **options)
        self.entries = defaultdict(bytearray)
        """Also partial ones, by peer and digest."""
        self.questions = {}
        self.sent, self.sent_directly = Counter(), 0
        self.rewrite = lambda src, message: message
        send = self.world.network.send

        def count(src, to, message):
            if isinstance(message, DataPiece):
                self.sent[src] += len(message.content)
            elif isinstance(message, BlobPiece):
                self.sent[src] += len(message.data)
                self.sent_directly += len(message.data)
            send(src, to, self.rewrite(src, message))

        self.world.network.send = count

    def wait(self, ns):
        self.world.run(self.world.now + ns)

    def start(self, file, calls=0):
        """By default, fill all slots."""
        self.world.run(max(self.world.now, 3 * SECOND))
        self.submit([Call(SECOND, 99, file) for _ in range(calls or SLOTS * len(self.peers))])

    def complete(self):
        self.wait(600 * SECOND)
        assert all(isinstance(call.outcome, Finished) for call in self.calls)

    def _boot(self, name, *arguments):
        def read(run, blob, offset, size):
            return bytes(self.entries[name, self.questions[name, run, blob].digest][offset : offset + size])

        node = super()._boot(name, *arguments)
        self.pools[name].driver.read_file = read
        return node

    def _store(self, name, run, change):
        if not isinstance(change, BlobCached | FileSegment):
            super()._store(name, run, change)
            return
        if isinstance(change, BlobCached):
            self.questions[name, run, change.blob] = change
        wanted = self.questions[name, run, change.blob]
        entry = self.entries[name, wanted.digest]
        if isinstance(change, FileSegment):
            entry += b"".join(change.pieces)
        if len(entry) == wanted.size:
            self.pools[name].blobs[run, change.blob] = entry
            self.tell(name, run, BlobStored(change.blob, f"{name} {run} {wanted.size}"))
        elif not wanted.window:
            self.tell(name, run, BlobStored(change.blob, ""))
        elif change is wanted:
            assert len(entry) % limits.FILE_SEGMENT_BYTES == 0
            self.tell(name, run, FileMissing(change.blob, len(entry)))

    def tell(self, name, run, report):
        told = self.pools[name].node

        def step(node, now):
            return node.on_call_reports(now, [(run, report, None)]) if node is told else []

        self.world.call(self.world.now, name, step)
