"""Asks a node for block templates."""

import asyncio
import time
from typing import Annotated

from msgspec import Meta, Struct

from zlb.core.errors import ExitCode, ZlbError
from zlb.mining.rig import Reporter
from zlb.mining.rpc import SYNCING, TIMEOUT_S, MethodForbidden, NodeNotReady, NodeRpc, RpcRefused
from zlb.protocols.mining.templates import BlockTemplate

TEMPLATE_CACHE_S = 7.0
"""A node reuses a template, whatever enters its mempool, until over five whole seconds have passed."""
RECHECK_S = 0.25
TESTNETS = ("test", "testnet4")
OP_TRUE = "51"


class ChainInfo(Struct):
    chain: Annotated[str, Meta(pattern=r"^[a-z0-9]{1,16}\Z")]
    blocks: int
    headers: int
    initialblockdownload: bool = True


class _Header(Struct):
    time: int


class TemplateSource:
    def __init__(self, rpc: NodeRpc, chain: str, report: Reporter) -> None:
        self._rpc, self._chain, self._report = rpc, chain, report
        self._request = {"rules": ["segwit", *(["signet"] if chain == "signet" else [])]}

    async def require_synchronised(self) -> None:
        """On test networks a node gives templates even while it is far behind, or has not yet received any headers."""
        info = await self._rpc.call(ChainInfo, "getblockchaininfo")
        if info.initialblockdownload and (info.headers > info.blocks or self._chain in TESTNETS):
            raise NodeNotReady(f"{SYNCING} (block {info.blocks:,} of {info.headers:,})", ExitCode.UNREACHABLE)

    async def fetch(self, poll_id: str = "", timeout_s: float = TIMEOUT_S) -> BlockTemplate:
        """With a `poll_id`, wait until that template is outdated."""
        request = {**self._request, "longpollid": poll_id} if poll_id else self._request
        block = await self._rpc.call(BlockTemplate, "getblocktemplate", request, timeout_s=timeout_s)
        if block.signet_challenge not in ("", OP_TRUE):
            why = "blocks of this signet need a signature: run its miner with --grind-cmd='zlb mine grind'"
            raise ZlbError(why, ExitCode.USAGE)
        return block

    async def fetch_with_mempool(self) -> BlockTemplate:
        """Return a template that was built after the transactions that are now in the mempool arrived."""
        try:
            waiting = set(await self._rpc.call(list[str], "getrawmempool"))
        except (RpcRefused, MethodForbidden) as error:
            self._report.say(f"{error}; the first block may lack transactions of the last 5 s")
            waiting = set()
        block = first = await self.fetch()
        if waiting <= {tx.txid for tx in block.transactions}:
            return block
        self._report.say("waiting for the node to update its cached block template")
        deadline = time.monotonic() + TEMPLATE_CACHE_S  # some transactions may never be included
        while block.longpollid == first.longpollid and time.monotonic() < deadline:
            await asyncio.sleep(RECHECK_S)
            block = await self.fetch()
        return block

    async def read_testnet_parent_time(self, block: BlockTemplate) -> int | None:
        """Return None on chains where the difficulty does not depend on it."""
        if self._chain not in TESTNETS:
            return None
        return (await self._rpc.call(_Header, "getblockheader", block.previousblockhash)).time
