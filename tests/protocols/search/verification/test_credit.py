"""Credit of peers: what changes is told in pieces, and all of a reward is given out."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from zlb.core.ids import NodeId
from zlb.protocols.search.verification.credit import OTHERS, add_changes, find_changes, split

PEERS = st.dictionaries(st.sampled_from("abcdefgh").map(NodeId), st.integers(0, 1 << 70), max_size=8)


@pytest.mark.slow
@given(PEERS, PEERS, st.integers(1, 3))
def test_changes_lead_there_piece_by_piece(
    before: dict[NodeId, int], now: dict[NodeId, int], count: int
) -> None:
    told = {node: credit for node, credit in before.items() if node in now}
    while changes := find_changes(told, now, count):
        assert len(changes) <= count and all(abs(change) < 1 << 63 for _, change in changes)
        add_changes(told, changes, 8)
    assert {node: credit for node, credit in told.items() if credit} == {
        node: credit for node, credit in now.items() if credit
    }


def test_peers_beyond_the_bound_share_one_credit() -> None:
    credit = {NodeId("a"): 1, NodeId("b"): 2}
    add_changes(credit, [("c", 3), ("a", 4), ("d", 5), ("c", -1)], 2)
    assert credit == {"a": 5, "b": 2, OTHERS: 7}


@given(PEERS, st.integers(0, 10**9))
def test_all_of_a_reward_is_given_out_by_contribution(credit: dict[NodeId, int], units: int) -> None:
    parts, total = split(credit, units), sum(credit.values())
    assert sum(parts.values()) == (units if total else 0)
    assert all(abs(parts[node] * total - units * mine) < total or not total for node, mine in credit.items())
