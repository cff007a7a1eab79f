"""Solo mining: follows a node's block templates, and pays the window in each coinbase."""

from __future__ import annotations

import asyncio
import math
import secrets
import time
from contextlib import suppress
from functools import partial
from typing import Annotated, NamedTuple

from msgspec import Meta, Struct

from zlb.core import limits
from zlb.core.errors import ExitCode, ZlbError
from zlb.mining import transactions
from zlb.mining.block_keeper import PRIVATE_CHAINS, BlockKeeper
from zlb.mining.hashers import HashingWork
from zlb.mining.options import SoloOptions
from zlb.mining.rig import Reporter, Rig
from zlb.mining.rpc import SYNCING, NodeNotReady, NodeRpc, NodeUnavailable
from zlb.mining.stratum_server import StratumServer
from zlb.mining.waiting import run_until, wait_until
from zlb.protocols.mining.accounts import MinedBlock, Settlement
from zlb.protocols.mining.addresses import parse_address
from zlb.protocols.mining.headers import BIP320_MASK, HASHES, HeaderTemplate, Solution, expected_hashes
from zlb.protocols.mining.miner_session import EXTRANONCE_BYTES
from zlb.protocols.mining.templates import BlockTemplate

RETRY_S = 0.5
LONG_POLL_S = 3600.0
LAST_SUBMISSION_S = 2.0
SHARE_TARGET = (HASHES >> 28) - 1
"""Shares only feed the display. A core finds one every few seconds."""
WINDOW_BLOCKS, WINDOW_HASHES_MIN = 2, 1 << 32
OP_TRUE = "51"


class _ChainInfo(Struct):
    chain: Annotated[str, Meta(pattern=r"^[a-z0-9]{1,16}\Z")]
    blocks: int
    headers: int
    initialblockdownload: bool = True


class _BlockRound(Struct):
    """All work on one parent. It yields at most one block."""

    previous: str = ""
    is_solved: bool = False


class _BlockDraft(NamedTuple):
    block: BlockTemplate
    settlement: Settlement
    round: _BlockRound
    is_due: bool
    """False while `--every` holds the next block back."""


async def identify_chain(
    rpc: NodeRpc, options: SoloOptions, report: Reporter, stopping: asyncio.Event
) -> str:
    """Wait for the node to start, and check the options against its network."""
    while True:
        try:
            chain = (await rpc.call(_ChainInfo, "getblockchaininfo")).chain
            break
        except NodeNotReady as error:
            report.warn_sparingly(f"{error}: waiting")
            await wait_until(stopping, RETRY_S)
    try:
        parse_address(options.address, chain)
    except ValueError as error:
        raise ZlbError(str(error), ExitCode.USAGE) from None
    if options.every_s and chain not in PRIVATE_CHAINS:
        raise ZlbError(
            f"--every discards blocks, so it is for regtest and signet, not {chain}", ExitCode.USAGE
        )
    return chain


