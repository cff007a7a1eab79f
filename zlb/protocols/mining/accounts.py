"""What each address has earned and been paid.

Balances are sums over those of our blocks that are in the node's best chain. A crash, a repeated submission or a
reorganisation can only change which blocks those are, so nothing is lost or paid twice.

Balances are derived in this way because no update can be atomic with the node's acceptance of a block.
"""

import heapq
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from msgspec import Struct

from zlb.core.limits import PAYOUT_ACCOUNTS_MAX
from zlb.protocols.mining.payouts import plan_payouts
from zlb.protocols.mining.window import Account, WorkWindow
from zlb.protocols.search.verification.credit import split
from zlb.wire.mining_messages import PayoutTerms, WindowRow

WEIGHT_BITS = 63
"""Work is scaled down to fit the integers of a message."""


class Settlement(Struct):
    """The effect of one coinbase on the balances, in satoshis."""

    operator: str
    earned: dict[str, dict[str, int]]
    """By address and worker. The operator takes the remainder, so it has no balance."""
    paid: dict[str, int]
    """By address, in the order of the outputs."""


class MinedBlock(Struct):
    """It is stored as JSON in `ledger.db`, with its `Settlement`. Keep the names, and give new fields defaults."""

    hash: str
    previous: str
    height: int
    settlement: Settlement
    answer: str = ""
    """`accepted`, or the node's reason. Empty until the node has answered."""
    in_chain: bool = False


class AddressCredit(NamedTuple):
    address: str
    workers: tuple[str, ...]
    hashes: int
    """Verified work in the window."""
    owed: int
    paid: int


class MiningSummary(NamedTuple):
    status: Mapping[str, object]
    """The fields of the JSON event `status`."""
    credit: list[AddressCredit]


class PayoutAccounts:
    def __init__(self, window: WorkWindow, operator: str = "") -> None:
        self.window, self.operator = window, operator
        self.owed: Counter[str] = Counter()
        self.paid: Counter[str] = Counter()
        self.unsaved: dict[str, MinedBlock] = {}
        """Blocks that were changed, by hash. The others are only in the store."""
        self.unsaved_balances: set[str] = set()

    def settle(
        self, reward: int, room: int, script_of: Callable[[str], bytes]
    ) -> tuple[PayoutTerms, Settlement]:
        """Plan the coinbase of the next block. Nothing changes until such a block is in the chain."""
        work, operator = self._group_work(), self.operator
        creditors = heapq.nlargest(PAYOUT_ACCOUNTS_MAX, +self.owed, key=self.owed.__getitem__)
        shift = max(0, self.window.work.total().bit_length() - WEIGHT_BITS)
        addresses = {script_of(address): address for address in (*work, *creditors)}
        rows = tuple(
            WindowRow(script, work[address].total() >> shift, self.owed[address])
            for script, address in addresses.items()
        )
        terms = PayoutTerms(reward, script_of(operator), room, rows)
        addresses[terms.operator] = operator
        plan = plan_payouts(terms)
        earned = {
            addresses[script]: split(work[addresses[script]], amount)
            for script, amount in plan.earned.items()
            if script != terms.operator
        }
        paid = {addresses[script]: amount for script, amount in plan.paid.items()}
        return terms, Settlement(operator, earned, paid)

    def record(self, block: MinedBlock) -> None:
        """Add a block that is not in the chain yet, or note a new answer for a known one."""
        self.unsaved[block.hash] = block

    def set_in_chain(self, block: MinedBlock, in_chain: bool) -> None:
        if block.in_chain != in_chain:
            block.in_chain = in_chain
            self.apply(block.settlement, 1 if in_chain else -1)
            self.record(block)

    def forfeit(self, worker: str, newest_in_chain: Iterable[MinedBlock]) -> None:
        """Remove a cheat's work and unpaid earnings. Other workers with the same address keep theirs."""
        for account in [account for account in self.window.work if account.worker == worker]:
            self.window.remove(account)
        unpaid = +self.owed  # payouts settle the oldest earnings first, so this is the newest
        for block in newest_in_chain:
            if not unpaid.total():
                break
            for address, earned in block.settlement.earned.items():
                parts = split(earned, min(unpaid[address], sum(earned.values())))
                unpaid[address] -= sum(parts.values())
                if lost := parts.get(worker):
                    earned[worker] -= lost
                    self.owed[address] -= lost
                    self.unsaved_balances.add(address)
                    self.record(block)

    def list_credit(self) -> list[AddressCredit]:
        """List all addresses, most work first."""
        work = self._group_work()
        lines = [
            AddressCredit(to, tuple(work[to]), work[to].total(), self.owed[to], self.paid[to])
            for to in sorted({*work, *+self.owed, *+self.paid})
        ]
        return sorted(lines, key=lambda line: -line.hashes)

    def add_work(self, worker: str, address: str, hashes: int) -> None:
        self.window.add(Account(worker, address), hashes)

    def _group_work(self) -> defaultdict[str, Counter[str]]:
        work = defaultdict[str, Counter[str]](Counter)
        for (worker, address), hashes in self.window.work.items():
            work[address or self.operator][worker] += hashes
        return work

    def apply(self, settlement: Settlement, sign: int) -> None:
        """Add a block's settlement to the balances, or with -1 take it back."""
        self.unsaved_balances.update(settlement.earned, settlement.paid)
        for address, earned in settlement.earned.items():
            self.owed[address] += sign * sum(earned.values())
        for address, amount in settlement.paid.items():
            self.paid[address] += sign * amount
            if address != settlement.operator:
                self.owed[address] -= sign * amount
