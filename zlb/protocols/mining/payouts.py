"""Turns a window of work into the outputs of a coinbase. The miner and each peer compute the same result.

A coinbase has to spend the whole reward at once, but cannot hold dust or any number of outputs. What a volunteer cannot
be paid now goes to the operator and stays owed. Later blocks pay it first from the operator's share, and then from the
largest payout, whose shortfall is carried forward in turn.

Advancing that amount to the largest volunteers would need no trust in the operator, but they could keep the advance by
changing their address.
"""

from typing import NamedTuple

from zlb.protocols.search.verification.credit import split
from zlb.wire.mining_messages import PayoutTerms

DUST_SATOSHIS_PER_BYTE = 3


class PayoutPlan(NamedTuple):
    """Satoshis by output script. Each of the two sums to the reward."""

    earned: dict[bytes, int]
    paid: dict[bytes, int]
    """In the order of the coinbase's outputs. Peers check order and amounts (`volunteer.check_announcement`), so
    changing either makes peers of other releases reject the job."""


def output_size(script: bytes) -> int:
    return 8 + 1 + len(script)


def dust_limit(script: bytes) -> int:
    """Return the smallest output that Bitcoin Core considers worth spending."""
    input_size = 67 if script[0] <= 0x60 else 148  # a witness program starts with a small number
    return DUST_SATOSHIS_PER_BYTE * (output_size(script) + input_size)


def plan_payouts(terms: PayoutTerms) -> PayoutPlan:
    operator = terms.operator
    weights = {row.script: row.weight for row in terms.rows if row.weight}
    earned = split(weights or {operator: 1}, terms.reward)
    due = {row.script: earned.get(row.script, 0) + row.owed for row in terms.rows if row.script != operator}
    payees, room = [], terms.room - output_size(operator)
    for script in sorted(due, key=lambda script: (-due[script], script)):
        if due[script] >= dust_limit(script) and output_size(script) <= room:
            payees.append(script)
            room -= output_size(script)
    paid, left = {}, terms.reward
    for script in reversed(payees):
        if (amount := min(due[script], left)) >= dust_limit(script):
            paid[script] = amount
            left -= amount
    if left >= dust_limit(operator) or not paid:
        paid[operator] = left
    else:  # too little for an output: an advance, which is deducted from that address's next payout
        paid[next(reversed(paid))] += left
    return PayoutPlan(earned, paid)
