"""The answer to `getblocktemplate` (BIP 22, BIP 145), under the node's field names."""

from typing import Annotated

from msgspec import Meta, Struct

from zlb.core.message import Count, Word
from zlb.protocols.mining.stratum import Hex, Hex4, Hex32

OVERHEAD_BYTES = 240
"""The header, the transaction count, and our coinbase without its paying outputs, rounded up."""
P2PKH_OUTPUT_BYTES, P2PKH_SIGOP_COST = 34, 4
WEIGHT_PER_BYTE = 4
TIME_ROLL_S_MAX = 600
"""How far a Stratum miner may advance a job's time and still earn credit."""
FUTURE_S_MAX = 7200
TESTNET_DELAY_S = 1200
"""On testnet, a block more than this after its parent must have the minimum difficulty in its header."""


class TemplateTransaction(Struct, gc=False):
    data: str
    txid: Hex32
    weight: Count
    sigops: Count = 0


class BlockTemplate(Struct):
    version: Word
    previousblockhash: Hex32
    transactions: list[TemplateTransaction]
    coinbasevalue: Annotated[int, Meta(ge=0, le=21 * 10**14)]
    curtime: Word
    bits: Hex4
    height: Annotated[int, Meta(ge=1, lt=1 << 31)]
    longpollid: str = ""
    default_witness_commitment: Hex = ""
    signet_challenge: str = ""
    sizelimit: Count = 4_000_000
    weightlimit: Count = 4_000_000
    sigoplimit: Count = 80_000
    mintime: Word | None = None
    rules: tuple[str, ...] | None = None

    @property
    def needs_coinbase_witness(self) -> bool:
        """A node offers a commitment even before segwit is active, but then refuses a block with a witness."""
        is_active = self.rules is None or "segwit" in self.rules or "!segwit" in self.rules
        return is_active and bool(self.default_witness_commitment)

    def valid_times(self, now: int, testnet_parent_time: int | None) -> range:
        """Return the header times with which the node would accept this block."""
        first = self.curtime if self.mintime is None else self.mintime
        # the node's clock is at most `curtime`
        last = max(self.curtime, min(self.curtime, now) + FUTURE_S_MAX)
        if testnet_parent_time is not None:
            boundary = testnet_parent_time + TESTNET_DELAY_S
            first, last = (
                (max(first, boundary + 1), last) if self.curtime > boundary else (first, min(last, boundary))
            )
        return range(first, last + 1)

    def time_for_rolling(self, valid: range) -> int:
        """Return the latest time up to `curtime` that a miner cannot roll out of the valid ones, if there is one."""
        return max(valid.start, min(self.curtime, valid.stop - 1 - TIME_ROLL_S_MAX))

    def room_for_payouts(self) -> int:
        """Return how many bytes of outputs fit without dropping a transaction."""
        size = self.sizelimit - sum(len(tx.data) // 2 for tx in self.transactions)
        weight = self.weightlimit - sum(tx.weight for tx in self.transactions)
        sigops = self.sigoplimit - sum(tx.sigops for tx in self.transactions)
        room = min(size, weight // WEIGHT_PER_BYTE) - OVERHEAD_BYTES
        return max(0, min(room, sigops // P2PKH_SIGOP_COST * P2PKH_OUTPUT_BYTES))
