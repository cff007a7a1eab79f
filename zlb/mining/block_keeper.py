"""Gets found blocks to the node, and keeps the accounts in step with the node's best chain.

A node's "accepted" is not final: a reorganisation may drop the block, and the node may crash before it flushes. And a
block whose answer we never saw may be in the chain. So the ledger follows the chain, and not the answers:

```
 found ──► stored, `pending` ──► answered ──► in the chain ◄──► out of the chain       (`follow` decides)
```

A block is stored before it is submitted, so a later run can submit it. Its payouts count while it is in the chain.
"""

from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager

from msgspec.structs import replace

from zlb.core.errors import ExitCode, ZlbError
from zlb.mining.events import BlockAccepted
from zlb.mining.ledger_format import GENESIS, ChainPoint
from zlb.mining.private_chain import PRIVATE_CHAINS, PrivateChain, flush_node
from zlb.mining.rig import Rig
from zlb.mining.rpc import NodeRpc, RpcRefused
from zlb.protocols.mining.accounts import MinedBlock

BATCH = 1_000
"""Heights in one request. The node limits its size."""
HEIGHT_MAX = 1 << 31
ACCEPTED = "accepted"
LOST_RACE = ("inconclusive", "duplicate-inconclusive", "bad-prevblk")
NO_PARENT = "prev-blk-not-found"
INVALID_BLOCK_CODES = (-22, -25)
REJECTIONS_MAX = 3
"""After this many in a row, further hashing is probably wasted too."""


class BlockKeeper:
    def __init__(self, rpc: NodeRpc, rig: Rig) -> None:
        self._rpc, self._rig, self._store = rpc, rig, rig.store
        self._private = PrivateChain(rpc, rig) if rig.status.chain in PRIVATE_CHAINS else None
        self.is_open = False
        self.pending: deque[tuple[MinedBlock, str]] = deque()
        self._rejections = self._lost = 0
        self._save_failure: ZlbError | None = None

    async def open(self) -> None:
        """Choose the ledger, and queue the blocks that an earlier run could not submit."""
        if self._private is not None:
            await self._private.choose_ledger()
        unanswered = (block for block in self._store.list_with_raw() if not block.answer)
        self.pending.extend((block, raw) for block in unanswered if (raw := self._store.read_raw(block)))
        self.is_open = True

    def add(self, block: MinedBlock, raw: str) -> None:
        self.pending.append((block, raw))
        with self._deferring_failure():
            self._store.add_block(block, raw)

    async def submit_pending(self) -> None:
        while self.pending:
            block, raw = self.pending[0]
            answer = await self._submit(raw)
            self.pending.popleft()
            self._on_answer(block, raw, answer)
        if self._save_failure is not None:
            raise self._save_failure

    async def follow(self, tip: ChainPoint) -> bool:
        """Update the accounts to the chain that ends at `tip`. Return False if that is no longer the node's tip.

        Only our blocks above the ledger's own tip are looked at, a batch at a time. That tip moves with each batch, so
        an interruption leaves the ledger consistent.
        """
        store = self._store
        while True:
            known = store.head.tip
            heights = store.list_heights(known.height, tip.height, BATCH)
            hashes, best = await self._rpc.read_chain(sorted({1, known.height, *heights}))
            if best != tip.hash:
                return False
            if self._private is not None:
                await self._private.on_first_block(hashes[1])
            if known.height and hashes[known.height] != known.hash:
                await self._rewind()
                continue
            if await self._restore_child(tip):
                return False
            reached = ChainPoint(heights[-1], hashes[heights[-1]]) if len(heights) == BATCH else tip
            for block in store.list_blocks(known.height, reached.height):
                self._set_in_chain(block, hashes.get(block.height) == block.hash)
            store.head = replace(store.head, tip=reached)
            if reached == tip:
                break
        while beyond := store.list_newest_in_chain(tip.height, HEIGHT_MAX, BATCH):
            for block in beyond:
                self._set_in_chain(block, False)
        if self._lost:
            self._rig.report.warn(
                f"a reorganisation removed {self._lost} of our blocks, and with them their payouts"
            )
            self._lost = 0
        return True

    async def release_accepted(self) -> None:
        """Discard our copies of accepted blocks, which would be replayed into a test chain restored from a snapshot.

        That looks like a crash before a flush, so the node has to flush first. On public chains the copies stay.
        """
        if self._private is None:
            return
        accepted = [block for block in self._store.list_with_raw() if block.answer == ACCEPTED]
        if accepted and await flush_node(self._rpc) >= self._store.head.tip.height:
            self._store.discard_raw(accepted)

    async def _rewind(self) -> None:
        """Move the ledger's tip back to the highest of our blocks that is still in the chain."""
        up_to, fork = self._store.head.tip.height, None
        while fork is None and (blocks := self._store.list_newest_in_chain(0, up_to, BATCH)):
            hashes, _ = await self._rpc.read_chain([block.height for block in blocks])
            fork = next((ChainPoint(b.height, b.hash) for b in blocks if hashes[b.height] == b.hash), None)
            up_to = blocks[-1].height - 1
        self._store.head = replace(self._store.head, tip=fork or GENESIS)

    def _set_in_chain(self, block: MinedBlock, in_chain: bool) -> None:
        self._lost += block.in_chain and not in_chain
        self._store.accounts.set_in_chain(block, in_chain)

    async def _restore_child(self, tip: ChainPoint) -> bool:
        """Resubmit our block on top of `tip`, if there is one: a killed node forgets what it had not flushed."""
        for block in self._store.list_blocks(tip.height, tip.height + 1):
            if block.previous == tip.hash and block.answer and (raw := self._store.read_raw(block)):
                if await self._submit(raw):
                    self._store.discard_raw([block])
                    continue
                self._rig.report.warn_sparingly("the node lacks blocks that we found: submitting them again")
                if block.answer != ACCEPTED and not block.in_chain:
                    self._on_answer(block, raw, "")
                return True
        return False

    @contextmanager
    def _deferring_failure(self) -> Iterator[None]:
        """A full disk must not cost a block, so the run ends only once all are submitted."""
        try:
            yield
        except ZlbError as error:
            self._save_failure = error

    async def _submit(self, raw: str) -> str:
        try:
            return await self._rpc.call(str, "submitblock", raw)
        except RpcRefused as error:
            if error.code not in INVALID_BLOCK_CODES:
                raise
            return error.reason or "invalid"

    def _on_answer(self, block: MinedBlock, raw: str, answer: str) -> None:
        block.answer = ACCEPTED if answer in ("", "duplicate") else answer
        accounts, report = self._store.accounts, self._rig.report
        accounts.record(block)
        if block.answer == ACCEPTED:
            if block.height > self._store.head.tip.height:
                # `follow` confirms it before the next coinbase is planned
                accounts.set_in_chain(block, True)
            with self._deferring_failure():
                self._store.save()
            self._rejections = 0
            self._rig.status.blocks += 1
            report.emit(BlockAccepted(block.height, block.hash, block.settlement.paid))
        elif answer in LOST_RACE:
            report.warn(f"block {block.height} is stale: the chain has moved on ({answer})")
        elif answer == NO_PARENT:
            report.warn(f"the node lacks the parent of block {block.height}: it is submitted again later")
        else:
            path = self._store.export(block, raw)
            self._store.discard_raw([block])
            report.warn(f"the node rejected block {block.height}: {answer:.100}; it is saved as {path}")
            self._rejections += 1
            if self._rejections >= REJECTIONS_MAX:
                raise ZlbError(f"the node rejected {REJECTIONS_MAX} blocks in a row", ExitCode.FAILED)
