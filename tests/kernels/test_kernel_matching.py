"""The three meanings of "d zeros" against digests spelled out bit by bit."""

from hashlib import sha256

import pytest
from hypothesis import given
from hypothesis import strategies as st

from zlb.kernels.hashes.puzzles.matching import (
    MATCHES,
    Rule,
    rule_for_bound,
    rule_for_difficulty,
    rule_for_digest,
    rule_for_part,
    rule_for_target,
)
from zlb.kernels.interface import KernelError

DIGESTS = st.one_of(
    st.binary(min_size=32, max_size=32),
    # Random digests rarely have many zeros at either end.
    st.tuples(st.integers(0, 32), st.binary(min_size=32, max_size=32), st.integers(0, 32)).map(
        lambda t: (bytes(t[0]) + t[1][t[0] : 32 - t[2]] + bytes(32))[:32]
    ),
)


def zeros(match: str, digest: bytes) -> int:
    """How many zero bits the digest shows in the sense of `match`."""
    ordered = digest[::-1] if match == "bitcoin" else digest
    bits = "".join(f"{byte:08b}" for byte in ordered)
    return len(bits) - len(bits.rstrip("0") if match == "trailing" else bits.lstrip("0"))


@pytest.mark.slow
@given(match=st.sampled_from(MATCHES), digest=DIGESTS, difficulty=st.integers(0, 256))
def test_difficulty_is_a_number_of_zero_bits(match: str, digest: bytes, difficulty: int) -> None:
    assert rule_for_difficulty(match, difficulty).accepts(digest) == (zeros(match, digest) >= difficulty)


@pytest.mark.slow
@given(match=st.sampled_from(MATCHES), digest=DIGESTS, difficulty=st.integers(0, 256))
def test_the_test_of_one_word_turns_away_no_winner(match: str, digest: bytes, difficulty: int) -> None:
    rule = rule_for_difficulty(match, difficulty)
    assert rule.word_test().passes(digest) or not rule.accepts(digest)


@pytest.mark.slow
@given(match=st.sampled_from(MATCHES), digest=DIGESTS, difficulty=st.integers(0, 32))
def test_up_to_32_bits_one_word_decides(match: str, digest: bytes, difficulty: int) -> None:
    rule = rule_for_difficulty(match, difficulty)
    assert rule.word_test().passes(digest) == rule.accepts(digest)


@pytest.mark.slow
@given(digest=DIGESTS, other=DIGESTS)
def test_a_digest_is_met_by_itself_alone(digest: bytes, other: bytes) -> None:
    rule = rule_for_digest(digest)
    assert rule.accepts(digest)
    assert rule.word_test().passes(digest)
    assert rule.accepts(other) == (digest == other)
    assert rule.word_test().passes(other) == (digest[-4:] == other[-4:])


@pytest.mark.slow
@given(digest=DIGESTS, other=DIGESTS, given=st.sets(st.integers(0, 255), max_size=12), binary=st.booleans())
def test_part_of_a_digest_is_met_where_its_digits_are(
    digest: bytes, other: bytes, given: set[int], binary: bool
) -> None:
    spell = (lambda of: f"{int.from_bytes(of):0256b}") if binary else bytes.hex
    wanted, shown = spell(digest), spell(other)
    part = "".join(digit if at in given else "?" for at, digit in enumerate(wanted))
    rule = rule_for_part("bits:" * binary + part, 256)
    same = all(shown[at] == wanted[at] for at in given if at < len(wanted))
    assert rule.accepts(digest) and rule.accepts(other) == same
    assert rule.word_test().passes(digest) and (rule.word_test().passes(other) or not same)


