"""Keeps one ledger per regtest or signet chain.

Such chains are deleted and started again under the same name and genesis block. A ledger that outlived its chain would
pay the wallets of the old one. So a chain is identified by its first block, which the node is made to flush at once.
After that, a node that has never heard of this block has another chain, and has not merely crashed.
"""

from msgspec import Struct
from msgspec.structs import replace

from zlb.core.errors import ExitCode, ZlbError
from zlb.mining.ledger_format import ChainPoint
from zlb.mining.rig import Rig
from zlb.mining.rpc import MethodForbidden, NodeRpc, RpcRefused

PRIVATE_CHAINS = ("regtest", "signet")
"""Only signets that need no signatures can be mined with a ledger, so the public one does not occur."""


class _UtxoSetInfo(Struct):
    height: int


async def flush_node(rpc: NodeRpc) -> int:
    """Make the node write its chain to disk, and return the height. On a public chain this would take minutes."""
    return (await rpc.call(_UtxoSetInfo, "gettxoutsetinfo", "none")).height


class PrivateChain:
    def __init__(self, rpc: NodeRpc, rig: Rig) -> None:
        self._rpc, self._store, self._report = rpc, rig.store, rig.report

    async def choose_ledger(self) -> None:
        """Before any mining, switch to the ledger of the node's chain, or to a new one."""
        is_right, earlier = await self._compare()
        if not is_right:
            kept = self._store.set_aside(self._store.list_earlier()[earlier] if earlier else None)
            action = "continuing its earlier ledger" if earlier else "starting a new ledger"
            self._report.warn(
                f"the node's chain has changed since the last run: {action}; the previous one is now {kept}"
            )

    async def on_first_block(self, first: str | None) -> None:
        """Take the node's current block at height 1. Raise `ZlbError` if its chain was replaced while we mined."""
        known = self._store.head.first_block
        if first == (known.hash if known else None):
            return
        if not (await self._compare())[0]:
            why = "the node's chain was replaced: check --address, and restart zlb mine to switch ledgers"
            raise ZlbError(why, ExitCode.FAILED)
        if first is not None:
            try:
                await flush_node(self._rpc)
            except (RpcRefused, MethodForbidden) as error:
                self._report.say(f"{error}; if the node crashes before it flushes, a new ledger is started")
            self._store.head = replace(self._store.head, first_block=ChainPoint(1, first))
            self._store.save()

    async def _compare(self) -> tuple[bool, ChainPoint | None]:
        """Return whether the ledger fits the node's chain, and the anchor of an earlier ledger that does."""
        own, others = self._store.find_anchor(), list(self._store.list_earlier())
        if not (own or others):
            return True, None
        hashes, _ = await self._rpc.read_chain(sorted({point.height for point in (own, *others) if point}))
        earlier = next((point for point in others if hashes[point.height] == point.hash), None)
        if own is None:
            return earlier is None, earlier
        return hashes[own.height] == own.hash or await self._was_reorganised_away(own), earlier

    async def _was_reorganised_away(self, block: ChainPoint) -> bool:
        try:
            return bool(await self._rpc.call(str, "getblockheader", block.hash, False))
        except RpcRefused, MethodForbidden:
            return False
