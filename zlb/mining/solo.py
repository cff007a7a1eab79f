"""Solo mining: follows a node's block templates, and pays the window in each coinbase.

Payouts are part of what is hashed, so each template fixes who gets what, and solutions keep arriving for templates that
were replaced long ago. Keeping only the latest would throw away a block that may still win its race. So every template
that was handed out stays as a *draft*, with its transactions and settlement, and all drafts on one parent share a
*round*, which yields one block at most.

```
 node ── template ──► _update ──► draft ──► hashers, Stratum miners ── solution ──► _on_candidate
   ▲                   │  ▲                                                              │
   └── submitblock ────┘  └───────────────── pending block (`BlockKeeper`) ◄─────────────┘
```

Everything here runs in one asyncio loop. Solutions and the long poll only leave their result and wake `_update`, which
brings the ledger up to the template's parent before it plans a coinbase. Otherwise a debt could be paid twice.
"""

import asyncio
import math
import secrets
import time
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from zlb.core import limits
from zlb.core.errors import ExitCode, ZlbError
from zlb.drivers.async_waits import run_until, wait_until
from zlb.mining import transactions
from zlb.mining.block_keeper import BlockKeeper
from zlb.mining.hashers import HashingWork
from zlb.mining.ledger_format import ChainPoint
from zlb.mining.options import COINBASE_OVERHEAD_BYTES, SoloOptions
from zlb.mining.private_chain import PRIVATE_CHAINS
from zlb.mining.rig import Reporter, Rig
from zlb.mining.rpc import NodeNotReady, NodeRpc, NodeUnavailable
from zlb.mining.stratum_server import StratumServer
from zlb.mining.template_source import ChainInfo, TemplateSource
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
    valid_times: range


