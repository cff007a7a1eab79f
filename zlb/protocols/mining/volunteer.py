"""A peer's side of mining: it checks whom a header pays before hashing it, and signs its payout address."""

from collections.abc import Callable
from io import BytesIO
from typing import NamedTuple

import msgspec

from zlb.core.effects import Effect, Emit, Send
from zlb.core.errors import RemoteProtocolError
from zlb.core.events import Notice
from zlb.core.ids import JobId, NodeId
from zlb.core.limits import NEIGHBOURS_MAX
from zlb.protocols.mining.addresses import parse_address
from zlb.protocols.mining.headers import MERKLE_ROOT, merkle_root
from zlb.protocols.mining.payouts import plan_payouts
from zlb.wire import values
from zlb.wire.messages import JobSpec
from zlb.wire.mining_messages import MiningAnnouncement, PayoutClaim

_COINBASE_INPUT = b"\x01" + bytes(32) + b"\xff" * 4


class Payee(NamedTuple):
    """A payout address, and the Ed25519 key that vouches for it."""

    address: str
    key: bytes
    sign: Callable[[bytes], bytes]

    def claim(self, job: str, worker: str) -> PayoutClaim:
        signature = self.sign(claim_payload(job, worker, self.address))
        return PayoutClaim(job, worker, self.address, self.key, signature)


def claim_payload(job: str, worker: str, address: str) -> bytes:
    return "\0".join(("zlb PayoutClaim", job, worker, address)).encode()


class PayoutAuditor:
    """Decides for the worker `me` whether to accept each mining job."""

    def __init__(self, me: NodeId, payee: Payee | None = None) -> None:
        self.me, self.payee = me, payee
        self._verdicts: dict[NodeId, str] = {}
        """The last line about each miner, so that only changes are logged."""

    def review(self, miner: NodeId, job: JobId, spec: JobSpec) -> tuple[bool, list[Effect]]:
        """Return whether to hash the job, and the effects of that decision."""
        effects: list[Effect] = []
        try:
            accepted, verdict = True, f"mining for {miner}: {self._describe(check_announcement(spec))}"
        except ValueError as error:
            accepted, verdict = False, f"refusing to mine for {miner}: {error}"
        if self.payee is not None:
            # also after a refusal, so that the miner can report an address of another network
            effects.append(Send(miner, self.payee.claim(job, self.me)))
        if self._verdicts.pop(miner, "") != verdict:
            effects.append(Emit(Notice(verdict)))
        self._verdicts[miner] = verdict
        if len(self._verdicts) > NEIGHBOURS_MAX:
            del self._verdicts[next(iter(self._verdicts))]
        return accepted, effects

    def _describe(self, announcement: MiningAnnouncement) -> str:
        if announcement.terms is None:
            return "the work is for a pool, so credit is recorded but not paid"
        if self.payee is None:
            return "unpaid, because this peer has no --pay-to address"
        address = parse_address(self.payee.address, announcement.chain)
        if address.script in plan_payouts(announcement.terms).paid:
            return f"the coinbase pays {address.text}"
        if any(row.script == address.script for row in announcement.terms.rows):
            return f"the share of {address.text} is carried forward"
        return f"{address.text} is not in the payout window yet"


def check_announcement(spec: JobSpec) -> MiningAnnouncement:
    """Raise `ValueError` unless the job's header commits to a coinbase that pays the announced window."""
    try:
        announcement = msgspec.msgpack.decode(spec.mining, type=MiningAnnouncement)
        header = values.unpack(spec.params).get("prefix")
    except msgspec.MsgspecError, UnicodeError, RecursionError, RemoteProtocolError:
        raise ValueError("its announcement is malformed") from None
    if announcement.terms is None:
        return announcement
    root = merkle_root(announcement.coinbase, announcement.branch)
    if not isinstance(header, bytes) or header[MERKLE_ROOT] != root:
        raise ValueError("the header does not commit to the announced coinbase")
    expected = [
        (script, amount) for script, amount in plan_payouts(announcement.terms).paid.items() if amount
    ]
    if _read_payments(announcement.coinbase) != expected:
        raise ValueError("the coinbase does not pay the announced window")
    return announcement


def _read_payments(coinbase: bytes) -> list[tuple[bytes, int]]:
    """Return the script and amount of each output that has a value."""
    stream = BytesIO(coinbase)

    def take(count: int) -> bytes:
        if count > len(coinbase) - stream.tell():
            raise ValueError("the coinbase is truncated")
        return stream.read(count)

    def take_size() -> int:
        (first,) = take(1)
        return first if first < 0xFD else int.from_bytes(take(1 << first - 0xFC), "little")

    take(4)  # version
    if take(len(_COINBASE_INPUT)) != _COINBASE_INPUT:
        raise ValueError("the announced transaction is not a coinbase")
    take(take_size() + 4)  # script and sequence
    outputs = [(int.from_bytes(take(8), "little"), take(take_size())) for _ in range(take_size())]
    return [(script, amount) for amount, script in outputs if amount]