@pytest.mark.parametrize(
    ("text", "wins", "loses"),
    [
        ("e7b0...", "e7b0" + 60 * "1", "e7b1" + 60 * "1"),
        ("e7b0*", "e7b0" + 60 * "1", "07b0" + 60 * "1"),
        ("…FF", 62 * "1" + "ff", 62 * "1" + "f7"),
        ("a?c...f", "abc" + 60 * "1" + "f", "abd" + 60 * "1" + "f"),
        ("bits:0001...", "1" + 63 * "f", "3" + 63 * "f"),
        ("0b11...", "0b11" + 60 * "f", "d" + 63 * "f"),
        ("...", 64 * "7", None),
        (64 * "a", 64 * "a", 63 * "a" + "b"),
    ],
)
def test_parts_of_a_digest_as_people_write_them(text: str, wins: str, loses: str | None) -> None:
    rule = rule_for_part(text, 256)
    assert rule.accepts(bytes.fromhex(wins))
    assert loses is None or not rule.accepts(bytes.fromhex(loses))


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("e7b0", 'not 4; to match a prefix, write "e7b0..."'),
        (65 * "0", "64 hex digits, not 65"),
        ("bits:12...", "may contain only 0, 1 and ?"),
        ("a...b...", "must be hex digits"),
        ("xyz...", "must be hex digits"),
        ("0" * 10**6, "must be hex digits"),
    ],
)
def test_other_parts_are_refused(text: str, why: str) -> None:
    with pytest.raises(KernelError) as refusal:
        rule_for_part(text, 256)
    assert why in str(refusal.value)


@pytest.mark.slow
@given(digest=DIGESTS, bound=DIGESTS)
def test_a_lower_bound_is_met_by_itself_and_above(digest: bytes, bound: bytes) -> None:
    rule = rule_for_bound(bound)
    assert rule.accepts(bound) and rule.accepts(digest) == (digest >= bound)
    assert rule.word_test().passes(digest) or digest < bound


def test_high_bits_of_the_tested_word_are_those_that_winners_share() -> None:
    # Samples go by low bits: they must be as frequent among hits as elsewhere.
    rules: list[Rule] = [rule_for_difficulty(match, 16) for match in MATCHES]
    rules += [
        rule_for_part("e7b0...", 256),
        rule_for_part("...ffff", 256),
        rule_for_bound(b"\xff" * 2 + bytes(30)),
    ]
    assert [rule.word_test().pattern.mask for rule in rules] == [0xFFFF0000] * len(rules)


def test_trailing_and_bitcoin_order_agree_on_whole_bytes_only() -> None:
    seed, bitcoin = (rule_for_difficulty(match, 20) for match in ("trailing", "bitcoin"))
    digest_of = {n: sha256(b"%d" % n).digest() for n in (828028, 2602835)}
    assert seed.accepts(digest_of[828028])
    assert not seed.accepts(digest_of[2602835])
    assert bitcoin.accepts(digest_of[2602835])
    assert not bitcoin.accepts(digest_of[828028])


@pytest.mark.parametrize("match", ["leading", "bitcoin"])
def test_a_target_is_met_by_itself_and_below(match: str) -> None:
    digest = sha256(b"zlb").digest()
    target = digest if match == "leading" else digest[::-1]
    lower = (int.from_bytes(target, "big") - 1).to_bytes(32, "big")
    assert rule_for_target(match, target).accepts(digest)
    assert not rule_for_target(match, lower).accepts(digest)


def test_trailing_zeros_have_no_target() -> None:
    with pytest.raises(KernelError, match="trailing"):
        rule_for_target("trailing", bytes(32))


@pytest.mark.parametrize("match", MATCHES)
@pytest.mark.parametrize("difficulty", [0, 1, 20, 255, 256])
def test_tests_per_hit_of_a_difficulty(match: str, difficulty: int) -> None:
    assert rule_for_difficulty(match, difficulty).tests_per_hit() == 2.0**difficulty


def test_tests_per_hit_of_a_target() -> None:
    assert rule_for_target("leading", b"\xff" * 32).tests_per_hit() == 1.0
    assert rule_for_target("bitcoin", b"\xbf" + b"\xff" * 31).tests_per_hit() == 4 / 3
