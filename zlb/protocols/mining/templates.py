"""The answer to `getblocktemplate` (BIP 22, BIP 145), under the node's field names."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from zlb.core.message import Count, Word
from zlb.protocols.mining.stratum import Hex, Hex4, Hex32

OVERHEAD_BYTES = 240
"""The header, the transaction count, and our coinbase without its paying outputs, rounded up."""
P2PKH_OUTPUT_BYTES, P2PKH_SIGOP_COST = 34, 4
WEIGHT_PER_BYTE = 4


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

    def room_for_payouts(self) -> int:
        """Return how many bytes of outputs fit without dropping a transaction."""
        size = self.sizelimit - sum(len(tx.data) // 2 for tx in self.transactions)
        weight = self.weightlimit - sum(tx.weight for tx in self.transactions)
        sigops = self.sigoplimit - sum(tx.sigops for tx in self.transactions)
        room = min(size, weight // WEIGHT_PER_BYTE) - OVERHEAD_BYTES
        return max(0, min(room, sigops // P2PKH_SIGOP_COST * P2PKH_OUTPUT_BYTES))
