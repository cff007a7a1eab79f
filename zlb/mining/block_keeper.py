"""Gets found blocks to the node, and keeps the accounts in step with the node's best chain."""

from __future__ import annotations

from collections import deque

from msgspec import Struct

from zlb.core.errors import ExitCode, ZlbError
from zlb.mining.events import BlockAccepted
from zlb.mining.rig import Rig
from zlb.mining.rpc import NodeRpc, RpcRefused
from zlb.protocols.mining.accounts import MinedBlock
from zlb.protocols.mining.templates import BlockTemplate

PRIVATE_CHAINS = ("regtest", "signet")
ACCEPTED = "accepted"
LOST_RACE = ("inconclusive", "duplicate-inconclusive", "bad-prevblk")
NO_PARENT = "prev-blk-not-found"
INVALID_BLOCK_CODES = (-22, -25)
REJECTIONS_MAX = 3
"""After this many in a row, further hashing is probably wasted too."""


class _UtxoSetInfo(Struct):
    height: int


class BlockKeeper:
    def __init__(self, rpc: NodeRpc, rig: Rig) -> None:
        self._rpc, self._rig, self._store, self._accounts = rpc, rig, rig.store, rig.store.accounts
        unanswered = (block for block in self._accounts.blocks.values() if not block.answer)
        self.pending = deque((block, raw) for block in unanswered if (raw := self._store.read_raw(block)))
        self._tip: tuple[int, str | None] = 0, None
        """The chain that the accounts describe."""
        self._rejections = 0
        self._save_failure: ZlbError | None = None

    def add(self, block: MinedBlock, raw: str) -> None:
        self.pending.append((block, raw))
        try:
            self._store.add_block(block, raw)
        except ZlbError as error:  # a full disk must not cost the block
            self._save_failure = error

    async def submit_pending(self) -> None:
        while self.pending:
            block, raw = self.pending[0]
            answer = await self._submit(raw)
            self.pending.popleft()
            self._on_answer(block, raw, answer)
        if self._save_failure is not None:
            raise self._save_failure

    async def follow(self, template: BlockTemplate) -> bool:
        """Update the accounts to the chain that `template` extends. Return False if the template is outdated."""
        height, tip = self._tip
        blocks = [block for block in self._accounts.blocks.values() if block.height > height]
        hashes, best = await self._rpc.read_chain(sorted({height, *(block.height for block in blocks)}))
        if height and hashes[height] != tip:
            self._tip = 0, None
            self._store.reload_blocks()
            return await self.follow(template)
        if best != template.previousblockhash or await self._restore_child(best, blocks):
            return False
        lost = sum(block.in_chain and hashes[block.height] != block.hash for block in blocks)
        for block in blocks:
            self._accounts.set_in_chain(block, hashes[block.height] == block.hash)
        if lost:
            self._rig.report.warn(
                f"a reorganisation removed {lost} of our blocks, and with them their payouts"
            )
        self._tip = template.height - 1, best
        self._accounts.evict_blocks(template.height - 1)
        return True

    async def release_accepted(self) -> None:
        """Discard our copies of accepted blocks, which would be replayed into a test chain that is reset later.

        A reset looks like a crash before the first flush, so the node has to flush first. `gettxoutsetinfo` forces
        that, but takes minutes on public chains. Those are never reset, so their copies stay.
        """
        if self._rig.status.chain not in PRIVATE_CHAINS:
            return
        self._store.reload_blocks()
        if accepted := [block for block in self._accounts.blocks.values() if block.answer == ACCEPTED]:
            flushed = await self._rpc.call(_UtxoSetInfo, "gettxoutsetinfo", "none")
            if flushed.height >= self._tip[0]:
                self._store.discard_raw(accepted)

    async def _restore_child(self, tip: str, blocks: list[MinedBlock]) -> bool:
        """Resubmit our block on top of `tip`, if there is one: a killed node forgets what it had not flushed."""
        for block in blocks:
            if block.previous == tip and block.answer and (raw := self._store.read_raw(block)):
                if not await self._submit(raw):
                    if block.answer != ACCEPTED:
                        self._on_answer(block, raw, "")
                    return True
                self._store.discard_raw([block])
        return False

    async def _submit(self, raw: str) -> str:
        try:
            return await self._rpc.call(str, "submitblock", raw)
        except RpcRefused as error:
            if error.code not in INVALID_BLOCK_CODES:
                raise
            return error.reason or "invalid"

    def _on_answer(self, block: MinedBlock, raw: str, answer: str) -> None:
        block.answer = ACCEPTED if answer in ("", "duplicate") else answer
        self._accounts.record(block)
        report = self._rig.report
        if block.answer == ACCEPTED:
            if block.height > self._tip[0]:  # `follow` confirms it before the next coinbase is planned
                self._accounts.set_in_chain(block, True)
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
