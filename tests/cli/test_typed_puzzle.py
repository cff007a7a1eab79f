"""`--like`: puzzles as they stand in tasks mean the same as options, and one line says what is not understood."""

import itertools
import string
from hashlib import sha256

import click
import pytest

from zlb.cli.options.typed_puzzle import TypedPuzzleType

WHOLE = sha256(b"427YNT7").hexdigest()
FOUR = "[a-zA-Z0-9]:4"


def read(text: str) -> dict[str, object]:
    return dict(TypedPuzzleType().convert(text, None, None))


@pytest.mark.parametrize(
    ("puzzle", "options"),
    [
        (
            'sha256(X + "YNT7") = "9a1f5add2c91..."',
            {"algo": "sha256", "encoding": "dec", "suffix": b"YNT7", "digest": "9a1f5add2c91..."},
        ),
        (
            f"sha256(XXXX+YNT7) == {WHOLE}",
            {"algo": "sha256", "encoding": FOUR, "suffix": b"YNT7", "digest": bytes.fromhex(WHOLE)},
        ),
        (
            "hashlib.md5(b'abc+def' + str(x).encode()).hexdigest().startswith('00000')",
            {"algo": "md5", "encoding": "dec", "prefix": b"abc+def", "digest": "00000..."},
        ),
        (
            'sha1("a" + "b)" + X.encode("utf-8") + "c")[-5:] == "FFFFF"',
            {"algo": "sha1", "encoding": "dec", "prefix": b"ab)", "suffix": b"c", "digest": "...fffff"},
        ),
        (
            "sha256(aB + ???).binary.endswith('001')",
            {"algo": "sha256", "encoding": "dec", "prefix": b"aB", "digest": "bits:...001"},
        ),
        ("md5(? + X) = 7...", {"algo": "md5", "encoding": "dec", "prefix": b"?", "digest": "7..."}),
        ("sha256(str(X)) = 7...", {"algo": "sha256", "encoding": "dec", "digest": "7..."}),
        (
            "sha256(('salt' || str(X)).encode()).hexdigest()[:2] == '0b'",
            {"algo": "sha256", "encoding": "dec", "prefix": b"salt", "digest": "0b..."},
        ),
        (
            "md5(f'a{X}b'.encode()) = 0...",
            {"algo": "md5", "encoding": "dec", "prefix": b"a", "suffix": b"b", "digest": "0..."},
        ),
        ("SHA-512(X)[:2] = 00", {"algo": "sha512", "encoding": "dec", "digest": "00..."}),
        ("sha3-256(X) ends with beef", {"algo": "sha3_256", "encoding": "dec", "digest": "...beef"}),
        (
            "sha256(sha256(sha256(X).digest()).digest()) begins with 0xe7b",
            {"algo": "sha256", "times": 3, "encoding": "dec", "digest": "e7b..."},
        ),
        ("ripemd160(sha256(X)) = 0…", {"algo": "hash160", "encoding": "dec", "digest": "0..."}),
    ],
)
def test_puzzles_become_options(puzzle: str, options: dict[str, object]) -> None:
    assert read(puzzle) == options


