"""Addresses, the window, and exact accounting across blocks, reorganisations and forfeits."""

import random
from collections import Counter

import msgspec
import pytest
from btclib.fee import dust_threshold
from btclib.script import ScriptPubKey
from hypothesis import given
from hypothesis import strategies as st

from tests.support.mining import ALICE, BOB, MAINNET, OPERATOR
from zlb.core import limits
from zlb.core.effects import Send
from zlb.mining.options import COINBASE_BYTES_MIN, COINBASE_OVERHEAD_BYTES
from zlb.mining.transactions import build_header_template, script_of
from zlb.protocols.mining import window
from zlb.protocols.mining.accounts import MinedBlock, PayoutAccounts
from zlb.protocols.mining.addresses import parse_address
from zlb.protocols.mining.payouts import dust_limit, output_size
from zlb.protocols.mining.templates import BlockTemplate, TemplateTransaction
from zlb.protocols.mining.volunteer import Payee, PayoutAuditor, check_announcement
from zlb.protocols.mining.window import Account, WorkWindow
from zlb.wire import values
from zlb.wire.messages import JobSpec
from zlb.wire.mining_messages import MiningAnnouncement, PayoutTerms, WindowRow

SHAPES = [
    (b"\x76\xa9\x14%b\x88\xac", 20),
    (b"\xa9\x14%b\x87", 20),
    (b"\0\x14%b", 20),
    (b"\0\x20%b", 32),
    (b"\x51\x20%b", 32),
]
ADDRESSES = [
    ScriptPubKey(shape % n.to_bytes(size), "regtest").address for n in range(60) for shape, size in SHAPES
]
BLOCK = BlockTemplate(
    1 << 29,
    "11" * 32,
    [TemplateTransaction("00", "22" * 32, 400)],
    50 * 10**8,
    0,
    "207fffff",
    900_000,
    "",
    "6a24" + "33" * 36,
)


def make_accounts(work: dict[str, int]) -> PayoutAccounts:
    accounts = PayoutAccounts(WorkWindow(None), OPERATOR)
    for address, hashes in work.items():
        accounts.add_work("honest", address, hashes)
    return accounts


def mine(accounts: PayoutAccounts, reward: int, room: int = 1000) -> MinedBlock:
    _, settlement = accounts.settle(reward, room, script_of)
    block = MinedBlock(str(len(accounts.unsaved)), "", len(accounts.unsaved), settlement)
    accounts.record(block)
    accounts.set_in_chain(block, True)
    return block


@given(
    st.sampled_from(SHAPES),
    st.binary(min_size=32, max_size=32),
    st.sampled_from(["mainnet", "testnet", "regtest"]),
)
def test_addresses_and_dust_agree_with_btclib(shape: tuple[bytes, int], data: bytes, network: str) -> None:
    script = shape[0] % data[: shape[1]]
    assert parse_address(ScriptPubKey(script, network).address, network.removesuffix("net")).script == script
    assert dust_limit(script) == dust_threshold(script)


@pytest.mark.parametrize("address", ADDRESSES[5:10])
def test_every_typo_is_refused(address: str) -> None:
    for at in range(len(address)):
        for typo in {"", "q", "Q", "1", "ü", " "} - {address[at]}:
            with pytest.raises(ValueError, match="not a valid Bitcoin address"):
                parse_address(address[:at] + typo + address[at + 1 :])


def test_networks_case_and_unspendable_types() -> None:
    assert parse_address(ALICE.upper()).text == ALICE
    with pytest.raises(ValueError, match="main network, not for regtest"):
        parse_address(MAINNET, "regtest")
    with pytest.raises(ValueError, match="type is unknown"):
        parse_address("bc1pfeessrawgf")  # pay-to-anchor


def test_the_window_forgets_old_work() -> None:
    recent, old, new = WorkWindow(6400), Account("a", ALICE), Account("b", BOB)
    for account in [old] * 1000 + [new] * 320:
        recent.add(account, 10)
    assert recent.work[new] == 3200 <= recent.work[old] <= 3300
    for _ in range(340):
        recent.add(new, 10)
    assert list(recent.work) == [new]


def test_a_full_window_keeps_the_largest_accounts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(window, "PAYOUT_ACCOUNTS_MAX", 2)
    accounts = make_accounts(dict(zip(ADDRESSES, [5, 2, 1, 3], strict=False)))
    assert sorted(accounts.window.work.values()) == [3, 5]