async def identify_chain(
    rpc: NodeRpc, options: SoloOptions, report: Reporter, stopping: asyncio.Event
) -> str:
    """Wait for the node to start, and check the options against its network."""
    while True:
        try:
            chain = (await rpc.call(ChainInfo, "getblockchaininfo")).chain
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
        self._server = StratumServer(rig, options, self._on_solution, self._on_candidate)
        self._templates = TemplateSource(rpc, rig.status.chain, rig.report)
        self._drafts: dict[HeaderTemplate, _BlockDraft] = {}
        self._round = _BlockRound()
        self._due_at = time.monotonic() + options.every_s
        self._version, self._refresh_at = ("", ""), 0.0
        self._wake = asyncio.Event()
        self._poll: asyncio.Task[BlockTemplate | None] | None = None
        rig.block_s_min = options.every_s
        rig.forfeit_listeners.append(self._refresh)

    async def run(self) -> None:
        """Mine until enough blocks are accepted or the rig is stopped."""
        try:
            if self._options.serve is not None:
                await self._server.listen(*self._options.serve)
            await run_until(self._rig.stopping, self._follow_node())
        finally:
            self._server.close()
            await self._rig.disconnect()
        if not self._keeper.is_open:
            return
        try:
            async with asyncio.timeout(LAST_SUBMISSION_S):
                await self._keeper.submit_pending()
                while not await self._keeper.follow(await self._read_tip()):
                    pass
                await self._keeper.release_accepted()
        except NodeUnavailable, TimeoutError:
            if self._keeper.pending:
                self._rig.report.warn("a found block has not reached the node: the next run submits it")

    @property
    def _is_finished(self) -> bool:
        wanted = self._options.blocks
        return wanted is not None and self._rig.status.blocks + len(self._keeper.pending) >= wanted

    @property
    def _needs_long_poll(self) -> bool:
        """Not if blocks come at once: the poll would leave a cached template, which the next run has to wait out."""
        options, rig = self._options, self._rig
        is_instant = rig.status.chain == "regtest" and rig.is_local and not options.every_s
        return not (is_instant and options.blocks)

    async def _read_tip(self) -> ChainPoint:
        height = (await self._rpc.call(ChainInfo, "getblockchaininfo")).blocks
        hashes, _ = await self._rpc.read_chain([height])
        return ChainPoint(height, hashes[height])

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
        if check_sync:
            await self._templates.require_synchronised()
        if not self._keeper.is_open:
            await self._keeper.open()
        await self._keeper.submit_pending()
        if self._is_finished:
            return 0
        block = None
        if self._poll is not None and self._poll.done():
            block, self._poll = self._poll.result(), None
        elif not self._drafts and self._rig.status.chain in PRIVATE_CHAINS:
            block = await self._templates.fetch_with_mempool()
        block = block or await self._templates.fetch()
        tip = ChainPoint(block.height - 1, block.previousblockhash)
        if not await self._keeper.follow(tip) or self._keeper.pending:
            return 0
        now, version = time.monotonic(), (block.previousblockhash, block.longpollid)
        if now >= self._refresh_at or version != self._version:  # the long poll also reports our own blocks
            is_due = now >= self._due_at
            await self._hand_out(block, is_due)
            self._version = version
            self._refresh_at = min(now + self._options.refresh_s, math.inf if is_due else self._due_at)
        if self._poll is None and block.longpollid and self._needs_long_poll:
            self._poll = asyncio.create_task(self._long_poll(block.longpollid))
        return self._refresh_at - time.monotonic()

    def _refresh(self) -> None:
        self._refresh_at = 0.0
        self._wake.set()

    async def _long_poll(self, poll_id: str) -> BlockTemplate | None:
        """Only one is open at a time: each occupies one of the node's few RPC threads."""
        block = None
        with suppress(NodeUnavailable):  # the ordinary call that follows reports it
            block = await self._templates.fetch(poll_id, LONG_POLL_S)
        if block is None or block.longpollid == poll_id:
            await wait_until(self._rig.stopping, RETRY_S)
        self._wake.set()
        return block

    async def _hand_out(self, block: BlockTemplate, is_due: bool) -> None:
        options, rig, accounts = self._options, self._rig, self._rig.store.accounts
        parent_time = await self._templates.read_testnet_parent_time(block) if options.serve else None
        valid_times = block.valid_times(int(time.time()), parent_time)
        if options.serve:
            block = replace(block, curtime=block.time_for_rolling(valid_times))
        room_max = (
            options.max_coinbase - COINBASE_OVERHEAD_BYTES if options.serve else limits.PAYOUT_BYTES_MAX
        )
        room = min(block.room_for_payouts(), room_max)
        terms, settlement = accounts.settle(block.coinbasevalue, room, transactions.script_of)
        template = transactions.build_header_template(block, settlement.paid, b"zlb" + secrets.token_bytes(8))
        if not self._drafts:
            await self._propose(block, template)
        if self._round.is_solved or self._round.previous != block.previousblockhash:
            self._round = _BlockRound(block.previousblockhash)
        self._drafts[template] = _BlockDraft(block, settlement, self._round, is_due, valid_times)
        if len(self._drafts) > limits.MINING_TEMPLATES_MAX:
            del self._drafts[next(iter(self._drafts))]
        target, rig.status.height = template.block_target, block.height
        accounts.window.size = options.window or max(
            WINDOW_BLOCKS * expected_hashes(target), WINDOW_HASHES_MIN
        )
        share_target = max(target, SHARE_TARGET) if is_due else SHARE_TARGET
        on_solution = partial(self._on_solution, template)
        work = HashingWork(template, EXTRANONCE_BYTES, share_target, BIP320_MASK, on_solution, terms)
        rig.switch(work, is_due)
        self._server.set_work(template)

    async def _propose(self, block: BlockTemplate, template: HeaderTemplate) -> None:
        """Have the node validate the first block before any hashing (BIP 23)."""
        extranonce = bytes(EXTRANONCE_BYTES)
        raw = transactions.serialize_block(block, template, Solution(template.header(extranonce), extranonce))
        reason = await self._rpc.call(str, "getblocktemplate", {"mode": "proposal", "data": raw})
        if reason and not reason.startswith("inconclusive"):
            raise ZlbError(f"the node would reject our block: {reason:.100}", ExitCode.FAILED)

    def _on_solution(self, template: HeaderTemplate, solution: Solution) -> None:
        draft = self._drafts.get(template)
        self._rig.note_solution(solution)
        self._rig.count_share("accepted" if draft is not None and draft.round is self._round else "stale")
        self._on_candidate(template, solution)

    def _on_candidate(self, template: HeaderTemplate, solution: Solution) -> None:
        draft = self._drafts.get(template)
        if draft is None or solution.value > template.block_target or solution.time not in draft.valid_times:
            return
        if draft.round.is_solved or not draft.is_due or self._is_finished:
            return
        draft.round.is_solved, block = True, draft.block  # a late block is submitted too: it may win the race
        mined = MinedBlock(solution.block_hash, block.previousblockhash, block.height, draft.settlement)
        self._keeper.add(mined, transactions.serialize_block(block, template, solution))
        self._refresh()
        if draft.round is self._round:
            self._rig.switch(None)
            every_s = self._options.every_s
            self._due_at = max(self._due_at + every_s, time.monotonic() + every_s / 2)