class SoloMining:
    def __init__(self, options: SoloOptions, rpc: NodeRpc, rig: Rig) -> None:
        self._options, self._rpc, self._rig = options, rpc, rig
        self._keeper = BlockKeeper(rpc, rig)
        self._server = StratumServer(rig, options.share_difficulty, self._on_solution)
        self._request = {"rules": ["segwit", *(["signet"] if rig.status.chain == "signet" else [])]}
        self._drafts: dict[HeaderTemplate, _BlockDraft] = {}
        self._round = _BlockRound()
        self._due_at = time.monotonic() + options.every_s
        self._version, self._refresh_at = ("", ""), 0.0
        self._wake = asyncio.Event()
        self._poll: asyncio.Task[BlockTemplate | None] | None = None
        rig.operator, rig.block_s_min, rig.on_forfeit = options.address, options.every_s, self._refresh

    async def run(self) -> None:
        """Mine until enough blocks are accepted or the rig is stopped."""
        try:
            if self._options.serve is not None:
                await self._server.listen(*self._options.serve)
            await run_until(self._rig.stopping, self._follow_node())
        finally:
            self._server.close()
            await self._rig.disconnect()
        try:
            async with asyncio.timeout(LAST_SUBMISSION_S):
                await self._keeper.submit_pending()
                while not await self._keeper.follow(await self._fetch()):
                    pass
                await self._keeper.release_accepted()
        except (NodeUnavailable, TimeoutError):
            if self._keeper.pending:
                self._rig.report.warn("a found block has not reached the node: the next run submits it")

    @property
    def _is_finished(self) -> bool:
        wanted = self._options.blocks
        return wanted is not None and self._rig.status.blocks + len(self._keeper.pending) >= wanted

    async def _follow_node(self) -> None:
        outage: tuple[type, ExitCode] | None = None
        while self._keeper.pending or not self._is_finished:
            try:
                wait_s = await self._update(check_sync=outage is not None or not self._drafts)
            except NodeUnavailable as error:
                if not (self._drafts or outage or isinstance(error, NodeNotReady)):
                    raise
                if outage != (outage := (type(error), error.exit_code)):
                    self._rig.report.warn(f"{error}; retrying")
                await wait_until(self._rig.stopping, RETRY_S)
                continue
            if outage is not None:
                outage = None
                self._rig.report.say("the node is ready")
            await wait_until(self._wake, wait_s)

    async def _update(self, check_sync: bool) -> float:
        """Submit what was found, and hand out new work. Return the seconds until that has to be refreshed."""
        self._wake.clear()
        await self._keeper.submit_pending()
        if self._is_finished:
            return 0
        if check_sync:
            await self._require_synchronised()
        block = None
        if self._poll is not None and self._poll.done():
            block, self._poll = self._poll.result(), None
        block = block or await self._fetch()
        if not await self._keeper.follow(block) or self._keeper.pending:
            return 0
        now, version = time.monotonic(), (block.previousblockhash, block.longpollid)
        if now >= self._refresh_at or version != self._version:  # the long poll also reports our own blocks
            is_due = now >= self._due_at
            await self._hand_out(block, is_due)
            self._version = version
            self._refresh_at = min(now + self._options.refresh_s, math.inf if is_due else self._due_at)
        if self._poll is None and block.longpollid:
            self._poll = asyncio.create_task(self._long_poll(block.longpollid))
        return self._refresh_at - time.monotonic()

    def _refresh(self) -> None:
        self._refresh_at = 0.0
        self._wake.set()

    async def _require_synchronised(self) -> None:
        """On test networks a node gives templates even while it is far behind."""
        info = await self._rpc.call(_ChainInfo, "getblockchaininfo")
        if info.initialblockdownload and info.headers > info.blocks:
            raise NodeNotReady(f"{SYNCING} (block {info.blocks:,} of {info.headers:,})", ExitCode.UNREACHABLE)

    async def _fetch(self) -> BlockTemplate:
        return await self._rpc.call(BlockTemplate, "getblocktemplate", self._request)

    async def _long_poll(self, poll_id: str) -> BlockTemplate | None:
        """Only one is open at a time: each occupies one of the node's few RPC threads."""
        block, request = None, {**self._request, "longpollid": poll_id}
        with suppress(NodeUnavailable):  # the ordinary call that follows reports it
            block = await self._rpc.call(BlockTemplate, "getblocktemplate", request, timeout_s=LONG_POLL_S)
        if block is None or block.longpollid == poll_id:
            await wait_until(self._rig.stopping, RETRY_S)
        self._wake.set()
        return block

    async def _hand_out(self, block: BlockTemplate, is_due: bool) -> None:
        options, rig, accounts = self._options, self._rig, self._rig.store.accounts
        room_max = limits.STRATUM_PAYOUT_BYTES_MAX if options.serve else limits.PAYOUT_BYTES_MAX
        room = min(block.room_for_payouts(), room_max)
        terms, settlement = accounts.settle(
            block.coinbasevalue, options.address, room, transactions.script_of
        )
        template = transactions.build_header_template(block, settlement.paid, b"zlb" + secrets.token_bytes(8))
        if not self._drafts:
            await self._propose(block, template)
        if self._round.is_solved or self._round.previous != block.previousblockhash:
            self._round = _BlockRound(block.previousblockhash)
        self._drafts[template] = _BlockDraft(block, settlement, self._round, is_due)
        if len(self._drafts) > limits.MINING_TEMPLATES_MAX:
            del self._drafts[next(iter(self._drafts))]
        target, rig.status.height = template.block_target, block.height
        accounts.window.size = options.window or max(
            WINDOW_BLOCKS * expected_hashes(target), WINDOW_HASHES_MIN
        )
        share_target = max(target, SHARE_TARGET) if is_due else SHARE_TARGET
        on_solution = partial(self._on_solution, template)
        work = HashingWork(template, EXTRANONCE_BYTES, share_target, BIP320_MASK, on_solution, terms)
        rig.switch(work if is_due or not rig.is_local else None)  # peers keep hashing, for credit
        self._server.set_work(template)

    async def _propose(self, block: BlockTemplate, template: HeaderTemplate) -> None:
        """Have the node validate the first block before any hashing (BIP 23)."""
        if block.signet_challenge not in ("", OP_TRUE):
            why = "blocks of this signet need a signature: run its miner with --grind-cmd='zlb mine grind'"
            raise ZlbError(why, ExitCode.USAGE)
        extranonce = bytes(EXTRANONCE_BYTES)
        raw = transactions.serialize_block(block, template, Solution(template.header(extranonce), extranonce))
        reason = await self._rpc.call(str, "getblocktemplate", {"mode": "proposal", "data": raw})
        if reason and not reason.startswith("inconclusive"):
            raise ZlbError(f"the node would reject our block: {reason:.100}", ExitCode.FAILED)

    def _on_solution(self, template: HeaderTemplate, solution: Solution) -> None:
        draft = self._drafts.get(template)
        is_current = draft is not None and draft.round is self._round
        self._rig.note_solution(solution)
        self._rig.count_share("accepted" if is_current else "stale")
        if draft is None or solution.value > template.block_target:
            return
        if draft.round.is_solved or not draft.is_due or self._is_finished:
            return
        draft.round.is_solved, block = True, draft.block  # a late block is submitted too: it may win the race
        mined = MinedBlock(solution.block_hash, block.previousblockhash, block.height, draft.settlement)
        self._keeper.add(mined, transactions.serialize_block(block, template, solution))
        self._refresh()
        if is_current:
            self._rig.switch(None)
            every_s = self._options.every_s
            self._due_at = max(self._due_at + every_s, time.monotonic() + every_s / 2)