def test_the_split_is_proportional_and_exact() -> None:
    assert mine(make_accounts({}), 10_000).settlement.paid == {OPERATOR: 10_000}
    paid = mine(make_accounts({ALICE: 1 << 80, BOB: 2 << 80}), 10_000).settlement.paid
    assert paid == {ALICE: 3333, BOB: 6667}


def test_work_without_an_address_belongs_to_the_current_operator() -> None:
    accounts = make_accounts({"": 1, ALICE: 1})
    accounts.operator = BOB
    assert mine(accounts, 10_000).settlement.paid == {ALICE: 5000, BOB: 5000}
    assert {line.address: line.hashes for line in accounts.list_credit()} == {ALICE: 1, BOB: 1}


@pytest.mark.slow
@pytest.mark.parametrize("addresses", [ADDRESSES[2::5], ADDRESSES], ids=["small outputs", "mixed"])
def test_the_coinbase_keeps_to_a_size_limit(addresses: list[str]) -> None:
    highest = msgspec.structs.replace(BLOCK, height=2**31 - 1)
    for size in range(COINBASE_BYTES_MIN, 400):
        paid = mine(make_accounts(dict.fromkeys(addresses[:20], 1)), 10**9, size - COINBASE_OVERHEAD_BYTES)
        coinbase = build_header_template(highest, paid.settlement.paid, bytes(11)).coinbase(bytes(16))
        assert size - 2 * 43 < len(coinbase) <= size


@pytest.mark.parametrize(
    ("curtime", "parent_time", "valid", "start"),
    [
        (10_000, None, range(9_000, 17_201), 10_000),
        (16_900, None, range(9_000, 17_201), 16_600),  # fast blocks have pushed the chain's time ahead
        (10_000, 9_900, range(9_000, 11_101), 10_000),
        (10_000, 8_900, range(9_000, 10_101), 9_500),  # testnet's difficulty drops in 100 s
        (10_000, 8_700, range(9_901, 17_201), 10_000),  # it has dropped
    ],
)
def test_rolling_the_time_cannot_invalidate_a_block(curtime, parent_time, valid, start) -> None:
    block = msgspec.structs.replace(BLOCK, curtime=curtime, mintime=9_000)
    assert block.valid_times(10_000, parent_time) == valid and block.time_for_rolling(valid) == start


def test_dust_is_carried_until_it_can_be_paid() -> None:
    accounts = make_accounts({ALICE: 1, BOB: 99})
    assert [mine(accounts, 10_000).settlement.paid.get(ALICE) for _ in range(3)] == [None, None, 300]
    assert accounts.paid == {ALICE: 300, BOB: 29_700} and not any(accounts.owed.values())


def test_payouts_that_do_not_fit_take_turns() -> None:
    accounts = make_accounts(dict.fromkeys(ADDRESSES[:10], 1))
    for _ in range(5):
        mine(accounts, 100_000, room=120)
    assert all(accounts.paid[to] and accounts.paid[to] + accounts.owed[to] == 50_000 for to in ADDRESSES[:10])


def test_a_cheat_forfeits_only_its_own_unpaid_credit() -> None:
    accounts = make_accounts({ALICE: 1, OPERATOR: 998})
    accounts.add_work("cheat", ALICE, 1)
    blocks = [mine(accounts, 100_000) for _ in range(3)]
    assert (accounts.paid[ALICE], accounts.owed[ALICE]) == (400, 200)
    accounts.forfeit("cheat", reversed(blocks))
    assert accounts.list_credit()[1] == (ALICE, ("honest",), 1, 100, 400)


@pytest.mark.parametrize("seed", range(20))
def test_no_satoshi_is_lost_or_paid_twice(seed: int) -> None:
    rng, accounts, chain = random.Random(seed), PayoutAccounts(WorkWindow(10**6), OPERATOR), []
    for _ in range(60):
        accounts.add_work("w", rng.choice([OPERATOR, *ADDRESSES[:12]]), 10 ** rng.randrange(6))
        reward, room = rng.choice([0, 1, 700, 10**4, 10**9]), rng.choice([43, 150, 1000])
        chain.append(mine(accounts, reward, room))
        paid = {script_of(address): amount for address, amount in chain[-1].settlement.paid.items()}
        assert sum(paid.values()) == reward and sum(map(output_size, paid)) <= room
        assert reward < 540 or all(amount >= dust_limit(script) for script, amount in paid.items())
        while chain and rng.random() < 0.2:
            accounts.set_in_chain(chain.pop(), False)
    assert accounts.paid == sum((Counter(block.settlement.paid) for block in chain), Counter())
    for address in ADDRESSES[:12]:
        earned = sum(block.settlement.earned.get(address, {}).get("w", 0) for block in chain)
        assert accounts.paid[address] + accounts.owed[address] == earned
        assert accounts.owed[address] > -540