@pytest.mark.parametrize(
    ("puzzle", "fault"),
    [
        ("", "it does not begin with a hash"),
        ("X = 5", "it does not begin with a hash"),
        ("crc32(X) = 00...", "unknown hash 'crc32'; choose from sha256, sha1, "),
        ("md5(hex(X)) = 00...", "hex() can only be applied to another hash"),
        ("sha256(YNT7) = 00...", "there is no unknown: call it X"),
        ("md5(X.hexdigest()) = 00...", ".hexdigest() can only follow a hash"),
        ("sha256(X + X) = 00...", "there are two unknowns"),
        ("sha256(X) < 5", "cannot parse '< 5'"),
        ("sha256(X * 2) = 00...", "cannot parse '* 2) = 00...'"),
        ("sha256(X + ", "the puzzle is incomplete"),
        ("sha256(X)", "the puzzle is incomplete"),
        ("sha256(X) =", "the puzzle is incomplete"),
        ("sha256(X) = 00... or 11...", "cannot parse 'or 11...'"),
        ("sha256(X)[:3] = 00", "[:3] has 3 digits, but '00' has 2"),
        ("md5(hex(md5(X).hexdigest())) = 00...", "hex must be followed by a hash"),
        ("sha256(X).digest().startswith(b'00')", "to match part of a digest, use .hexdigest()"),
        ("sha256(X.encode('utf-16')) = 00...", "cannot parse \"'utf-16')) = 00...\""),
        ("sha256(0xdead + X) = 00...", "cannot parse '0xdead + X) = 00...'"),
        (r"sha256('a\n' + X) = 00...", "backslash escapes are not supported"),
        ("sha256(str(5)) = 00...", "cannot parse '5)) = 00...'"),
    ],
)
def test_what_is_not_understood_is_said_in_one_line(puzzle: str, fault: str) -> None:
    with pytest.raises(click.BadParameter) as refusal:
        read(puzzle)
    assert refusal.value.message.startswith(fault) and "\n" not in refusal.value.message
    assert refusal.value.message.endswith('a puzzle looks like sha256(X + "YNT7") = "9a1f..."')


@pytest.mark.parametrize(
    ("php", "plain"),
    [
        ("substr(md5($x),0,5) === 'abcde'", "md5(X) = abcde..."),
        ("substr(md5('a'.$code . 'b'), -3) == 'abc'", "md5('a' + X + 'b') = ...abc"),
        ("substr(md5($x), 2, 3) === 'abc'", "md5(X) = ??abc..."),
        ("substr(md5($x), -5, 3) === 'abc'", "md5(X) = ...abc??"),
        ("substr(sha1(md5($x)), 0, 2) === 'ab'", "sha1(md5(X).hexdigest()) = ab..."),
        ("substr(sha1(md5(???)), 0, 2) === 'ab'", "sha1(md5(X).hexdigest()) = ab..."),
    ],
)
def test_php_is_understood(php, plain):
    assert read(php) == read(plain)


@pytest.mark.parametrize(
    ("puzzle", "why"),
    [
        ("substr(md5($x), 0, 5) === 'abc'", "takes 5 digits"),
        ("md5($salt . $x) === 'ab...'", "two unknowns"),
        ("md5(md5(X).hexdigest() + 'salt') = ab...", "outer hash is not supported"),
        ("md5('salt' . md5($x)) = ab...", "outer hash is not supported"),
    ],
)
def test_a_puzzle_that_cannot_be_searched_says_why(puzzle, why):
    with pytest.raises(click.BadParameter, match=why):
        read(puzzle)


@pytest.mark.parametrize("mark", sorted(set(string.punctuation) - {"+"}))
def test_an_unquoted_salt_is_read_whole_or_refused(mark):
    for left, right in itertools.product(["", "10", "ab", "Ab3"], repeat=2):
        salt = left + mark + right
        for side, message in ("prefix", f"{salt}+X"), ("suffix", f"XXXX + {salt}"):
            try:
                options = read(f"md5({message}) = ab...")
            except click.BadParameter:
                continue
            assert options[side] == salt.encode()


@pytest.mark.parametrize("message", ["v1.X", "$x . 1.5", "$x + 1", "SALT . $x"])
def test_php_text_needs_quotes(message):
    with pytest.raises(click.BadParameter, match="cannot parse"):
        read(f"md5({message}) = ab...")


@pytest.mark.parametrize("unknown", ["x", "XXXX", "?", "???", "$x"])
@pytest.mark.parametrize("message", ["$salt . {}", "{} + $salt"])
def test_a_php_variable_never_replaces_the_unknown(message, unknown):
    with pytest.raises(click.BadParameter, match="two unknowns"):
        read(f"md5({message.format(unknown)}) = ab...")


@pytest.mark.parametrize("puzzle", ['md5("$salt" . X) = ab...', 'substr(md5("$salt" + ???), 0, 2) == "ab"'])
def test_a_variable_in_a_php_string_is_refused(puzzle):
    with pytest.raises(click.BadParameter, match="single quotes"):
        read(puzzle)
