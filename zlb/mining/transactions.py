"""Builds coinbases and blocks. This is the only module that imports btclib, whose API changes often."""

from collections.abc import Mapping
from functools import lru_cache

from btclib import var_int
from btclib.block.block import bip34_commitment
from btclib.script import ScriptPubKey, Witness
from btclib.tx import OutPoint, Tx, TxIn, TxOut

from zlb.core.limits import PAYOUT_ACCOUNTS_MAX
from zlb.protocols.mining.headers import BIP320_MASK, HeaderTemplate, Solution, merkle_branch
from zlb.protocols.mining.miner_session import EXTRANONCE_BYTES
from zlb.protocols.mining.templates import BlockTemplate

SCRIPT_OFFSET = 4 + 1 + 36 + 1
"""After the version, the input count, the outpoint and the script's length."""
SEQUENCE = 0xFFFFFFFE
"""BIP 54 requires a coinbase that is not final, and is locked to the previous height."""


@lru_cache(maxsize=4 * PAYOUT_ACCOUNTS_MAX)
def script_of(address: str) -> bytes:
    return bytes(ScriptPubKey.from_address(address).script)


def build_header_template(block: BlockTemplate, payouts: Mapping[str, int], tag: bytes) -> HeaderTemplate:
    """`tag`, of up to 16 bytes, makes the coinbase unique."""
    script = bip34_commitment(block.height) + bytes([len(tag) + EXTRANONCE_BYTES]) + tag
    outputs = [TxOut(amount, script_of(address)) for address, amount in payouts.items()]
    if block.default_witness_commitment:
        outputs.append(TxOut(0, block.default_witness_commitment))
    source = TxIn(OutPoint(), script + bytes(EXTRANONCE_BYTES), SEQUENCE)
    coinbase = Tx(2, block.height - 1, [source], outputs).serialize(False)
    cut = SCRIPT_OFFSET + len(script)
    return HeaderTemplate(
        previous=bytes.fromhex(block.previousblockhash)[::-1],
        before=coinbase[:cut],
        after=coinbase[cut + EXTRANONCE_BYTES :],
        branch=merkle_branch(bytes.fromhex(tx.txid)[::-1] for tx in block.transactions),
        version=block.version & ~BIP320_MASK,  # miners replace, OR or XOR these bits: all agree on zeros
        bits=int(block.bits, 16),
        time=block.curtime,
    )


def serialize_block(block: BlockTemplate, template: HeaderTemplate, solution: Solution) -> str:
    coinbase = Tx.parse(template.coinbase(solution.extranonce))
    if block.needs_coinbase_witness:
        coinbase.vin[0].script_witness = Witness([bytes(32)])
    start: bytes = solution.header + var_int.serialize(1 + len(block.transactions)) + coinbase.serialize(True)
    return start.hex() + "".join(tx.data for tx in block.transactions)