@pytest.mark.parametrize(("weight", "sigops"), [(3_992_000, 0), (3_996_000, 0), (0, 79_980)])
def test_the_coinbase_fits_a_full_block(weight: int, sigops: int) -> None:
    block = msgspec.structs.replace(BLOCK, transactions=[TemplateTransaction("", "22" * 32, weight, sigops)])
    paid = mine(
        make_accounts(dict.fromkeys(ADDRESSES[::5], 1)), 10**9, block.room_for_payouts()
    ).settlement.paid
    coinbase = build_header_template(block, paid, bytes(11)).coinbase(bytes(16))
    assert weight + 4 * (83 + len(coinbase)) + 36 <= 4_000_000 and sigops + 4 * len(paid) <= 80_000
    assert len(paid) >= 5


def make_spec(stolen: int = 0, hashed: bytes = bytes(16)) -> JobSpec:
    accounts = make_accounts(dict.fromkeys([ALICE, OPERATOR, *ADDRESSES], 1))
    terms, settlement = accounts.settle(BLOCK.coinbasevalue, 20_000, script_of)
    settlement.paid[ALICE] -= stolen
    settlement.paid[OPERATOR] += stolen
    work = build_header_template(BLOCK, settlement.paid, b"")
    announcement = MiningAnnouncement("regtest", terms, work.coinbase(bytes(16)), work.branch)
    return JobSpec(
        "sha256d", values.pack({"prefix": work.header(hashed)[:76]}), 0, msgspec.msgpack.encode(announcement)
    )


@pytest.mark.parametrize(
    ("change", "address", "verdict"),
    [
        ({}, ALICE, "mining for m: the coinbase pays"),
        ({}, BOB, f"mining for m: {BOB} is not in the payout window"),
        ({}, MAINNET, f"refusing to mine for m: {MAINNET} is an address for the main network"),
        ({"stolen": 1}, ALICE, "refusing to mine for m: the coinbase does not pay"),
        ({"hashed": b"x" * 16}, ALICE, "refusing to mine for m: the header does not commit"),
    ],
)
def test_a_peer_checks_the_coinbase(change: dict, address: str, verdict: str) -> None:
    auditor, spec = PayoutAuditor("p", Payee(address, bytes(32), lambda data: b"signed")), make_spec(**change)
    accepted, (*claims, notice) = auditor.review("m", "j", spec)
    assert notice.event.text.startswith(verdict) and accepted == verdict.startswith("mining")
    assert [type(claim) for claim in claims] == [Send]
    assert auditor.review("m", "j", spec) == (accepted, claims)


@given(st.binary(max_size=120))
def test_a_malformed_coinbase_is_refused(tail: bytes) -> None:
    work = build_header_template(BLOCK, {OPERATOR: 1}, b"")
    work = work._replace(before=work.before[:41], after=b"")
    announcement = MiningAnnouncement(
        "regtest", PayoutTerms(1, script_of(OPERATOR), 99, ()), work.coinbase(tail), work.branch
    )
    with pytest.raises(ValueError, match="the coinbase"):
        check_announcement(
            JobSpec("k", values.pack({"prefix": work.header(tail)}), 0, msgspec.msgpack.encode(announcement))
        )


def test_the_largest_announcement_fits_its_field() -> None:
    rows = (WindowRow(bytes(34), 1 << 62, 1 << 50),) * 2 * limits.PAYOUT_ACCOUNTS_MAX
    largest = MiningAnnouncement(
        "main", PayoutTerms(0, bytes(34), 0, rows), bytes(2 * limits.PAYOUT_BYTES_MAX)
    )
    assert len(msgspec.msgpack.encode(largest)) < limits.ANNOUNCEMENT_BYTES_MAX
