"""What a miner announces with each job, and the payout address that a peer answers with."""

from typing import Annotated

from msgspec import Meta, Struct

from zlb.core import limits
from zlb.core.message import Count, Message, Name

Script = Annotated[bytes, Meta(min_length=4, max_length=42)]
Bytes32 = Annotated[bytes, Meta(min_length=32, max_length=32)]


class WindowRow(Struct, array_like=True, frozen=True, gc=False):
    """An output script, its weight in the window, and the satoshis carried forward for it."""

    script: Script
    weight: Count
    owed: int


class PayoutTerms(Struct, array_like=True, frozen=True, gc=False):
    """Everything that determines the paying outputs of a coinbase."""

    reward: Count
    operator: Script
    room: Count
    """Bytes available for the outputs."""
    rows: Annotated[tuple[WindowRow, ...], Meta(max_length=2 * limits.PAYOUT_ACCOUNTS_MAX)]


class MiningAnnouncement(Struct, array_like=True, frozen=True, gc=False):
    """The content of `JobSpec.mining`. Work for a pool has no terms, since the pool builds the coinbase."""

    chain: Name
    terms: PayoutTerms | None = None
    coinbase: bytes = b""
    branch: Annotated[tuple[Bytes32, ...], Meta(max_length=limits.MERKLE_DEPTH_MAX)] = ()


class PayoutClaim(Message, frozen=True):
    """Asks that the work of `worker` is paid to `address`. The signature also covers `job`, against replays."""

    job: Name
    worker: Name
    address: Annotated[str, Meta(max_length=limits.ADDRESS_CHARACTERS_MAX)]
    key: Bytes32
    signature: Annotated[bytes, Meta(max_length=64)]
